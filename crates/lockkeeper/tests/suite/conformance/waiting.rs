//! How callers wait for a mutex: wake-ups, timeouts, order, cancellation and polling.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::poll_immediate;
use lockkeeper::{Error, Keeper, Layout, Lease, Mutex, Polling};
use tokio::time::Instant;

use super::timing::{assert_just_expired, assert_times_out, assert_woken, cancel, let_others_run, spawn_waiter};
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{ms, soon, spawn};

const STORES: StoreSet = StoreSet::BOTH_LAYOUTS;

#[test(on = STORES.core())]
async fn a_waiter_is_woken_by_the_release(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper_without_polls().await;

    // A waiter in the plain layout also counts as a poller, so a later release would start a yield, which takes time.
    let rounds = if store.layout() == Layout::Plain { 1 } else { 3 };
    for _ in 0..rounds {
        let guard = store.mutex(&keeper, "woken").lock().await.unwrap();
        let second = store.mutex(&other, "woken");
        let waiting = spawn_waiter(&other, async move { second.lock().await }).await;

        guard.unlock().await.unwrap();
        let guard = assert_woken(&store, waiting).await;
        guard.unlock().await.unwrap();
    }
}

#[test(on = STORES.in_virtual_time())]
async fn a_wait_ends_on_time(store: StoreUnderTest) {
    let (first, second) = store.two("on-time").await;
    let _guard = first.lock().await.unwrap();
    let (_, third) = store.two("on-time").await;
    for other in [first.clone(), second, third] {
        assert_times_out(ms(300), other.max_wait(ms(300)).lock()).await;
    }
}

#[test(on = STORES)]
async fn a_zero_wait_is_one_full_attempt(store: StoreUnderTest) {
    let (first, second) = store.two("zero").await;
    let guard = first.max_wait(Duration::ZERO).lock().await.expect("free");
    let tried = second.max_wait(Duration::ZERO).lock().await;
    assert_matches!(tried, Err(Error::Busy { .. }));
    drop(guard);
}

#[test(on = STORES.in_virtual_time())]
async fn wait_and_lease_do_not_limit_each_other(store: StoreUnderTest) {
    let (first, second) = store.two("separate").await;
    let started = Instant::now();
    let _guard = first.lease(Lease::fixed(ms(700))).lock().await.unwrap();

    let long_waiter = second.lease(Lease::fixed(ms(200))).max_wait(Duration::from_secs(5));
    let got = long_waiter.lock().await.expect("the wait is not capped by the lease");

    assert_just_expired(started, ms(700));
    // The whole lease, less the drift allowance (1% plus 2 ms) and the margin (a tenth).
    assert_eq!(got.remaining(), ms(200 - 4 - 20));
}

#[test(on = STORES.shared_layer())]
async fn local_waiters_are_served_in_order(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mutex = store.mutex(&keeper, "line");
    let guard = mutex.lock().await.unwrap();
    let order = Arc::new(std::sync::Mutex::new(Vec::new()));

    // One task that polls all waits once, one after the other, fixes the order of arrival.
    let mut waits = Vec::new();
    for number in 0..20 {
        let mutex = mutex.clone();
        let order = Arc::clone(&order);
        waits.push(Box::pin(async move {
            let guard = mutex.lock().await.unwrap();
            order.lock().unwrap().push(number);
            guard.unlock().await.unwrap();
        }));
    }

    for wait in &mut waits {
        assert!(poll_immediate(wait).await.is_none());
    }

    drop(guard);
    let all = async {
        let tasks: Vec<_> = waits.into_iter().map(tokio::spawn).collect();
        for task in tasks {
            task.await.unwrap();
        }
    };

    soon("all queued", all).await;
    assert_eq!(*order.lock().unwrap(), (0..20).collect::<Vec<_>>());
}

