//! A grant that arrives after its lease expired is never returned to a caller.
//!
//! From etcd-io/etcd#11456.

use std::time::{Duration, Instant};

use lockkeeper::{Error, HoldState, Layout, Lease};
use lockkeeper_testkit::{Matcher, wait_until};

use crate::fixture::scripts::{is_acquire, owners_and_numbers};
use crate::fixture::{Bed, LAYOUTS, SOON, ms, soon, spawn};

const LEASE: Duration = ms(400);

fn owners_asking(bed: &Bed) -> usize {
    let mut owners: Vec<String> = bed
        .proxy()
        .log()
        .iter()
        .filter(|request| is_acquire(request))
        .flat_map(|request| owners_and_numbers(request).0)
        .collect();
    owners.sort();
    owners.dedup();
    owners.len()
}

/// Freezes the server during an acquire, for longer than the lease.
async fn freeze_over_an_acquire(bed: &Bed) {
    bed.proxy().clear_log();
    bed.server().freeze();
    wait_until("an acquire on its way", SOON, async || owners_asking(bed) > 0).await;
    tokio::time::sleep(LEASE + ms(100)).await;
    bed.server().thaw();
}

/// Scripts are loaded, so that one attempt is one request.
async fn warmed_up(bed: &Bed, keeper: &lockkeeper::Keeper) {
    let guard = bed.mutex(keeper, "warm").lock().await.unwrap();
    guard.unlock().await.unwrap();
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_grant_after_its_own_lease_is_not_given_out(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.far_keeper(ms(2000)).await;
    warmed_up(&bed, &keeper).await;
    let mutex = bed.mutex(&keeper, "late").lease(Lease::fixed(LEASE));
    let freezing = freeze_over_an_acquire(&bed);
    let acquiring = async {
        let guard = mutex.lock().await.unwrap();
        (guard.state(), guard.remaining(), guard)
    };
    let (_, (state, remaining, guard)) = soon("the lock", async { tokio::join!(freezing, acquiring) }).await;
    assert_eq!(state, HoldState::Held);
    assert!(!remaining.is_zero(), "a lease of its own");
    assert!(owners_asking(&bed) >= 2, "under a new owner text");
    drop(guard);
    bed.nothing_left().await;
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_late_grant_to_a_waiter_is_not_given_out(layout: Layout) {
    let bed = Bed::new(layout);
    let holder = bed.mutex(&bed.direct().await, "late");
    let keeper = bed.far_keeper(ms(2000)).await;
    let guard = holder.lock().await.unwrap();
    let waiter = bed.mutex(&keeper, "late").lease(Lease::fixed(LEASE));
    let waiting = spawn(async move {
        let guard = waiter.lock().await.unwrap();
        (guard.state(), guard.remaining(), guard)
    });
    wait_until("a subscriber", SOON, async || {
        !bed.server().pubsub_channels().await.is_empty()
    })
    .await;
    // Hold the granting reply. In the plain layout, polls may precede it.
    let held = bed.proxy().on(Matcher::command("EVALSHA").when(is_acquire)).hold();
    guard.unlock().await.unwrap();
    held.fired().await;
    tokio::time::sleep(LEASE + ms(100)).await;
    held.release();
    let (state, remaining, next) = soon("the waiter", waiting).await.unwrap();
    assert_eq!(state, HoldState::Held);
    assert!(!remaining.is_zero(), "a lease of its own");
    assert_eq!(bed.holder("late").await.as_deref(), Some(next.owner()));
    drop(next);
    bed.nothing_left().await;
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_try_never_gets_a_late_grant(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.far_keeper(ms(2000)).await;
    warmed_up(&bed, &keeper).await;
    let mutex = bed.mutex(&keeper, "late").lease(Lease::fixed(LEASE));
    let freezing = freeze_over_an_acquire(&bed);
    let trying = async {
        let outcome = mutex.try_lock().await;
        outcome.map(|guard| (guard.state(), guard))
    };
    let (_, outcome) = soon("the try", async { tokio::join!(freezing, trying) }).await;
    match outcome {
        Ok((state, _guard)) => assert_eq!(state, HoldState::Held),
        Err(error) => assert!(error.is_retryable(), "{error:?}"),
    }
    bed.nothing_left().await;
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_wait_that_ends_meanwhile_ends_typed(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.far_keeper(ms(2000)).await;
    warmed_up(&bed, &keeper).await;
    let mutex = bed.mutex(&keeper, "late").lease(Lease::fixed(LEASE)).wait(ms(300));
    let started = Instant::now();
    let freezing = freeze_over_an_acquire(&bed);
    let waiting = async { (mutex.lock().await, started.elapsed()) };
    let (_, (outcome, took)) = soon("the wait", async { tokio::join!(freezing, waiting) }).await;
    assert!(matches!(outcome, Err(Error::Unreachable { .. })), "{outcome:?}");
    assert!(took < Duration::from_secs(2), "{took:?}");
    bed.nothing_left().await;
    drop(soon("the lock afterwards", mutex.try_lock()).await.unwrap());
}
