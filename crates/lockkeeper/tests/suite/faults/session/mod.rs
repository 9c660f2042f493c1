//! etcd, ZooKeeper and PostgreSQL.

mod crowds;
mod etcd;
mod footprint;
mod local_handoff;
pub(crate) mod members;
mod moving;
mod multi;
mod objects;
mod operators;
mod periods;
mod permits;
mod postgres;
mod sessions;
mod zookeeper;

use lockkeeper::{Error, Keeper, MutexGuard};
use lockkeeper_testkit::wait_until;
use tokio::task::JoinHandle;

use crate::fixture::PATIENCE;

/// Starts to lock a mutex, and returns once its queue has grown.
async fn enqueue(keeper: &Keeper, name: &str) -> JoinHandle<Result<MutexGuard, Error>> {
    let waiters = async || keeper.inspect(name).await.unwrap().waiting.len();
    let (before, mutex) = (waiters().await, keeper.mutex(name).wait(PATIENCE));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    wait_until("a new waiter", PATIENCE, async || waiters().await > before).await;
    waiter
}

/// Sends writes behind the keeper's earlier ones. Others can see an entry before its keeper has the reply.
async fn write_again(keeper: &Keeper) {
    keeper.mutex("later").lock().await.unwrap().unlock().await.unwrap();
}
