//! The pause of a polling caller must not delay the callers queued behind it.

use std::time::Duration;

use lockkeeper::{Error, Keeper, Polling};

use crate::fixture::{HOUR, soon, spawn};

const SHORT: Duration = Duration::from_millis(50);

#[test(paused)]
async fn the_pause_of_a_cancelled_caller_is_not_inherited() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let held = other.mutex("seat").lock().await.unwrap();

    let polling = keeper.mutex("seat").polling(Polling::every(HOUR));
    // One poll finds the lock busy and enqueues the caller. It is dropped before the dispatcher runs.
    tokio::select! {
        biased;
        _ = polling.lock() => panic!("it is held"),
        () = std::future::ready(()) => {}
    }

    let mutex = keeper.mutex("seat");
    let behind = mutex.lock();
    tokio::pin!(behind);
    // This caller is also queued before the dispatcher runs.
    tokio::select! {
        biased;
        _ = &mut behind => panic!("it is held"),
        () = std::future::ready(()) => {}
    }

    tokio::time::sleep(SHORT).await;
    held.unlock().await.unwrap();
    drop(soon("the one behind", behind).await.unwrap());
}

#[test(paused)]
async fn the_pause_of_an_exhausted_caller_is_not_inherited() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let held = other.mutex("seat").lock().await.unwrap();

    let in_front = keeper.mutex("seat").max_wait(SHORT);
    let in_front = spawn(async move { in_front.lock().await });
    tokio::task::yield_now().await;

    let polling = keeper.mutex("seat").polling(Polling::every(HOUR).attempts(1));
    let polling = spawn(async move { polling.lock().await });
    tokio::task::yield_now().await;

    let mutex = keeper.mutex("seat");
    let behind = spawn(async move { mutex.lock().await });

    assert!(soon("the first", in_front).await.unwrap().is_err());
    let used_up = soon("the polling one", polling).await.unwrap();
    assert!(matches!(used_up, Err(Error::AttemptsExhausted { .. })), "{used_up:?}");

    held.unlock().await.unwrap();
    drop(soon("the one behind", behind).await.unwrap().unwrap());
}

/// An infinite polling pause blocks no other caller, and its own caller still times out.
#[test(paused)]
async fn a_polling_pause_without_end_is_one() {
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
