//! Builds a keeper from a parsed URL. This file has the part that all stores share.
//!
//! `build` calls the store's function in `redis.rs`, `session.rs` or `kubernetes.rs`. That function calls `start` to
//! get the keeper's thread, creates its engine, and passes the engine to `assemble`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::config::StoreConfig;
use super::manual_clock::ManualClock;
use super::{Keeper, KeeperBuilder};
use crate::base::clock::{Clock, SystemClock};
use crate::base::process::ProcessId;
use crate::connect::url::invalid;
use crate::engine::Engine;
use crate::error::Error;
use crate::service::Core;
use crate::service::executor::Executor;

impl KeeperBuilder {
    /// Validates the configuration and creates the keeper, without waiting for any server.
    pub(crate) fn build(self, config: StoreConfig) -> Result<Keeper, Error> {
        match config {
            #[cfg(feature = "redis")]
            StoreConfig::Redis(deployment) => self.build_on_redis(deployment),
            #[cfg(feature = "etcd")]
            StoreConfig::Etcd(config) => Ok(self.build_on_etcd(config)?.keeper),
            #[cfg(feature = "zookeeper")]
            StoreConfig::ZooKeeper(config) => Ok(self.build_on_zookeeper(config)?.keeper),
            #[cfg(feature = "postgres")]
            StoreConfig::Postgres(config) => Ok(self.build_on_postgres(config)?.keeper),
            #[cfg(feature = "kubernetes")]
            StoreConfig::Kubernetes(config) => {
                let (keeper, _engine) = self.build_on_kubernetes(config)?;
                Ok(keeper)
            }
        }
    }

    /// Chooses the keeper's random id and starts its thread. Returns that thread and the clock, which an engine needs.
    pub(super) fn start(&mut self) -> Result<(Executor, Arc<dyn Clock>), Error> {
        self.process = ProcessId::random();
        let clock = self.clock.take().unwrap_or_else(|| Arc::new(SystemClock));
        if ManualClock::of(&*clock).is_some() {
            return Err(invalid("a server cannot follow a ManualClock; use the embedded engine"));
        }

        #[cfg(feature = "__simulation")]
        if crate::connect::simulated::network().is_some() {
            return Ok((Executor::shared(tokio::runtime::Handle::current()), clock));
        }
        Ok((Executor::thread()?, clock))
    }

    /// Creates the keeper around an engine, and starts the task that renews its holds.
    pub(super) fn assemble(
        mut self,
        engine: Arc<dyn Engine>,
        executor: Executor,
        response_timeout: Duration,
    ) -> Keeper {
        self.settings.response_timeout = response_timeout;
        let core = Core::new(self.process, engine, executor, self.settings);
        core.executor.spawn(Arc::clone(&core.renewal).drive());
        Keeper::new(core)
    }
}

impl Keeper {
    /// Waits for the first connection, and then stores the process record, with which inspections name this process.
    pub(crate) fn connected(self) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            self.core.engine.ready().await?;
            self.core.start_process_record().await;
            Ok(self)
        })
    }
}

#[cfg(test)]
mod tests {
    use lockkeeper_testkit::{RedisCluster, RedisServer};

    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test(wire)]
    async fn the_url_overrides_the_default() {
        let server = RedisServer::start();
        let url = format!("{}?response-timeout=1900ms&client-name=from%20url", server.url());
        for (url, timeout) in [(&server.url(), ms(2_000)), (&url, ms(1_900))] {
            let keeper = Keeper::connect(url).await.unwrap();
            assert_eq!(keeper.core.settings.response_timeout, timeout, "{url}");
        }

        let keeper = Keeper::connect(&url).await.unwrap();
        let names: Vec<_> = server
            .client_list()
            .await
            .iter()
            .map(|client| client.name().to_owned())
            .collect();
        assert!(names.iter().any(|name| name.starts_with("from_url@")), "{names:?}");
        drop(keeper);
    }

    #[test(stores)]
    async fn a_cluster_takes_its_timeouts_from_its_url() {
        let cluster = RedisCluster::start(1, false).await;
        let keeper = Keeper::connect(&format!("{}?response-timeout=1900ms", cluster.url()))
            .await
            .unwrap();
        assert_eq!(keeper.core.settings.response_timeout, ms(1_900));
    }
}
