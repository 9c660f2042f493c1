//! An operator releases locks and permits by force.

use lockkeeper::{Error, HoldState, Keeper, Lease, LossReason};
use lockkeeper_testkit::assert_invalid;

use super::capability::Capability;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{ms, soon, spawn, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

#[test(on = STORES.core())]
async fn one_permit_is_released_by_its_id(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let semaphore = keeper.semaphore("one");
    semaphore.set_permits(2).await.unwrap();

    let stuck = semaphore.acquire().await.unwrap();
    let kept = semaphore.acquire().await.unwrap();
    let waiting = {
        let semaphore = other.semaphore("one");
        spawn(async move { semaphore.acquire().await })
    };

    let id = stuck.ids().next().unwrap().to_owned();
    assert!(other.force_unlock_holder("one", &id).await.unwrap());
    let permit = soon("the waiter's turn", waiting).await.unwrap().unwrap();

    assert_lost!(stuck.unlock().await, LossReason::GoneOnServer);
    assert!(!other.force_unlock_holder("one", &id).await.unwrap(), "once");
    assert_eq!(semaphore.acquired_permits().await.unwrap(), 2);

    kept.unlock().await.unwrap();
    permit.unlock().await.unwrap();
    assert_eq!(semaphore.available_permits().await.unwrap(), 2);
}

#[test(on = STORES)]
async fn a_short_hold_that_is_freed_counts_as_lost(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let guard = keeper.mutex("short").lock().await.unwrap();
    assert!(store.keeper().await.force_unlock("short").await.unwrap());

    assert_lost!(guard.unlock().await, LossReason::GoneOnServer);
    assert_eq!(keeper.stats().lost, 1);
}

#[test(on = STORES)]
async fn all_permits_are_released(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let operator = store.keeper().await;
    let semaphore = keeper.semaphore("all");

    // More permits than the 100 that one transaction removes on the stores with sessions.
    semaphore.set_permits(130).await.unwrap();
    let many = semaphore.acquire_many(123).await.unwrap();
    let one = semaphore.acquire().await.unwrap();

    assert!(operator.force_unlock("all").await.unwrap());
    assert!(!operator.force_unlock("all").await.unwrap());
    assert_eq!(semaphore.available_permits().await.unwrap(), 130);

    drop((many, one));
    let again = semaphore.acquire_many(130).await.unwrap();

    // Releases by the former holders must not add permits.
    wait_for("their clean-up", async || {
        matches!(semaphore.available_permits().await, Ok(0)) && matches!(semaphore.acquired_permits().await, Ok(130))
    })
    .await;
    again.unlock().await.unwrap();
}

#[test(on = STORES.in_virtual_time())]
async fn the_holders_of_released_permits_learn_of_it(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let operator = store.keeper().await;
    let semaphore = keeper.semaphore("told").lease(Lease::renewed(ms(1_000)));
    semaphore.set_permits(130).await.unwrap();

    let many = semaphore.acquire_many(123).await.unwrap();
    let stuck = semaphore.acquire().await.unwrap();
    let kept = semaphore.acquire().await.unwrap();

    let id = stuck.ids().next().unwrap();
    assert!(operator.force_unlock_holder("told", id).await.unwrap());
    assert_eq!(soon("the loss", stuck.lost()).await, LossReason::GoneOnServer);
    assert_eq!(many.state(), HoldState::Held);
    assert_eq!(kept.state(), HoldState::Held);

    assert!(operator.force_unlock("told").await.unwrap());
    for lost in [many.lost(), kept.lost()] {
        assert_eq!(soon("the loss", lost).await, LossReason::GoneOnServer);
    }
}

#[test(on = STORES)]
async fn an_unknown_holder_changes_nothing(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = keeper.semaphore("none");
    semaphore.set_permits(1).await.unwrap();
    let guard = keeper.mutex("a mutex").lock().await.unwrap();

    // A permit's id has 32 lower-case hexadecimal digits. Only the last of these is well-formed.
    for unknown in [
        "",
        "x",
        &"A".repeat(32),
        &"a".repeat(31),
        &"a".repeat(64),
        &"\0".repeat(32),
        &"a".repeat(32),
    ] {
        for name in ["none", "a mutex"] {
            assert!(!keeper.force_unlock_holder(name, unknown).await.unwrap(), "{unknown:?}");
        }
    }

    assert_eq!(semaphore.available_permits().await.unwrap(), 1);
    guard.unlock().await.unwrap();
    assert_invalid(keeper.force_unlock("").await, "name: it is empty");
}

/// Asserts that a forced unlock by an inspection ends the inspected hold, and not the one that follows.
async fn assert_next_hold_is_spared<G>(operator: &Keeper, name: &str, acquire: impl AsyncFn() -> Result<G, Error>) {
    let first = acquire().await.unwrap();
    let seen = operator.inspect(name).await.unwrap();
    assert!(operator.force_unlock_inspected(&seen).await.unwrap(), "{name}");

    let next = acquire().await.unwrap();
    assert!(!operator.force_unlock_inspected(&seen).await.unwrap(), "{name}");
    assert!(operator.inspect(name).await.unwrap().is_held(), "{name}");
    drop((first, next));
}

#[test(on = StoreSet::ONE_LAYOUT.needing(&[Capability::Election]).core().and_kubernetes())]
async fn a_late_release_spares_the_next_leader(store: StoreUnderTest) {
    let campaign = async || store.keeper().await.election("leader").campaign().await;
    assert_next_hold_is_spared(&store.keeper().await, "leader", campaign).await;
}

#[test(on = STORES.core())]
async fn a_late_release_spares_the_next_holder(store: StoreUnderTest) {
    let operator = store.keeper().await;
    let new_keeper = async || store.keeper().await;

    let mutex = async || new_keeper().await.mutex("mutex").lock().await;
    assert_next_hold_is_spared(&operator, "mutex", mutex).await;

    let fair = async || new_keeper().await.fair_mutex("fair").lock().await;
    assert_next_hold_is_spared(&operator, "fair", fair).await;

    let write = async || new_keeper().await.rwlock("write").write().await;
    assert_next_hold_is_spared(&operator, "write", write).await;

    let read = async || new_keeper().await.rwlock("read").read().await;
    assert_next_hold_is_spared(&operator, "read", read).await;

    let permits = async || new_keeper().await.semaphore("permits").permits(3).acquire_many(3).await;
    assert_next_hold_is_spared(&operator, "permits", permits).await;
}
