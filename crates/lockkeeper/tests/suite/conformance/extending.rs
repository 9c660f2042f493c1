//! Every kind of hold can be extended. On Redis, that is also the request that renews it.

use std::ops::Bound::{Excluded, Included};
use std::time::Duration;

use lockkeeper::{Keeper, Lease, Unlocked};

use super::capability::Capability;
use super::multi_keepers::every_kind;
use super::{StoreSet, StoreUnderTest};

const STORES: StoreSet = StoreSet::BOTH_LAYOUTS;

const LEASE: Duration = Duration::from_secs(30);
/// So long that more than [`LEASE`] is left after any case.
const LONGER: Duration = Duration::from_secs(100);

/// Asserts that the hold outlasts its first [`LEASE`], by the guard's `remaining` time and by the server's TTL.
/// A store with sessions has no TTL, and on its real servers the session limits the guard's time.
async fn assert_extended(store: &StoreUnderTest, keeper: &Keeper, name: &str, remaining: Duration) {
    store.assert_extended(remaining, LEASE);
    let found = keeper.inspect(name).await.unwrap();
    store.assert_ttl(found.holders[0].time_left, (Excluded(LEASE), Included(LONGER)));
}

#[test(on = STORES.core())]
async fn a_mutex_is_extended_and_never_shortened(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mutex = store.mutex(&keeper, "mutex").lease(Lease::fixed(LEASE));
    let guard = mutex.lock().await.unwrap();

    // The second extension asks for less than is left, and must not shorten the hold.
    for length in [LONGER, LEASE / 2] {
        guard.extend(length).await.unwrap();
        assert_extended(&store, &keeper, "mutex", guard.remaining()).await;
    }

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]).core())]
async fn the_other_kinds_are_extended(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let all = every_kind(&keeper).lease(Lease::fixed(LEASE));
    let guard = all.lock().await.unwrap();

    guard.extend(LONGER).await.unwrap();
    for name in guard.names() {
        assert_extended(&store, &keeper, name, guard.remaining()).await;
    }
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    let election = keeper.election("election").lease(Lease::fixed(LEASE));
    let leadership = election.campaign().await.unwrap();
    leadership.extend(LONGER).await.unwrap();
    assert_extended(&store, &keeper, "election", leadership.remaining()).await;
}
