//! Setting, changing and removing the permits of a semaphore. A triple of counts is always `(available, held, total)`.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use lockkeeper::{Error, InvalidInput, Lease, LossReason, ObjectKind, Unlocked};
use lockkeeper_testkit::assert_invalid;

use super::capability::Capability;
use super::semaphore::{available_held_total, with_permits};
use super::timing::{assert_times_out, assert_woken, spawn_waiter};
use super::{GONE, StoreSet, StoreUnderTest, assert_invalid_input};
use crate::fixture::{HOUR, ms, soon};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

#[test(on = STORES)]
async fn without_permits_there_are_none(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let semaphore = keeper.semaphore("unset");
    assert_eq!(available_held_total(&semaphore).await, (0, 0, 0));
    assert_matches!(semaphore.try_acquire().await, Err(Error::Busy { time_left: None, .. }));

    // A waiter continues once permits are set.
    let waiting = spawn_waiter(&keeper, async move { semaphore.acquire().await }).await;
    other.semaphore("unset").try_set_permits(1).await.unwrap();
    drop(assert_woken(&store, waiting).await);
}

#[test(on = STORES.in_virtual_time())]
async fn a_wait_without_permits_ends_on_time(store: StoreUnderTest) {
    let semaphore = store.keeper().await.semaphore("unset");
    assert_times_out(ms(100), semaphore.max_wait(ms(100)).acquire()).await;
}

#[test(on = STORES.core())]
async fn permits_are_set_once_and_changed_any_time(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = with_permits(&keeper, "set", 10).await;
    assert!(!semaphore.try_set_permits(15).await.unwrap());

    // Each row changes the total that the row before has left, beginning with 10.
    for (change, wanted) in [(5, 15), (-10, 5), (-10, -5), (15, 10)] {
        semaphore.add_permits(change).await.unwrap();
        assert_eq!(available_held_total(&semaphore).await, (wanted, 0, wanted));
    }

    for wanted in [20, 20, 3] {
        semaphore.set_permits(wanted).await.unwrap();
        assert_eq!(
            available_held_total(&semaphore).await,
            (wanted.into(), 0, wanted.into())
        );
    }

    // Each of the other setters creates a semaphore too.
    let other = keeper.semaphore("set by set");
    other.set_permits(2).await.unwrap();
    assert_eq!(available_held_total(&other).await, (2, 0, 2));

    let third = keeper.semaphore("set by add");
    third.add_permits(2).await.unwrap();
    assert_eq!(available_held_total(&third).await, (2, 0, 2));

    let fourth = keeper.semaphore("set for a time");
    assert!(fourth.try_set_permits_for(2, HOUR).await.unwrap());
    assert!(!fourth.try_set_permits_for(3, HOUR).await.unwrap());
    assert_eq!(available_held_total(&fourth).await, (2, 0, 2));
}

