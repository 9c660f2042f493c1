//! Tests that a lock is owned by its guard and is released with it, and that the wait timeout and the lease are
//! independent.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, Keeper, Layout, Lease, Mutex, Unlocked};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::trusted;
use crate::fixture::{LAYOUTS, ROUND_TRIP, SimulatedRedis, locking, ms, secs, spawn, succeeding, timed};

/// Two tasks on one thread are two callers. From redisson/redisson#4467.
#[test(paused, model = LAYOUTS)]
async fn tasks_of_one_thread_exclude_each_other(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let mutex = redis.client().mutex("one-thread");
    let (first, _) = locking(&mutex).await.unwrap().unwrap();

    assert_matches!(mutex.try_lock().await, Err(Error::Busy { .. }));
    let (timed_out, took) = timed(mutex.clone().max_wait(ms(100)).lock()).await;
    assert_matches!(timed_out, Err(Error::TimedOut { .. }));
    assert_eq!(took, ms(100));

    let mut second = Box::pin(mutex.lock());
    assert!(timeout(secs(60), &mut second).await.is_err(), "task 2 waits");

    let token = first.token();
    let unlocked = spawn(first.unlock());
    let (guard, took) = timed(second).await;
    assert_eq!(took, ROUND_TRIP * 2, "a release and an acquire");
    assert!(guard.unwrap().token() > token);
    assert_eq!(unlocked.await.unwrap().unwrap(), Unlocked::Freed);
}

/// From bsm/redislock#74.
#[test(paused, model = LAYOUTS)]
async fn a_wait_may_be_longer_than_its_lease(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let guard = redis.client().mutex("patient").lock().await.unwrap();
    let lease = ms(400);
    let waiter = redis.client().mutex("patient").lease(Lease::fixed(lease));
    let waiting = locking(&waiter.max_wait(secs(20)));

    sleep(lease * 3).await;
    assert!(!waiting.is_finished(), "a wait is not cut by its lease");

    guard.unlock().await.unwrap();
    let (next, _) = waiting.await.unwrap().unwrap();
    assert_eq!(next.remaining(), trusted(lease) - ROUND_TRIP, "from the last request");
}

/// From hexcowboy/rslock#30.
#[test(paused, model = LAYOUTS)]
async fn a_task_that_ends_early_frees_at_once(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    assert_early_ends_free(
        &redis.client().mutex("early"),
        &redis.client().mutex("early"),
        ROUND_TRIP,
    )
    .await;
    redis.assert_nothing_left().await;
}

/// From hexcowboy/rslock#30.
#[test(paused)]
async fn a_task_that_ends_early_frees_the_embedded_lock() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    assert_early_ends_free(&keeper.mutex("early"), &other.mutex("early"), Duration::ZERO).await;
}

async fn assert_early_ends_free(mutex: &Mutex, other: &Mutex, round_trip: Duration) {
    async fn returns_early(mutex: Mutex) -> Result<(), std::num::ParseIntError> {
        let _guard = mutex.lock().await.unwrap();
        "not a number".parse::<u8>()?;
        std::future::pending().await
    }

    let assert_free = async |what: &str| {
        sleep(round_trip).await;
        let guard = other.try_lock().await.expect(what);
        guard.unlock().await.unwrap();
    };

    assert!(returns_early(mutex.clone()).await.is_err());
    assert_free("after an early return").await;

    let holder = mutex.clone();
    let panicking = spawn(async move {
        let _guard = holder.lock().await.unwrap();
        panic!("on purpose: the holder of a lock panics");
    });
    assert!(panicking.await.unwrap_err().is_panic());
    assert_free("after a panic").await;

    for (runs_work, what) in [(false, "after an abort"), (true, "after aborted work")] {
        let (holds, is_held) = oneshot::channel();
        let work = async move {
            holds.send(()).unwrap();
            std::future::pending::<()>().await;
        };

        let holder = mutex.clone();
        let aborted = spawn(async move {
            if runs_work {
                return holder.run(|_| succeeding(work)).await.unwrap();
            }
            let _guard = holder.lock().await.unwrap();
            work.await;
        });

        is_held.await.unwrap();
        aborted.abort();
        assert!(aborted.await.unwrap_err().is_cancelled());
        assert_free(what).await;
    }
}
