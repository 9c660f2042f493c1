//! Tests on a real clock that each store expires and renews locks. Other cases check the exact times, in virtual time.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, Lease, LossReason, MultiLock, Unlocked};
use tokio::time::{Instant, sleep};

use super::barrier::{spawn_participant, wait_for_participants};
use super::capability::Capability;
use super::multi_keepers::every_kind;
use super::semaphore::{available_held_total, wait_for_counts};
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{SOON, ms, soon};

const STORES: StoreSet = StoreSet::BOTH_LAYOUTS;
const OTHER_OBJECTS: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

/// The length of what must expire.
const SHORT: Duration = ms(1_500);
/// The length of what must be renewed.
const RENEWED: Duration = ms(2_400);
/// A time after which only a renewal can have kept a hold.
const BEYOND: Duration = ms(3_000);

#[test(on = STORES.timed())]
async fn a_fixed_lease_expires(store: StoreUnderTest) {
    let (first, second) = store.two("fixed").await;
    let began = Instant::now();
    let guard = first.lease(Lease::fixed(SHORT)).lock().await.unwrap();

    // No message is published, and the timeout is far below the re-check.
    let next = soon("the lock after its lease", second.lock()).await.unwrap();
    assert!(began.elapsed() >= SHORT, "two holders");
    assert!(next.token() > guard.token());

    assert_lost!(guard.unlock().await, LossReason::DeadlinePassed);
    assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.timed())]
async fn a_lock_that_is_left_to_expire_lasts_for_its_lease(store: StoreUnderTest) {
    let (first, second) = store.two("left").await;
    let began = Instant::now();
    let guard = first.lease(Lease::fixed(SHORT)).lock().await.unwrap();
    guard.leave_to_expire().unwrap();
    drop(soon("the lock after its lease", second.lock()).await.unwrap());
    assert!(began.elapsed() >= SHORT, "released early");
}

#[test(on = STORES.timed())]
async fn a_renewed_lease_outlasts_a_wait(store: StoreUnderTest) {
    let (first, second) = store.two("renewed").await;
    let guard = first.lease(Lease::renewed(RENEWED)).lock().await.unwrap();
    let timed_out = second.clone().max_wait(BEYOND).lock().await;

    // First, because a holder that knows of its loss is no second holder.
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert_matches!(timed_out, Err(Error::TimedOut { waited, .. }) if waited >= BEYOND);
    drop(soon("the lock after the wait", second.lock()).await.unwrap());
}

#[test(on = OTHER_OBJECTS.timed())]
async fn the_other_kinds_expire(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let began = Instant::now();

    let brief = second.semaphore("brief");
    assert!(brief.try_set_permits_for(2, SHORT).await.unwrap());
    assert_eq!(available_held_total(&brief).await, (2, 0, 2));

    let _dead = every_kind(&first).lease(Lease::fixed(SHORT)).lock().await.unwrap();

    // Each of these callers is excluded by one member of the dead holder's lock.
    let assert_acquires_after_expiry = async |next: MultiLock| {
        let guard = next.max_wait(SOON).lock().await.unwrap();
        assert!(began.elapsed() >= SHORT, "{guard:?}");
    };
    tokio::join!(
        assert_acquires_after_expiry(MultiLock::new().read(second.rwlock("write"))),
        assert_acquires_after_expiry(MultiLock::new().write(second.rwlock("read"))),
        assert_acquires_after_expiry(MultiLock::new().permit(second.semaphore("permit"))),
        assert_acquires_after_expiry(MultiLock::new().mutex(second.fair_mutex("fair"))),
        // The semaphore with a TTL expires too, and then has no permits.
        wait_for_counts(&brief, (0, 0, 0)),
    );
}

#[test(on = OTHER_OBJECTS.timed())]
async fn the_other_kinds_are_renewed_until_they_are_removed(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let all = every_kind(&first).lease(Lease::renewed(RENEWED));
    let guard = all.lock().await.unwrap();

    let barrier = first.barrier("barrier", 2).lease(Lease::renewed(RENEWED));
    let other = second.barrier("barrier", 2);
    let participant = spawn_participant(&barrier);
    wait_for_participants(&other, 1).await;

    sleep(BEYOND).await;
    soon("the last arrival", other.wait()).await.unwrap();
    soon("the first arrival", participant).await.unwrap().unwrap();

    for name in guard.names() {
        assert!(second.inspect(name).await.unwrap().is_held(), "{name}");
    }

    assert!(second.force_unlock("read").await.unwrap());
    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
}