#[test(on = STORES)]
async fn lowering_below_the_held_count_makes_availability_negative(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = with_permits(&keeper, "lowered", 5).await;
    let permit = semaphore.acquire_many(3).await.unwrap();
    assert_eq!(available_held_total(&semaphore).await, (2, 3, 5));

    semaphore.set_permits(1).await.unwrap();
    assert_eq!(available_held_total(&semaphore).await, (-2, 3, 1));
    assert_matches!(semaphore.try_acquire().await, Err(Error::Busy { .. }));

    semaphore.set_permits(4).await.unwrap();
    assert_eq!(available_held_total(&semaphore).await, (1, 3, 4));
    assert_eq!(permit.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(available_held_total(&semaphore).await, (4, 0, 4));
}

#[test(on = STORES)]
async fn ids_are_redissons_and_counts_agree(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let here = with_permits(&first, "ids", 10).await;
    let there = second.semaphore("ids");
    let one = here.acquire().await.unwrap();
    let six = there.acquire_many(6).await.unwrap();

    assert_eq!(one.num_permits(), 1);
    assert_eq!(six.num_permits(), 6);
    let ids: BTreeSet<_> = one.ids().chain(six.ids()).collect();
    assert_eq!(ids.len(), 7, "every permit has an id of its own");

    for id in ids {
        assert_eq!(id.len(), 32, "{id}");
        assert!(id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')), "{id}");
    }
    assert_eq!(available_held_total(&here).await, (3, 7, 10));

    assert_eq!(six.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(one.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(available_held_total(&there).await, (10, 0, 10));
}

#[test(on = STORES.load())]
async fn invalid_numbers_are_rejected_before_anything_is_sent(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = keeper.semaphore("numbers");
    let before = keeper.round_trips();

    assert_invalid(semaphore.acquire_many(0).await, "at least one permit");
    assert_invalid(
        semaphore.try_acquire_many(1001).await,
        "1001 permits are too many, at most 1000",
    );
    assert_invalid(semaphore.try_set_permits(u32::MAX).await, "permits are too many");
    for ttl in [Duration::ZERO, Duration::from_micros(900), Duration::MAX] {
        assert_invalid(semaphore.try_set_permits_for(1, ttl).await, "the time to live");
    }

    // untimed: the lease is rejected.
    let without_lease = semaphore.clone().lease(Lease::fixed(Duration::ZERO)).acquire().await;
    assert_invalid_input(without_lease, InvalidInput::Lease);
    assert_invalid_input(keeper.semaphore("a}b").acquire().await, InvalidInput::Name);
    assert_eq!(keeper.round_trips(), before);

    assert!(semaphore.try_set_permits(i32::MAX.cast_unsigned()).await.unwrap());
    let most = semaphore.acquire_many(1000).await.unwrap();
    assert_eq!(semaphore.acquired_permits().await.unwrap(), 1000);
    assert_eq!(most.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES)]
async fn draining_takes_what_is_available(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = keeper.semaphore("drained");
    assert_eq!(semaphore.drain_permits().await.unwrap(), 0);

    semaphore.try_set_permits(10).await.unwrap();
    let permit = semaphore.acquire_many(3).await.unwrap();
    assert_eq!(semaphore.drain_permits().await.unwrap(), 7);
    assert_eq!(semaphore.drain_permits().await.unwrap(), 0);
    assert_eq!(available_held_total(&semaphore).await, (0, 3, 3));

    assert_eq!(permit.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(available_held_total(&semaphore).await, (3, 0, 3));

    semaphore.add_permits(-5).await.unwrap();
    assert_eq!(
        semaphore.drain_permits().await.unwrap(),
        0,
        "less than none is left as it is"
    );
    assert_eq!(available_held_total(&semaphore).await, (-2, 0, -2));
}

#[test(on = STORES)]
async fn a_removed_semaphore_costs_its_holders_their_permits(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = with_permits(&keeper, "removed", 3).await;
    let dropped = semaphore.acquire().await.unwrap();
    let held = semaphore.acquire().await.unwrap();

    assert!(semaphore.remove().await.unwrap());
    assert!(!semaphore.remove().await.unwrap());

    assert_lost!(held.unlock().await, GONE);
    drop(dropped);

    // Releasing permits does not recreate a removed semaphore.
    assert_eq!(available_held_total(&semaphore).await, (0, 0, 0));
    assert!(semaphore.try_set_permits(2).await.unwrap());
    assert_eq!(available_held_total(&semaphore).await, (2, 0, 2));
}

#[test(on = STORES.in_virtual_time())]
async fn a_holder_learns_that_its_semaphore_was_removed(store: StoreUnderTest) {
    let semaphore = with_permits(&store.keeper().await, "removed", 3).await;
    let permit = semaphore
        .clone()
        .lease(Lease::renewed(ms(600)))
        .acquire()
        .await
        .unwrap();

    assert!(semaphore.remove().await.unwrap());
    assert_eq!(soon("the loss", permit.lost()).await, LossReason::GoneOnServer);
    drop(permit);
    assert_eq!(available_held_total(&semaphore).await, (0, 0, 0));
}

#[test(on = STORES.in_virtual_time())]
async fn a_semaphore_with_a_ttl_leaves_nothing(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = keeper.semaphore("brief");
    let ttl = ms(400);
    assert!(semaphore.try_set_permits_for(2, ttl).await.unwrap());
    assert!(!semaphore.try_set_permits_for(2, ttl).await.unwrap());
    let permit = semaphore.acquire().await.unwrap();

    tokio::time::sleep(ttl - ms(1)).await;
    assert_eq!(available_held_total(&semaphore).await, (1, 1, 2));

    tokio::time::sleep(ms(2)).await;
    assert_eq!(available_held_total(&semaphore).await, (0, 0, 0));
    assert_lost!(permit.unlock().await, GONE);
    assert_eq!(keeper.inspect("brief").await.unwrap().kind, None);
}

/// From redisson/redisson#4023.
#[test(on = STORES)]
async fn a_name_of_another_kind_is_rejected(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let guard = keeper.mutex("other").lock().await.unwrap();
    let semaphore = keeper.semaphore("other");

    for rejected in [
        semaphore.acquire().await.map(drop),
        semaphore.try_acquire().await.map(drop),
        semaphore.try_set_permits(1).await.map(drop),
        semaphore.set_permits(1).await,
        semaphore.add_permits(1).await,
        semaphore.drain_permits().await.map(drop),
        semaphore.total_permits().await.map(drop),
        semaphore.remove().await.map(drop),
    ] {
        let Err(Error::WrongKind { wanted, found, .. }) = rejected else {
            panic!("{rejected:?}")
        };
        assert_eq!(wanted, ObjectKind::Semaphore);
        assert_eq!(found, store.kind_of_mutex());
    }

    guard.unlock().await.expect("the lock is as it was");

    // The other kinds reject the name of a semaphore in turn.
    let semaphore = with_permits(&keeper, "other", 2).await;
    let permit = semaphore.acquire().await.unwrap();
    for rejected in [
        keeper.mutex("other").try_lock().await.map(drop),
        keeper.counting_semaphore("other").try_acquire().await,
        keeper.counting_semaphore("other").release(1).await,
    ] {
        let is_unsupported = store.has_sessions() && matches!(rejected, Err(Error::Unsupported { .. }));
        assert!(
            is_unsupported || matches!(rejected, Err(Error::WrongKind { .. })),
            "{rejected:?}"
        );
    }

    assert_eq!(available_held_total(&semaphore).await, (1, 1, 2));
    assert_eq!(permit.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES)]
async fn inspection_reports_permits_and_holders(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = with_permits(&keeper, "told", 5).await;
    let found = keeper.inspect("told").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Semaphore));
    assert!(!found.is_held());

    let permit = semaphore.acquire_many(2).await.unwrap();
    let found = keeper.inspect("told").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Semaphore));
    assert_eq!(found.available_permits(), Some(3));
    assert_eq!(found.acquired_permits(), Some(2));

    let holders: BTreeSet<_> = found.holders.iter().map(|holder| holder.owner.as_str()).collect();
    assert_eq!(holders, permit.ids().collect());
    for holder in &found.holders {
        // The permits have the default lease of 30 s. The lower bound allows for a slow machine.
        store.assert_ttl(holder.time_left, Duration::from_secs(20)..=Duration::from_secs(30));
    }
    drop(permit);
}
