//! Helpers for the conformance cases. They check exact times in virtual time, and order the events on real servers.

use std::fmt::Debug;
use std::time::Duration;

use lockkeeper::{Error, Keeper};
use tokio::task::{JoinHandle, yield_now};
use tokio::time::Instant;

use super::StoreUnderTest;
use crate::fixture::{ms, soon, spawn, wait_for_quiet_waiters};

/// A waiter retries this long after a key's TTL, because Redis keeps a key through its last millisecond.
const EXPIRY_DELAY: Duration = ms(1);

/// Asserts that a wait ends now, with the expiry of something that was stored for `length` at `began`.
#[track_caller]
pub(super) fn assert_just_expired(began: Instant, length: Duration) {
    let waited = began.elapsed();
    assert!(
        (length..=length + EXPIRY_DELAY).contains(&waited),
        "{waited:?} for {length:?}"
    );
}

/// Asserts that `call` times out after exactly `timeout`, and reports that time. Returns the name in the error.
pub(super) async fn assert_times_out<T: Debug>(
    timeout: Duration,
    call: impl Future<Output = Result<T, Error>>,
) -> String {
    let began = Instant::now();
    match soon("a timeout", call).await {
        Err(Error::TimedOut { name, waited, .. }) => {
            assert_eq!(waited, timeout);
            assert_eq!(began.elapsed(), timeout);
            name
        }
        other => panic!("{other:?}"),
    }
}

/// Spawns a call for a guard of `keeper`, and returns once that call sleeps until a signal or its next poll.
pub(super) async fn spawn_waiter<T: Send + 'static>(
    keeper: &Keeper,
    call: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let before = keeper.stats().waiting;
    let task = spawn(call);

    wait_for_quiet_waiters(keeper, before + 1).await;
    assert!(!task.is_finished(), "two holders, or an error");
    task
}

/// Returns the guard of a waiter that a signal has just woken. In virtual time, this allows no time for a poll.
///
/// To rule a poll out on Redis too, give the waiter a [`StoreUnderTest::keeper_without_polls`].
pub(super) async fn assert_woken<T>(store: &StoreUnderTest, waiter: JoinHandle<Result<T, Error>>) -> T {
    let released = Instant::now();
    let guard = soon("the woken waiter", waiter).await.unwrap().unwrap();

    if store.url().is_none() {
        // untimed: a model runs in virtual time.
        assert_eq!(released.elapsed(), Duration::ZERO, "a timer has woken the waiter");
    }
    guard
}

/// Cancels a task that has not finished.
pub(super) async fn cancel<T: Debug>(task: JoinHandle<T>) {
    task.abort();
    assert!(task.await.unwrap_err().is_cancelled());
}

/// Lets other callers run for as long as one request takes on this store.
pub(super) async fn let_others_run(keeper: &Keeper) {
    keeper.inspect("unused").await.unwrap();
    // A model answers without a pause.
    for _ in 0..10 {
        yield_now().await;
    }
}
