//! A multi mutex that waits for names with queues of their own.

use std::time::Duration;

use lockkeeper::Keeper;
use lockkeeper_testkit::wait_until;
use tokio::task::JoinSet;

use super::PATIENCE;
use crate::fixture::{SessionStore, Site, spawn};

async fn keepers(store: SessionStore) -> (Keeper, Keeper) {
    let url = Site::on(store).await.url();
    tokio::try_join!(Keeper::connect(&url), Keeper::connect(&url)).unwrap()
}

/// Waits until a name has at least this many holders and waiters.
async fn has_entries(keeper: &Keeper, name: &str, count: usize) {
    wait_until("the entries", PATIENCE, async || {
        let found = keeper.inspect(name).await.unwrap();
        found.holders.len() + found.waiting.len() >= count
    })
    .await;
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_multi_mutex_gets_names_that_are_never_free(store: SessionStore) {
    let (keeper, crowd) = keepers(store).await;
    let mut callers = JoinSet::new();
    for name in ["a", "b"].repeat(3) {
        let mutex = crowd.fair_mutex(name);
        callers.spawn(async move {
            while let Ok(_guard) = mutex.lock().await {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
    }
    has_entries(&keeper, "a", 3).await;
    has_entries(&keeper, "b", 3).await;
    drop(keeper.multi_mutex(["a", "b"]).wait(PATIENCE).lock().await.unwrap());
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_multi_mutex_in_all_queues_does_not_deadlock_with_nested_locks(store: SessionStore) {
    let (keeper, other) = keepers(store).await;
    let lock = async |name| other.mutex(name).wait(PATIENCE).lock().await.unwrap();
    let mut guard = lock("a").await;
    let multi = keeper.multi_mutex(["a", "b"]).wait(PATIENCE);
    let waiter = spawn(async move { multi.lock().await });
    // Each time the multi mutex reaches the head of one queue, the other name is held.
    for (held, next) in [("a", "b"), ("b", "a"), ("a", "b")] {
        has_entries(&other, held, 2).await;
        // In the last round, the multi mutex is ahead of this call, and waits for the caller's guard.
        std::mem::replace(&mut guard, lock(next).await).unlock().await.unwrap();
    }
    drop(guard);
    drop(waiter.await.unwrap().unwrap());
}
