//! `leave_to_expire` gives up a guard without unlocking, so its hold lasts until its lease expires.
//!
//! The call needs a fixed lease and a hold that no other guard shares. Otherwise it fails, and drops the guard.
//! `real_clock` and the simulation check when a mutex expires.

use std::time::Duration;

use lockkeeper::{Error, HoldState, InvalidInput, Lease, LossReason, Scope};
use tokio::time::{Instant, sleep};

use super::blocking::Pair;
use super::capability::Capability;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{ms, soon};

const STORES: StoreSet = StoreSet::BOTH_LAYOUTS;
const OTHER_OBJECTS: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

const FIXED: Lease = Lease::fixed(ms(60_000));

/// The lease of the cases that wait for its end.
const SHORT: Duration = ms(1_500);

fn is_invalid(error: &Error, expected: InvalidInput) -> bool {
    matches!(error, Error::Invalid { what, .. } if *what == expected)
}

/// Asserts that `rival` waits for a [`SHORT`] lease that was requested at `began`. In virtual time, it waits no longer.
async fn assert_waits_for_lease<G>(
    store: &StoreUnderTest,
    began: Instant,
    rival: impl Future<Output = Result<G, Error>>,
) {
    let _guard = soon("the end of the lease", rival).await.unwrap();

    let waited = began.elapsed();
    assert!(waited >= SHORT, "released after {waited:?}");
    if store.url().is_none() {
        assert!(waited <= SHORT + ms(20), "released after {waited:?}");
    }
}

#[test(on = STORES.core())]
async fn the_lock_is_busy_for_all_and_outlasts_close(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let own = store.mutex(&keeper, "lock").lease(FIXED);
    let other = store.mutex(&store.keeper().await, "lock");
    let scope = Scope::new();
    let guard = scope.lock(&own).await.unwrap();
    let view = guard.view();

    guard.leave_to_expire().unwrap();
    assert_eq!(view.state(), HoldState::Lost(LossReason::Released));
    assert!(scope.try_lock(&own).await.unwrap_err().is_busy());
    assert!(other.try_lock().await.unwrap_err().is_busy());

    let report = keeper.close().await;
    assert_eq!(report.freed, [""; 0]);
    assert!(other.is_locked().await.unwrap());

    // The keeper counts the lock neither as held nor as lost.
    assert_eq!(keeper.stats().held, 0);
    assert_eq!(keeper.stats().lost, 0);
}

#[test(on = STORES.timed())]
async fn closing_releases_only_the_other_locks(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let lock = async |name| {
        store
            .mutex(&keeper, name)
            .lease(Lease::fixed(SHORT))
            .lock()
            .await
            .unwrap()
    };
    let began = Instant::now();
    lock("left").await.leave_to_expire().unwrap();
    drop(lock("dropped").await);

    keeper.close().await;
    drop(keeper);

    drop(store.mutex(&other, "dropped").try_lock().await.unwrap());
    drop(soon("the expiry", store.mutex(&other, "left").lock()).await.unwrap());
    assert!(began.elapsed() >= SHORT, "released early");
}

#[test(on = STORES)]
fn a_thread_cannot_reenter_a_lock_that_it_left_to_expire(pair: &Pair) {
    let mutex = pair
        .store
        .mutex(&pair.first, "lock")
        .lease(FIXED)
        .reentrant_per_thread();
    let outer = mutex.blocking_lock().unwrap();
    let inner = mutex.blocking_lock().unwrap();

    // The inner guard shares its hold with the outer one, so it is only dropped.
    let error = inner.leave_to_expire().unwrap_err();
    assert!(is_invalid(&error, InvalidInput::Call), "{error:?}");

    // The outer guard is the only one now.
    outer.leave_to_expire().unwrap();
    for _ in 0..20 {
        assert!(mutex.blocking_try_lock().unwrap_err().is_busy());
    }
}

