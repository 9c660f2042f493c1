//! The lease of a multi lock covers all its names, and so does a loss.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Lease, LossReason, Unlocked};

use super::multi::{NAMES, is_free, start_waiter, wait_until_free};
use super::{GONE, StoreSet, StoreUnderTest};
use crate::fixture::{ms, soon};

const STORES: StoreSet = StoreSet::ONE_LAYOUT;

#[test(on = STORES)]
async fn a_dropped_guard_frees_all(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    drop(first.multi_lock(NAMES).lock().await.unwrap());
    let guard = soon("the dropped locks", second.multi_lock(NAMES).lock())
        .await
        .unwrap();
    guard.unlock().await.unwrap();
}

#[test(on = STORES.in_virtual_time())]
async fn a_renewed_lease_keeps_all_and_a_fixed_one_ends_for_all(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let lease = ms(1_000);

    let renewed = first
        .multi_lock(["a", "b"])
        .lease(Lease::renewed(lease))
        .lock()
        .await
        .unwrap();
    let fixed = first
        .multi_lock(["c", "d"])
        .lease(Lease::fixed(lease))
        .lock()
        .await
        .unwrap();

    assert_eq!(
        soon("the end of the fixed lease", fixed.lost()).await,
        LossReason::DeadlinePassed
    );
    for name in ["c", "d"] {
        wait_until_free(&second, name).await;
    }

    tokio::time::sleep(lease * 2).await;
    assert_eq!(renewed.state(), HoldState::Held);
    assert!(!is_free(&second, "a").await);
    assert!(!is_free(&second, "b").await);

    assert_eq!(renewed.unlock().await.unwrap(), Unlocked::Freed);
    assert_lost!(fixed.unlock().await, LossReason::DeadlinePassed);
}

#[test(on = STORES)]
async fn extending_lengthens_all(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mutex = keeper.multi_lock(NAMES).lease(Lease::fixed(Duration::from_secs(30)));
    let guard = mutex.lock().await.unwrap();

    guard.extend(Duration::from_secs(90)).await.unwrap();
    store.assert_extended(guard.remaining(), Duration::from_mins(1));
    for name in NAMES {
        let found = keeper.inspect(name).await.unwrap();
        store.assert_ttl(found.holders[0].time_left, Duration::from_mins(1)..);
    }
    guard.unlock().await.unwrap();
}

#[test(on = STORES.in_virtual_time())]
async fn one_name_lost_is_the_loss_of_all(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let lease = Lease::renewed(ms(900));
    let guard = first.multi_lock(NAMES).lease(lease).lock().await.unwrap();

    assert!(second.force_unlock("b").await.unwrap());
    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
    assert_lost!(guard.unlock().await, LossReason::GoneOnServer);
    for name in NAMES {
        wait_until_free(&second, name).await;
    }
}

#[test(on = STORES)]
async fn a_release_reports_missing_names_and_frees_the_others(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    for missing in NAMES {
        let guard = first.multi_lock(NAMES).lock().await.unwrap();
        assert!(second.force_unlock(missing).await.unwrap());
        let successor = second.mutex(missing).lock().await.unwrap();

        assert_lost!(guard.unlock().await, GONE);
        for name in NAMES {
            assert_eq!(
                is_free(&second, name).await,
                name != missing,
                "{name} without {missing}"
            );
        }
        assert_eq!(successor.unlock().await.unwrap(), Unlocked::Freed);
    }
}

#[test(on = STORES)]
async fn closing_frees_all(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let holder = drop_when_lost!(first.multi_lock(NAMES).lock().await.unwrap());
    let waiter = start_waiter(&first, &["c", "d"]).await;

    let mut report = first.close().await;
    // The waiter may have the other name just then.
    report.freed.retain(|name| name != "d");
    assert_eq!(report.freed, NAMES.map(String::from).to_vec());
    assert_eq!(report.unconfirmed, [""; 0]);

    assert_matches!(soon("the waiter", waiter).await.unwrap(), Err(Error::Closed));
    assert_eq!(holder.await.unwrap(), LossReason::KeeperClosed);
    for name in ["a", "b", "c", "d"] {
        assert!(is_free(&second, name).await);
    }
}
