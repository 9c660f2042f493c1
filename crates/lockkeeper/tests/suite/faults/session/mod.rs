//! The drivers of etcd, ZooKeeper and PostgreSQL, on real servers.
//!
//! The engine that they share is tested in virtual time, in `tests/simulation/session`.

mod crowds;
mod detached;
mod etcd;
mod footprint;
pub(crate) mod members;
mod moving;
mod objects;
mod operators;
mod postgres;
mod sessions;
mod sets;
mod token_blocks;
mod zookeeper;

use lockkeeper::{Error, Keeper, Lease, MutexGuard};
use lockkeeper_testkit::{SessionStore, Store, wait_until};
use tokio::task::JoinHandle;

use crate::fixture::LONG_TIMEOUT;

const ETCD: SessionStore = SessionStore::Consensus(Store::Etcd);
const ZOOKEEPER: SessionStore = SessionStore::Consensus(Store::ZooKeeper);

/// Starts to lock a mutex, and returns once its queue has grown.
async fn enqueue(keeper: &Keeper, name: &str) -> JoinHandle<Result<MutexGuard, Error>> {
    enqueue_for(keeper, name, Lease::default()).await
}

/// Like [`enqueue`], in the session of another lease.
async fn enqueue_for(keeper: &Keeper, name: &str, lease: Lease) -> JoinHandle<Result<MutexGuard, Error>> {
    let waiters = async || keeper.inspect(name).await.unwrap().waiting.len();
    let before = waiters().await;
    let mutex = keeper.mutex(name).lease(lease).max_wait(LONG_TIMEOUT);
    let waiter = tokio::spawn(async move { mutex.lock().await });
    wait_until("a new waiter", LONG_TIMEOUT, async || waiters().await > before).await;
    waiter
}

async fn wait_for_waiters(keeper: &Keeper, name: &str, count: usize) {
    let is_reached = async || keeper.inspect(name).await.unwrap().waiting.len() == count;
    wait_until("the number of waiters", LONG_TIMEOUT, is_reached).await;
}