#[test(on = STORES.shared_layer())]
async fn a_renewed_or_shared_guard_is_rejected_and_dropped(store: StoreUnderTest) {
    // The default lease is renewed, so the call is rejected.
    let renewed = store.mutex(&store.keeper().await, "lock");
    let scope = Scope::new();
    let guard = scope.lock(&renewed).await.unwrap();
    let error = guard.leave_to_expire().unwrap_err();
    assert!(is_invalid(&error, InvalidInput::Lease), "{error:?}");
    assert!(!renewed.is_locked().await.unwrap());

    // A shared hold stays with the other guard.
    let fixed = renewed.lease(FIXED);
    let outer = scope.lock(&fixed).await.unwrap();
    let inner = scope.lock(&fixed).await.unwrap();
    let error = outer.leave_to_expire().unwrap_err();
    assert!(is_invalid(&error, InvalidInput::Call), "{error:?}");

    inner.leave_to_expire().unwrap();
    assert!(fixed.is_locked().await.unwrap());
}

#[test(on = StoreSet::ONE_LAYOUT.needing(&[Capability::Election]).shared_layer())]
async fn a_leaders_guard_is_rejected_and_dropped(store: StoreUnderTest) {
    let election = store.keeper().await.election("leader").lease(FIXED);
    let leadership = election.campaign().await.unwrap();

    let error = leadership.leave_to_expire().unwrap_err();
    assert!(is_invalid(&error, InvalidInput::Call), "{error:?}");
    assert_eq!(election.leader().await.unwrap(), None);
}

#[test(on = OTHER_OBJECTS.timed())]
async fn a_read_lock_lasts_for_its_lease_while_another_reader_passes(store: StoreUnderTest) {
    let own = store.keeper().await.rwlock("lock").lease(Lease::fixed(SHORT));
    let other = store.keeper().await.rwlock("lock");
    let began = Instant::now();
    own.read().await.unwrap().leave_to_expire().unwrap();

    sleep(SHORT / 3).await;
    other.read().await.unwrap().unlock().await.unwrap();

    assert_waits_for_lease(&store, began, other.write()).await;
}

#[test(on = OTHER_OBJECTS.timed())]
async fn a_write_lock_lasts_for_its_lease_even_for_its_own_keeper(store: StoreUnderTest) {
    let own = store.keeper().await.rwlock("lock").lease(Lease::fixed(SHORT));
    let began = Instant::now();

    own.write().await.unwrap().leave_to_expire().unwrap();

    assert_waits_for_lease(&store, began, own.read()).await;
}

#[test(on = OTHER_OBJECTS.timed())]
async fn an_upgraded_lock_lasts_for_its_lease(store: StoreUnderTest) {
    let own = store.keeper().await.rwlock("lock").lease(Lease::fixed(SHORT));
    let other = store.keeper().await.rwlock("lock");
    let reader = own.read().await.unwrap();
    let began = Instant::now();

    reader.try_upgrade().await.unwrap().leave_to_expire().unwrap();

    assert_waits_for_lease(&store, began, other.read()).await;
}

#[test(on = OTHER_OBJECTS.timed())]
async fn a_downgraded_lock_lasts_for_its_lease(store: StoreUnderTest) {
    let own = store.keeper().await.rwlock("lock").lease(Lease::fixed(SHORT));
    let other = store.keeper().await.rwlock("lock");
    let writer = own.write().await.unwrap();
    let began = Instant::now();

    writer.downgrade().await.unwrap().leave_to_expire().unwrap();

    assert_waits_for_lease(&store, began, other.write()).await;
}

#[test(on = OTHER_OBJECTS.timed())]
async fn permits_last_for_their_lease(store: StoreUnderTest) {
    let own = store.keeper().await.semaphore("permits").lease(Lease::fixed(SHORT));
    let other = store.keeper().await.semaphore("permits");
    own.try_set_permits(3).await.unwrap();
    let began = Instant::now();

    own.acquire_many(2).await.unwrap().leave_to_expire().unwrap();

    // The third permit is free, so this waits only as long as both others are held.
    assert_waits_for_lease(&store, began, other.acquire_many(2)).await;
}

#[test(on = OTHER_OBJECTS)]
fn a_thread_is_excluded_by_a_read_or_write_lock_that_it_left_to_expire(pair: &Pair) {
    let read = pair.first.rwlock("read").lease(FIXED);
    let written = pair.first.rwlock("written").lease(FIXED);

    read.blocking_read().unwrap().leave_to_expire().unwrap();
    written.blocking_write().unwrap().leave_to_expire().unwrap();

    assert!(read.blocking_try_write().unwrap_err().is_busy());
    assert!(written.blocking_try_read().unwrap_err().is_busy());
}
