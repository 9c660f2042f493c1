//! A hold belongs to its guard, not to a task or a thread. Only a `Scope` lets async code re-enter it.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Lease, LossReason, Scope, Unlocked};
use lockkeeper_testkit::assert_invalid;

use super::timing::spawn_waiter;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{ms, soon, spawn};

const STORES: StoreSet = StoreSet::BOTH_LAYOUTS;

#[test(on = STORES)]
async fn is_locked_sees_the_holder_of_any_process(store: StoreUnderTest) {
    let (own, other) = store.two("seen").await;
    assert!(!other.is_locked().await.unwrap());

    let guard = own.lock().await.unwrap();
    assert!(own.is_locked().await.unwrap());
    assert!(other.is_locked().await.unwrap());

    drop(guard);
    assert!(!own.is_locked().await.unwrap());
}

/// Two tasks of one thread are separate callers, and any task may release a guard.
#[test(on = STORES.shared_layer())]
async fn ownership_belongs_to_the_guard(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let first = store.mutex(&keeper, "owned");
    let second = store.mutex(&other, "owned");

    let guard = first.lock().await.unwrap();
    let waiting = spawn_waiter(&keeper, async move { first.lock().await }).await;
    spawn(guard.unlock()).await.unwrap().unwrap();
    let guard = soon("the task that waited", waiting).await.unwrap().unwrap();

    std::thread::spawn(move || drop(guard)).join().unwrap();
    drop(soon("the lock dropped by a plain thread", second.lock()).await.unwrap());
}

#[test(on = STORES.shared_layer())]
async fn a_scope_reenters_what_it_holds(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mutex = store.mutex(&keeper, "scoped");
    let other = store.mutex(&keeper, "scoped");
    let scope = Scope::new();
    let outer = scope.lock(&mutex).await.unwrap();

    let before = keeper.round_trips();
    let inner = scope.lock(&mutex).await.unwrap();
    let innermost = scope.try_lock(&other).await.unwrap();
    assert_eq!(keeper.round_trips(), before, "re-entry costs no round trip");
    assert_eq!(outer.token(), innermost.token());
    assert_matches!(
        other.try_lock().await,
        Err(Error::Busy { .. }),
        "outside of the scope it is busy"
    );

    assert_eq!(outer.unlock().await.unwrap(), Unlocked::StillHeld);
    drop(inner);
    assert_matches!(other.try_lock().await, Err(Error::Busy { .. }));
    assert_eq!(innermost.unlock().await.unwrap(), Unlocked::Freed);

    drop(scope.lock(&mutex).await.unwrap());
    drop(soon("the lock after its scope", mutex.try_lock()).await.unwrap());
}

#[test(on = STORES.shared_layer())]
async fn a_guard_outlives_its_scope(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mutex = store.mutex(&keeper, "moved");
    let guard = Scope::new().lock(&mutex).await.unwrap();

    assert_matches!(Scope::new().try_lock(&mutex).await, Err(Error::Busy { .. }));
    assert_eq!(guard.state(), HoldState::Held);

    spawn(async move { guard.unlock().await.unwrap() }).await.unwrap();
    drop(soon("the lock given up elsewhere", mutex.try_lock()).await.unwrap());
}

#[test(on = STORES.shared_layer())]
async fn an_inner_lease_beyond_the_outer_is_rejected(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let short = store
        .mutex(&keeper, "inner")
        .lease(Lease::fixed(Duration::from_secs(50)));
    let long = short.clone().lease(Lease::fixed(Duration::from_mins(1)));
    let endless = short.clone().lease(Lease::default());

    let scope = Scope::new();
    let _outer = scope.lock(&short).await.unwrap();

    // Re-entry is rejected if it asks for a longer lease than the outer hold has, or for a renewed one.
    drop(scope.lock(&short).await.unwrap());
    for unfit in [&long, &endless] {
        assert_invalid(scope.lock(unfit).await, "could outlast");
    }
}

#[test(on = STORES.in_virtual_time())]
async fn a_lost_hold_is_never_entered_again(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mutex = store.mutex(&keeper, "gone").lease(Lease::fixed(ms(200)));
    let scope = Scope::new();
    let outer = scope.lock(&mutex).await.unwrap();

    soon("the end of the lease", outer.lost()).await;
    let failed = scope.lock(&mutex).await.map(|_| ());
    assert_lost!(failed, LossReason::DeadlinePassed);
}
