//! Upgrades and downgrades of a read-write lock.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Lease, LossReason, Unlocked};
use tokio::time::Instant;

use super::capability::Capability;
use super::rwlock::{is_busy, read, two, wait_for_writers};
use super::{GONE, StoreSet, StoreUnderTest};
use crate::fixture::{ms, soon, spawn};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

#[test(on = STORES)]
async fn a_writer_becomes_a_reader_and_nobody_writes_in_between(store: StoreUnderTest) {
    let (first, second) = two(&store, "down").await;
    let writer = first.write().await.unwrap();
    let writing = spawn({
        let second = second.clone();
        async move { second.write().await }
    });
    wait_for_writers(&store.keeper().await, "down", 1).await;

    let reader = writer.downgrade().await.unwrap();
    assert_eq!(reader.state(), HoldState::Held);
    assert!(is_busy(&first.try_write().await), "a writer overlaps a reader");
    assert!(is_busy(&first.try_read().await), "a writer waits");

    reader.unlock().await.unwrap();
    let writer = soon("the writer behind", writing).await.unwrap().unwrap();

    // Readers who wait are woken.
    let readers = [spawn(read(first.clone())), spawn(read(second.clone()))];
    let reader = writer.downgrade().await.unwrap();
    for other in readers {
        soon("a reader beside it", other).await.unwrap().unlock().await.unwrap();
    }

    assert_eq!(reader.unlock().await.unwrap(), Unlocked::Freed);
    second.try_write().await.unwrap().unlock().await.unwrap();
}

/// A downgraded hold is renewed as a read hold. From redisson/redisson#4217.
#[test(on = STORES.in_virtual_time())]
async fn a_reader_that_was_a_writer_is_renewed(store: StoreUnderTest) {
    let (first, second) = two(&store, "down").await;
    let lease = ms(400);
    let writer = first.lease(Lease::renewed(lease)).write().await.unwrap();
    let reader = writer.downgrade().await.unwrap();

    let started = Instant::now();
    while started.elapsed() < ms(1_400) {
        assert!(is_busy(&second.try_write().await));
        assert_eq!(reader.state(), HoldState::Held);
        tokio::time::sleep(ms(50)).await;
    }

    assert_eq!(reader.unlock().await.unwrap(), Unlocked::Freed);
    second.try_write().await.unwrap().unlock().await.unwrap();
}

/// A sole reader need not wait for itself. From redisson/redisson#4796.
#[test(on = STORES.in_virtual_time())]
async fn the_only_reader_becomes_the_writer(store: StoreUnderTest) {
    let (first, second) = two(&store, "up").await;
    let lease = ms(400);
    let reader = first.lease(Lease::renewed(lease)).read().await.unwrap();
    let view = reader.view();

    let writer = reader.try_upgrade().await.unwrap();
    assert!(writer.token().get() > 0);
    assert_matches!(view.state(), HoldState::Lost(_), "the read hold is given up");

    let started = Instant::now();
    while started.elapsed() < ms(1_000) {
        assert!(is_busy(&second.try_read().await));
        assert_eq!(writer.state(), HoldState::Held);
        tokio::time::sleep(ms(50)).await;
    }

    let reader = writer.downgrade().await.unwrap();
    let writer = reader.try_upgrade().await.unwrap();
    assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);
    second.try_write().await.unwrap().unlock().await.unwrap();
}

/// From redisson/redisson#4796.
#[test(on = STORES)]
async fn two_readers_cannot_both_become_writers(store: StoreUnderTest) {
    let (first, second) = two(&store, "up").await;

    let one = first.read().await.unwrap();
    let another = second.read().await.unwrap();
    let upgrades = async { tokio::join!(one.try_upgrade(), another.try_upgrade()) };
    let (one, another) = soon("both to fail", upgrades).await;

    let (Err(one), Err(another)) = (one, another) else {
        panic!("a writer overlaps a reader");
    };
    let (one, error) = one.into_parts();
    let (another, other_error) = another.into_parts();
    for error in [error, other_error] {
        assert_matches!(error, Error::Busy { .. });
        assert!(error.is_busy());
    }

    // Both still read.
    assert!(is_busy(&second.try_write().await));
    assert_eq!(another.unlock().await.unwrap(), Unlocked::Freed);
    let writer = one.try_upgrade().await.unwrap();
    assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.in_virtual_time())]
async fn a_reader_is_still_renewed_after_a_failed_upgrade(store: StoreUnderTest) {
    let (first, second) = two(&store, "up").await;
    let reader = first.lease(Lease::renewed(ms(400))).read().await.unwrap();
    let other = second.read().await.unwrap();
    let (reader, _) = reader.try_upgrade().await.unwrap_err().into_parts();
    other.unlock().await.unwrap();

    tokio::time::sleep(ms(700)).await;
    assert!(is_busy(&second.try_write().await));

    let writer = reader.try_upgrade().await.unwrap();
    assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES)]
async fn a_lost_hold_is_not_converted(store: StoreUnderTest) {
    let (first, second) = two(&store, "lost").await;
    let operator = store.keeper().await;
    let lease = Lease::fixed(Duration::from_mins(1));

    // A reader that was freed by force cannot upgrade.
    let reader = first.clone().lease(lease).read().await.unwrap();
    assert!(operator.force_unlock("lost").await.unwrap());
    let writer = second.write().await.unwrap();

    let (reader, error) = reader.try_upgrade().await.unwrap_err().into_parts();
    assert_lost!(Err::<(), _>(error), LossReason::GoneOnServer);
    assert_eq!(reader.state(), HoldState::Lost(LossReason::GoneOnServer));
    drop(reader);

    // A writer that was freed by force cannot downgrade.
    assert!(operator.force_unlock("lost").await.unwrap());
    let other = first.read().await.unwrap();
    assert_lost!(writer.downgrade().await, GONE);
    assert_eq!(other.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.in_virtual_time())]
async fn a_converted_hold_keeps_its_max_hold(store: StoreUnderTest) {
    let (first, _) = two(&store, "longest").await;
    let longest = ms(700);
    let started = Instant::now();

    let reader = first.max_hold(longest).read().await.unwrap();
    let writer = reader.try_upgrade().await.unwrap();
    let reader = writer.downgrade().await.unwrap();

    assert_eq!(reader.remaining(), longest);
    let reason = soon("its longest time", reader.lost()).await;
    assert_eq!(reason, LossReason::MaxHoldReached);
    assert_eq!(started.elapsed(), longest);
}
