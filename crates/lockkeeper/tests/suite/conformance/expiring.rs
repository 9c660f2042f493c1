//! A mutex's guard can be left to expire. `real_clock` and the simulation check when that lock ends.
//!
//! That needs a fixed lease and a hold that no other guard shares. Otherwise the error gives the guard back.

use lockkeeper::{Error, HoldState, InvalidInput, Lease, LossReason, Scope, Unlocked};

use super::blocking::Pair;
use super::capability::Capability;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::ms;

const STORES: StoreSet = StoreSet::BOTH_LAYOUTS;

const FIXED: Lease = Lease::fixed(ms(60_000));

fn is_invalid(error: &Error, expected: InvalidInput) -> bool {
    matches!(error, Error::Invalid { what, .. } if *what == expected)
}

#[test(on = STORES.core())]
async fn the_lock_is_busy_for_all_and_outlasts_close_unless_it_has_a_session(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let own = store.mutex(&keeper, "form").lease(FIXED);
    let other = store.mutex(&store.keeper().await, "form");
    let scope = Scope::new();
    let guard = scope.lock(&own).await.unwrap();
    let view = guard.view();

    guard.leave_to_expire().unwrap();
    assert_eq!(view.state(), HoldState::Lost(LossReason::Released));
    assert!(scope.try_lock(&own).await.unwrap_err().is_busy());
    assert!(other.try_lock().await.unwrap_err().is_busy());

    assert_eq!(keeper.close().await.freed, [""; 0]);
    assert_eq!(other.is_locked().await.unwrap(), !store.has_sessions());
    assert_eq!(keeper.stats().held, 0);
    assert_eq!(keeper.stats().lost, 0);
}

#[test(on = STORES)]
fn one_of_a_threads_repeated_calls_gets_the_lock(pair: &Pair) {
    let form = pair.store.mutex(&pair.first, "form").lease(FIXED);

    // The inner guard shares its hold with the outer one, so it comes back.
    let outer = form.blocking_lock().unwrap();
    let inner = form.blocking_lock().unwrap().leave_to_expire().unwrap_err().guard;
    assert_eq!(inner.unlock().unwrap(), Unlocked::StillHeld);

    // The thread no longer owns a lock that it has left to expire, so it cannot re-enter.
    outer.leave_to_expire().unwrap();
    for _ in 0..20 {
        assert!(form.blocking_try_lock().unwrap_err().is_busy());
    }
}

#[test(on = STORES.shared_layer())]
async fn a_renewed_or_shared_guard_comes_back_unchanged(store: StoreUnderTest) {
    // A renewed lease is rejected, and the scope still has the hold.
    let renewed = store.mutex(&store.keeper().await, "form");
    let scope = Scope::new();
    let failed = scope.lock(&renewed).await.unwrap().leave_to_expire().unwrap_err();
    assert!(is_invalid(&failed.error, InvalidInput::Lease), "{failed:?}");
    drop(scope.try_lock(&renewed).await.unwrap());
    assert_eq!(failed.guard.unlock().await.unwrap(), Unlocked::Freed);

    // A shared hold is rejected until the other guard is gone.
    let fixed = renewed.lease(FIXED);
    let outer = scope.lock(&fixed).await.unwrap();
    let inner = scope.lock(&fixed).await.unwrap();
    let failed = outer.leave_to_expire().unwrap_err();
    assert!(is_invalid(&failed.error, InvalidInput::Call), "{failed:?}");
    drop(inner);
    failed.guard.leave_to_expire().unwrap();
    assert!(fixed.is_locked().await.unwrap());
}

#[test(on = StoreSet::ONE_LAYOUT.needing(&[Capability::Election]).shared_layer())]
async fn a_leaders_guard_comes_back(store: StoreUnderTest) {
    let election = store.keeper().await.election("leader").lease(FIXED);
    let failed = election.campaign().await.unwrap().leave_to_expire().unwrap_err();
    assert!(is_invalid(&failed.error, InvalidInput::Call), "{failed:?}");
    assert_eq!(failed.guard.unlock().await.unwrap(), Unlocked::Freed);
}
