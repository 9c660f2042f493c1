//! etcd, ZooKeeper and PostgreSQL. The ignored tests are slow.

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

/// Runs each named case on etcd, ZooKeeper and PostgreSQL. A case takes a `SessionStore`, and its name may follow
/// attributes such as `#[ignore]`.
///
/// The cases after `; consensus:` take a `Store`, and run only on etcd and ZooKeeper.
macro_rules! on_every_store {
    (
        $($(#[$attribute:meta])* $case:ident),* $(,)?
        $(; consensus: $($(#[$other_attribute:meta])* $other:ident),* $(,)?)?
    ) => {
        $crate::faults::session::on_both_stores!(
            $($(#[$attribute])* $case,)* $($($(#[$other_attribute])* $other,)*)?
        );
        mod postgres { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$attribute])*
            async fn $case() {
                lockkeeper_testkit::needs!(lockkeeper_testkit::Need::Postgres);
                super::$case($crate::fixture::SessionStore::Postgres).await;
            }
        )* }
    };
}
use on_every_store;

/// Runs each named case on etcd and ZooKeeper. See [`on_every_store`].
macro_rules! on_both_stores {
    ($($(#[$attribute:meta])* $case:ident),* $(,)?) => {
        mod etcd { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$attribute])*
            async fn $case() {
                lockkeeper_testkit::needs!(lockkeeper_testkit::Store::Etcd);
                super::$case(lockkeeper_testkit::Store::Etcd.into()).await;
            }
        )* }
        mod zookeeper { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$attribute])*
            async fn $case() {
                lockkeeper_testkit::needs!(lockkeeper_testkit::Store::ZooKeeper);
                super::$case(lockkeeper_testkit::Store::ZooKeeper.into()).await;
            }
        )* }
    };
}
pub(crate) use on_both_stores;
