//! Tests that apply only to ZooKeeper.

mod access;
mod counter;
mod memory;
mod nodes;
mod probe;
mod sessions;

use lockkeeper::{Keeper, MutexGuard};
use lockkeeper_testkit::{Ensemble, Store};
use tokio::sync::OnceCell;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use zookeeper_client::Client;

use crate::fixture::{LONG_TIMEOUT, RelayedNamespace};

/// A namespace on a server that deletes empty containers at once, and a plain client for looking at it.
async fn eager_namespace() -> (RelayedNamespace, Client) {
    static SERVER: OnceCell<Ensemble> = OnceCell::const_new();
    let builder = Ensemble::builder(Store::ZooKeeper).option("-Dznode.container.checkIntervalMs", 20);
    let builder = builder.option("-Dzookeeper.enforceQuota", true);
    let mut namespace = RelayedNamespace::of(SERVER.get_or_init(|| builder.start()).await);
    namespace.root += "/locks";
    let client = namespace.zookeeper_client().await;
    (namespace, client)
}

/// A keeper that stores nothing by itself.
async fn connect(url: &str) -> Keeper {
    Keeper::builder().record_process(false).connect(url).await.unwrap()
}

fn spawn_waiter(keeper: &Keeper, name: &str) -> JoinHandle<MutexGuard> {
    let mutex = keeper.mutex(name);
    tokio::spawn(async move { timeout(LONG_TIMEOUT, mutex.lock()).await.unwrap().unwrap() })
}
