//! A semaphore whose handles declare the number of permits.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, ObjectKind, Semaphore};
use lockkeeper_testkit::assert_invalid;

use super::capability::Capability;
use super::timing::{assert_times_out, assert_woken, spawn_waiter};
use super::{StoreSet, StoreUnderTest};
use crate::fixture::soon;

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

async fn available_and_total(semaphore: &Semaphore) -> (i64, i64) {
    let available = semaphore.available_permits().await.unwrap();
    (available, semaphore.total_permits().await.unwrap())
}

#[test(on = STORES)]
async fn an_acquire_creates_and_restores_the_total(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let stored = keeper.semaphore("declared");
    let declared = stored.clone().permits(5);
    let total_after_use = async || {
        declared.try_acquire().await.unwrap().unlock().await.unwrap();
        stored.total_permits().await.unwrap()
    };

    assert_eq!(total_after_use().await, 5);
    assert_eq!(
        keeper.inspect("declared").await.unwrap().kind,
        Some(ObjectKind::Semaphore)
    );

    stored.set_permits(9).await.unwrap();
    assert_eq!(total_after_use().await, 5);

    stored.remove().await.unwrap();
    assert_eq!(total_after_use().await, 5);
}

#[test(on = STORES)]
async fn a_handle_counts_by_its_declared_total_without_storing_it(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let stored = keeper.semaphore("counted");
    let old = stored.clone().permits(3);
    let new = stored.clone().permits(5);

    assert_eq!(available_and_total(&old).await, (3, 3));
    assert_eq!(keeper.inspect("counted").await.unwrap().kind, None);

    let _permits = old.acquire_many(2).await.unwrap();
    assert_eq!(available_and_total(&new).await, (3, 5));
    assert_eq!(available_and_total(&stored.clone().permits(1)).await, (-1, 1));
    assert_eq!(available_and_total(&stored).await, (1, 3));
}

#[test]
async fn a_new_handle_costs_no_extra_request() {
    let keeper = lockkeeper::Keeper::embedded();
    for total in [2, 2, 3] {
        let before = keeper.round_trips();
        let _permit = keeper.semaphore("declared").permits(total).acquire().await.unwrap();
        assert_eq!(keeper.round_trips(), before + 1);
    }
}

#[test(on = STORES)]
async fn a_lower_total_takes_no_permit_from_its_holder(store: StoreUnderTest) {
    let old = store.keeper().await.semaphore("shrinks").permits(5);
    let stored = store.keeper().await.semaphore("shrinks");
    let new = stored.clone().permits(2);
    let one = old.acquire().await.unwrap();
    let two = old.acquire_many(2).await.unwrap();

    // Three permits are held, of a total that is now two. Each row has the count before that hold's release.
    for (permit, available) in [(one, -1), (two, 0)] {
        assert_matches!(new.try_acquire().await, Err(Error::Busy { .. }));
        assert_eq!(stored.available_permits().await.unwrap(), available);
        permit.unlock().await.unwrap();
    }

    // An old process that acquires late does not leave its number behind.
    let _late = old.try_acquire().await.unwrap();
    let _second = new.try_acquire().await.unwrap();
    assert_eq!(stored.available_permits().await.unwrap(), 0);
}

#[test(on = STORES)]
async fn a_higher_total_wakes_the_waiters(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper_without_polls().await;
    let _first = keeper.semaphore("grows").permits(1).acquire().await.unwrap();

    let undeclared = other.semaphore("grows");
    let waiter = spawn_waiter(&other, async move { undeclared.acquire().await }).await;

    let _second = keeper.semaphore("grows").permits(3).try_acquire().await.unwrap();
    drop(assert_woken(&store, waiter).await);
}

#[test(on = STORES)]
async fn the_latest_total_of_a_keeper_serves_its_queued_callers(store: StoreUnderTest) {
    let keeper = store.keeper_without_polls().await;
    let stored = keeper.semaphore("raised");
    let _first = stored.clone().permits(1).acquire().await.unwrap();
    let old = stored.clone().permits(1);
    let queued = spawn_waiter(&keeper, async move { old.acquire().await }).await;

    let _latest = soon("the new caller", stored.clone().permits(8).acquire())
        .await
        .unwrap();

    let _second = assert_woken(&store, queued).await;
    assert_eq!(available_and_total(&stored).await, (5, 8));
}

#[test(on = STORES)]
async fn queued_callers_obey_a_lowered_total_or_fail(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let stored = keeper.semaphore("lowered");
    let held = stored.clone().permits(8).acquire_many(8).await.unwrap();
    let mut waiters = Vec::new();
    for wanted in [2, 3, 1] {
        let old = stored.clone().permits(8);
        waiters.push(spawn_waiter(&keeper, async move { old.acquire_many(wanted).await }).await);
    }
    let [two, three, one] = waiters.try_into().unwrap();

    assert!(stored.clone().permits(2).try_acquire().await.unwrap_err().is_busy());

    assert_invalid(soon("the rejection", three).await.unwrap(), "at most 2");
    held.unlock().await.unwrap();
    let two = soon("the first caller", two).await.unwrap().unwrap();
    assert_eq!(available_and_total(&stored).await, (0, 2));
    assert!(!one.is_finished());

    two.unlock().await.unwrap();
    let _one = soon("the last caller", one).await.unwrap().unwrap();
    assert_eq!(available_and_total(&stored).await, (1, 2));
}

#[test(on = STORES.in_virtual_time())]
async fn waiters_with_different_totals_do_not_wake_each_other(store: StoreUnderTest) {
    let first = store.keeper().await;
    let other = store.keeper().await;
    let wait = Duration::from_millis(200);
    let _held = first.semaphore("disputed").permits(3).acquire_many(2).await.unwrap();

    let high = first.semaphore("disputed").permits(3).max_wait(wait);
    let low = other.semaphore("disputed").permits(2).max_wait(wait);

    let before = first.round_trips();
    tokio::join!(
        assert_times_out(wait, high.acquire_many(2)),
        assert_times_out(wait, low.acquire())
    );
    // The bound is generous. Waiters that woke each other would send requests without a pause.
    assert!(first.round_trips() - before < 20);
}

#[test(on = STORES)]
async fn an_impossible_declaration_changes_nothing(store: StoreUnderTest) {
    let keeper = store.keeper().await;

    // A call wants more than the total, or the total exceeds the limit of `i32::MAX`.
    for (total, wanted) in [(2, 3), (u32::MAX, 1)] {
        let semaphore = keeper.semaphore("impossible").permits(total);
        let rejected = soon("the rejection", semaphore.acquire_many(wanted)).await;
        assert_invalid(rejected, "permits are too many");
    }

    let none = keeper.semaphore("impossible").permits(0);
    assert_invalid(none.acquire().await, "total must be at least one");

    let too_large = keeper.semaphore("impossible").permits(u32::MAX);
    assert_invalid(too_large.available_permits().await, "permits are too many");

    // A declaration does not overwrite another kind of object.
    assert!(keeper.latch("impossible").try_set_count(7).await.unwrap());
    let rejected = keeper.semaphore("impossible").permits(2).acquire().await;
    assert_matches!(rejected, Err(Error::WrongKind { .. }));
    assert_eq!(keeper.latch("impossible").count().await.unwrap(), 7);
}
