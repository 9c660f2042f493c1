//! What holders see when an operator unlocks by force, or restores a backup.

use std::time::Duration;

use lockkeeper::{HoldState, Keeper, Lease, LossReason};
use lockkeeper_testkit::{Ensemble, Store, wait_until};
use tokio::time::timeout;

use super::{LONG_TIMEOUT, enqueue};
use crate::fixture::{RelayedNamespace, SessionStore, hourly, runs};

/// No renewal is due during a test.
const LONG: Duration = Duration::from_hours(1);

#[test(multi_thread, wire = SessionStore::ALL)]
async fn a_forced_unlock_reaches_the_holder_without_a_renewal(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let (keeper, operator) = tokio::join!(namespace.keeper(), namespace.keeper());

    let lease = Lease::renewed(LONG);
    let spared = keeper.mutex("spared").lease(lease).lock().await.unwrap();
    let watched = keeper.mutex("watched").lease(lease).lock().await.unwrap();
    // A holder watches its entry after a second, or after an extension like this one.
    watched.extend(LONG).await.unwrap();
    let fixed = keeper.mutex("fixed").lease(Lease::fixed(LONG)).lock().await.unwrap();
    let multi = keeper.multi_lock(["m1", "m2"]).lease(lease).lock().await.unwrap();
    let reader = keeper.rwlock("read").lease(lease).read().await.unwrap();
    let permit = keeper.semaphore("permit").permits(2).lease(lease);
    let permit = permit.acquire_many(2).await.unwrap();

    let holds = [
        ("watched", watched.view().into()),
        ("fixed", fixed.view().into()),
        ("m2", multi.view()),
        ("read", reader.view()),
        ("permit", permit.view()),
    ];

    for (name, _) in &holds {
        assert!(operator.force_unlock(name).await.unwrap(), "{name}");
    }
    for (name, hold) in holds {
        let lost = timeout(LONG_TIMEOUT, hold.lost()).await;
        assert_eq!(lost, Ok(LossReason::GoneOnServer), "{name}");
    }

    // The set has lost "m2", but keeps "m1" until its guard is unlocked.
    assert!(operator.mutex("m1").try_lock().await.unwrap_err().is_busy());
    assert_eq!(multi.unlock().await.ok(), None);
    drop(operator.mutex("m1").max_wait(LONG_TIMEOUT).lock().await.unwrap());

    // The holder's own keeper removes the entry, so no watch is left to report that.
    assert_eq!(spared.state(), HoldState::Held);
    assert!(keeper.force_unlock_holder("spared", spared.owner()).await.unwrap());
    assert_eq!(timeout(LONG_TIMEOUT, spared.lost()).await, Ok(LossReason::GoneOnServer));
}

#[test(multi_thread, long = Store::ALL)]
async fn a_restored_backup_revives_no_released_entry(store: Store) {
    let ensemble = Ensemble::start(store, 1).await;
    let url = ensemble.fresh_url();
    let keeper = Keeper::connect(&url).await.unwrap();

    let lease = Lease::renewed(LONG);
    let semaphore = keeper.semaphore("permits").permits(3);
    // The waiter uses another kind of mutex, so it waits in the store and not in the process.
    let kept = keeper.fair_mutex("kept").lease(lease).lock().await;
    let kept = kept.unwrap();
    let kept_permit = semaphore.clone().lease(lease).acquire().await.unwrap();
    let waiter = enqueue(&keeper, "kept").await;
    assert!(runs(&hourly(&keeper, "job")).await.unwrap());

    // The backup has these three holds, which are released before it is restored.
    let mutex = keeper.mutex("a/mutex").lock().await.unwrap();
    let writer = keeper.rwlock("writer").write().await.unwrap();
    let permits = semaphore.acquire_many(2).await.unwrap();
    ensemble.back_up(0);
    mutex.unlock().await.unwrap();
    writer.unlock().await.unwrap();
    permits.unlock().await.unwrap();
    ensemble.restore(0).await;

    // The keeper removes the restored entries again. Of the permits, only the kept one stays held.
    let other = Keeper::connect(&url).await.unwrap();
    for (name, count) in [("a/mutex", 0), ("writer", 0), ("permits", 1)] {
        let is_released = async || {
            let found = other.inspect(name).await;
            found.is_ok_and(|found| found.holders.len() == count)
        };
        wait_until(name, LONG_TIMEOUT, is_released).await;
    }

    assert!(other.inspect("job").await.unwrap().mark.is_some());
    assert_eq!(other.semaphore("permits").available_permits().await.unwrap(), 2);
    assert_eq!(other.inspect("kept").await.unwrap().waiting.len(), 1);

    kept_permit.unlock().await.unwrap();
    kept.unlock().await.unwrap();
    drop(waiter.await.unwrap().unwrap());
}
