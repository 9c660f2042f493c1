//! The pause of a polling caller must not delay the callers queued behind it.
//!
//! Callers of one process that want one name share a queue. A background task, the dispatcher, acquires the lock for
//! the first of them, and pauses between attempts as that caller's `Polling` says.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::poll_immediate;
use lockkeeper::{Error, Keeper, Polling};

use crate::fixture::{HOUR, soon, spawn};

const SHORT: Duration = Duration::from_millis(50);

#[test(paused)]
async fn the_pause_of_a_cancelled_caller_is_not_inherited() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let held = other.mutex("seat").lock().await.unwrap();

    // The first caller would pause for an hour. It finds the lock busy, and is cancelled before the dispatcher runs.
    let polling = keeper.mutex("seat").polling(Polling::every(HOUR));
    assert!(poll_immediate(polling.lock()).await.is_none(), "it is held");

    // An ordinary caller is also queued before the dispatcher runs.
    let mutex = keeper.mutex("seat");
    let behind = mutex.lock();
    tokio::pin!(behind);
    assert!(poll_immediate(&mut behind).await.is_none(), "it is held");

    // After the release, the ordinary caller gets the lock without that hour's pause.
    tokio::time::sleep(SHORT).await;
    held.unlock().await.unwrap();
    drop(soon("the one behind", behind).await.unwrap());
}

#[test(paused)]
async fn the_pause_of_an_exhausted_caller_is_not_inherited() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let held = other.mutex("seat").lock().await.unwrap();

    // Three callers queue up: one with a short timeout, one with a single attempt and a long pause, and a plain one.
    let in_front = keeper.mutex("seat").max_wait(SHORT);
    let in_front = spawn(async move { in_front.lock().await });
    tokio::task::yield_now().await;

    let polling = keeper.mutex("seat").polling(Polling::every(HOUR).attempts(1));
    let polling = spawn(async move { polling.lock().await });
    tokio::task::yield_now().await;

    let mutex = keeper.mutex("seat");
    let behind = spawn(async move { mutex.lock().await });

    // The first times out, and the second uses up its attempt.
    let timed_out = soon("the first", in_front).await.unwrap();
    assert_matches!(timed_out, Err(Error::TimedOut { .. }));
    let used_up = soon("the polling one", polling).await.unwrap();
    assert_matches!(used_up, Err(Error::AttemptsExhausted { .. }));

    // After the release, the third gets the lock without the second's pause.
    held.unlock().await.unwrap();
    drop(soon("the one behind", behind).await.unwrap().unwrap());
}

#[test(paused)]
async fn a_caller_with_an_endless_polling_pause_still_times_out() {
    let holder = Keeper::embedded();
    let waiter = holder.embedded_peer().unwrap();
    let _seat = holder.mutex("seat").lock().await.unwrap();
    let _fair = holder.fair_mutex("fair").lock().await.unwrap();

    let never = Polling::every(Duration::MAX);
    let growing = Polling::every(Duration::from_secs(1)).growing(f64::INFINITY, Duration::MAX);

    for polling in [never, growing] {
        for mutex in [waiter.mutex("seat"), waiter.fair_mutex("fair")] {
            let mutex = mutex.polling(polling).max_wait(Duration::from_millis(50));
            let reported = soon("the end of the wait", mutex.lock()).await;
            assert!(reported.is_err_and(|error| error.is_busy()));
        }
    }
}
