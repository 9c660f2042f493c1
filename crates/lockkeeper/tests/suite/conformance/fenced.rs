//! Redisson's fenced mutex, and the spin mutex. Each is the same lock as the ordinary mutex of its name.

use std::assert_matches;

use lockkeeper::{Error, Layout, Unlocked};
use lockkeeper_testkit::assert_invalid;

use super::capability::Capability;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{soon, spawn};

const STORES: StoreSet = StoreSet::ONE_LAYOUT;

#[test(on = STORES.needing(&[Capability::RedissonFencedMutex]).core())]
async fn fenced_locks_exclude_and_their_tokens_rise(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    let mut last = None;
    for round in 0..10 {
        let keeper = if round % 2 == 0 { &first } else { &second };
        let guard = keeper.redisson_fenced_mutex("ledger").lock().await.unwrap();
        let tried = first.redisson_fenced_mutex("ledger").try_lock().await;
        assert_matches!(tried, Err(Error::Busy { .. }));

        assert!(last < Some(guard.token()), "token {last:?} then {:?}", guard.token());
        last = Some(guard.token());
        assert_eq!(first.inspect("ledger").await.unwrap().token, last);
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    }
}

#[test(on = STORES.needing(&[Capability::RedissonFencedMutex]))]
async fn a_plain_mutex_and_a_fenced_one_of_a_name_share_the_lock_and_the_order_of_tokens(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    let mut last = None;
    for round in 0..10 {
        let mutex = first.mutex("both");
        let other = second.redisson_fenced_mutex("both");
        let (mutex, other) = if round % 2 == 0 { (mutex, other) } else { (other, mutex) };

        let guard = mutex.lock().await.unwrap();
        assert_matches!(other.try_lock().await, Err(Error::Busy { .. }));
        assert!(last < Some(guard.token()), "token {last:?} then {:?}", guard.token());
        last = Some(guard.token());
        guard.unlock().await.unwrap();
    }
}

#[test(on = STORES.needing(&[Capability::RedissonFencedMutex]).shared_layer())]
async fn the_plain_layout_has_no_fenced_mutex(store: StoreUnderTest) {
    let mutex = store.keeper().await.redisson_fenced_mutex("a").layout(Layout::Plain);
    assert_invalid(mutex.try_lock().await, "layout: a Redisson fenced mutex");
}

#[test(on = STORES)]
async fn a_spin_mutex_excludes_and_waits_by_asking(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    let guard = first.spin_mutex("spin").lock().await.unwrap();
    let tried = second.spin_mutex("spin").try_lock().await;
    assert_matches!(tried, Err(Error::Busy { .. }));
    assert_matches!(second.mutex("spin").try_lock().await, Err(Error::Busy { .. }));

    let waiting = spawn(async move { second.spin_mutex("spin").lock().await });
    tokio::task::yield_now().await;
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    let guard = soon("the spinning waiter", waiting).await.unwrap().unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}