#[test(on = STORES)]
async fn a_dropped_wait_leaves_the_queue(store: StoreUnderTest) {
    let keepers = [store.keeper().await, store.keeper().await];
    let [first, second] = keepers.each_ref().map(|keeper| store.mutex(keeper, "left"));
    let guard = first.lock().await.unwrap();

    for keeper in &keepers {
        let mutex = store.mutex(keeper, "left");
        let waiting = spawn_waiter(keeper, async move { mutex.lock().await }).await;
        cancel(waiting).await;
    }

    guard.unlock().await.unwrap();
    let guard = soon("the lock after others left", second.lock()).await.unwrap();
    guard.unlock().await.unwrap();
    drop(soon("the lock after others left", first.try_lock()).await.unwrap());
}

/// Polls a new call of `lock` at most `polls` times, and drops it. Between two polls, `other` sends one request.
async fn poll_lock_and_drop(mutex: &Mutex, polls: usize, other: &Keeper) {
    let mut wait = Box::pin(mutex.lock());
    for _ in 0..polls {
        if poll_immediate(&mut wait).await.is_some() {
            break;
        }
        let_others_run(other).await;
    }
}

/// Each future is polled a number of times and dropped; whatever it had begun must be undone.
#[test(on = STORES.core())]
async fn dropping_futures_at_any_point_leaves_nothing(store: StoreUnderTest) {
    let (first, second) = store.two("cancelled").await;
    let other = store.keeper().await;

    for polls in 0..6 {
        for held in [false, true] {
            let guard = if held { Some(second.lock().await.unwrap()) } else { None };
            for mutex in [&first, &second] {
                poll_lock_and_drop(mutex, polls, &other).await;
            }
            drop(guard);

            for mutex in [first.clone(), second.clone()] {
                let guard = soon("the lock after cancelled calls", mutex.lock()).await.unwrap();
                guard.unlock().await.unwrap();
            }
        }
    }
}

#[test(on = STORES)]
async fn polling_gives_up_after_its_attempts(store: StoreUnderTest) {
    let (first, second) = store.two("polled").await;
    let _guard = first.lock().await.unwrap();
    let polling = Polling::every(Duration::from_millis(20)).attempts(5);

    let started = Instant::now();
    let failed = soon("giving up", second.polling(polling).lock()).await;
    assert_matches!(&failed, Err(Error::AttemptsExhausted { name, attempts: 5, .. }) if name == "polled");

    // Five attempts have four pauses between them.
    assert!(started.elapsed() >= Duration::from_millis(4 * 20));
}

#[test(on = STORES.in_virtual_time())]
async fn polling_waits_no_longer_than_asked(store: StoreUnderTest) {
    let (first, second) = store.two("polled-budget").await;
    let guard = first.lock().await.unwrap();

    let polling = Polling::every(ms(10)).growing(3.0, Duration::from_secs(1));
    assert_times_out(ms(500), second.clone().polling(polling).max_wait(ms(500)).lock()).await;

    guard.unlock().await.unwrap();
    drop(soon("the polled lock", second.polling(polling).lock()).await.unwrap());
}

#[test(on = STORES.in_virtual_time())]
async fn an_unpolled_grant_goes_to_the_next_waiter(store: StoreUnderTest) {
    let (first, second) = store.two("unpolled").await;
    let guard = first.lock().await.unwrap();

    let mut sleeper = Box::pin(first.lock());
    assert!(poll_immediate(&mut sleeper).await.is_none());
    let behind = spawn({
        let first = first.clone();
        async move { first.lock().await }
    });
    tokio::time::sleep(Duration::from_millis(50)).await;

    drop(guard);
    // The head of the queue is never polled. After the pickup timeout, the next waiter gets the lock.
    let next = soon("the grant for the next waiter", behind).await.unwrap().unwrap();
    next.unlock().await.unwrap();
    drop(soon("the lock for another process", second.lock()).await.unwrap());

    let late = soon("the sleeper, polled again", sleeper).await.unwrap();
    late.unlock().await.unwrap();
}
