//! Creates the engine for a deployment, and the keeper around it.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::servers::ServerConfigs;
use super::{Keeper, KeeperBuilder};
use crate::backend::quorum::QuorumEngine;
use crate::backend::redis::cluster::ClusterEngine;
use crate::backend::redis::{RedisConfig, RedisEngine};
use crate::base::clock::SystemClock;
use crate::base::process::ProcessId;
use crate::engine::Engine;
use crate::error::{Error, UrlError};
use crate::service::Core;
use crate::service::executor::Executor;
use crate::service::manual_clock::ManualClock;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
use crate::{
    backend::session::{SessionEngine, config::ConsensusConfig, store::Ensemble},
    base::clock::Clock,
};

impl KeeperBuilder {
    pub(super) fn open(self, servers: ServerConfigs) -> BoxFuture<'static, Result<Keeper, Error>> {
        Box::pin(async move {
            let keeper = self.build(servers)?;
            keeper.core.engine.ready().await?;
            keeper.core.record_process().await;
            Ok(keeper)
        })
    }

    /// Validates the configuration and creates the keeper, without waiting for any server.
    pub(super) fn build(mut self, servers: ServerConfigs) -> Result<Keeper, Error> {
        self.process = ProcessId::random();
        let executor = keeper_thread()?;
        let runtime = executor.handle().clone();
        let clock = self.clock.take().unwrap_or_else(|| Arc::new(SystemClock));
        if ManualClock::of(&*clock).is_some() {
            return Err(UrlError::Limit("a server cannot follow a ManualClock; use the embedded engine").into());
        }
        let mut optimistic = None;
        let (response_limit, engine): (_, Arc<dyn Engine>) = match servers {
            ServerConfigs::One(config) => {
                let config = self.with_settings(*config)?;
                let limit = config.response_limit;
                let engine = RedisEngine::new(config, clock, runtime)?;
                optimistic = Some(engine.updates().clone());
                (Some(limit), engine)
            }
            ServerConfigs::Cluster(mut nodes) => {
                for node in &mut nodes {
                    *node = self.with_settings(node.clone())?;
                    node.check_for_cluster()?;
                }
                let limit = nodes.first().map(|node| node.response_limit);
                (limit, ClusterEngine::new(&nodes, &clock, &runtime)?)
            }
            ServerConfigs::Quorum(mut config) => {
                if let Some(quarantine) = self.quarantine.take() {
                    config.quarantine = quarantine;
                }
                for node in &mut config.nodes {
                    *node = self.with_settings(node.clone())?;
                }
                let limit = config.nodes.iter().map(|node| node.response_limit).max();
                (limit, QuorumEngine::new(config, clock, runtime)?)
            }
            #[cfg(feature = "etcd")]
            ServerConfigs::Etcd(config) => {
                self.consensus_engine(*config, crate::backend::session::etcd::EtcdCluster::new, clock, runtime)?
            }
            #[cfg(feature = "zookeeper")]
            ServerConfigs::ZooKeeper(config) => self.consensus_engine(
                *config,
                crate::backend::session::zookeeper::ZooKeeperEnsemble::new,
                clock,
                runtime,
            )?,
        };
        self.settings.response_limit = response_limit.unwrap_or(self.settings.response_limit);
        let core = Core::of_process(self.process, engine, executor, self.settings);
        core.executor.spawn(Arc::clone(&core.renewal).drive());
        Ok(Keeper::new(core, None, optimistic, self.flush))
    }

    /// Applies the builder's overrides to a node's configuration, and warns if it then lacks credentials.
    pub(super) fn with_settings(&self, mut config: RedisConfig) -> Result<RedisConfig, Error> {
        if let Some(fixed) = &self.password {
            config = config.password(&fixed.password);
        }
        config.credentials = self.credentials.clone().or(config.credentials);
        config.warn_if_anonymous();
        if let Some(replicas) = self.replicas {
            config = config.replicas(replicas);
        }
        config.process = self.process;
        config.quarantine = self.quarantine.or(config.quarantine);
        if let Some(log) = &self.trial {
            config.prepare_for_trial(log);
        }
        match self.response_limit {
            Some(limit) => Ok(config.response_limit(limit)?),
            None => Ok(config),
        }
    }

    /// Applies the builder's overrides. Returns the response limit and the engine for etcd or ZooKeeper.
    #[cfg(any(feature = "etcd", feature = "zookeeper"))]
    fn consensus_engine<E: Ensemble>(
        &self,
        mut config: ConsensusConfig,
        new_ensemble: impl FnOnce(&ConsensusConfig, Arc<dyn Clock>) -> Result<E, Error>,
        clock: Arc<dyn Clock>,
        runtime: tokio::runtime::Handle,
    ) -> Result<(Option<std::time::Duration>, Arc<dyn Engine>), Error> {
        if let Some(fixed) = &self.password {
            config
                .login
                .get_or_insert_with(|| fixed.clone())
                .password
                .clone_from(&fixed.password);
        }
        config.credentials.clone_from(&self.credentials);
        config.response_limit = self.response_limit.unwrap_or(config.response_limit);
        config.session_timeout = self.session_timeout.unwrap_or(config.session_timeout);
        config.check()?;
        let ensemble = Box::new(new_ensemble(&config, Arc::clone(&clock))?);
        let recorded_process = self.settings.records_process.then_some(self.process);
        let engine = SessionEngine::new(ensemble, &config, recorded_process, clock, runtime);
        Ok((Some(config.response_limit), engine))
    }
}

fn keeper_thread() -> Result<Executor, Error> {
    Executor::thread().map_err(|error| Error::Unreachable {
        doing: "starting the keeper's thread",
        detail: error.to_string(),
        effect: crate::error::Effect::None,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use lockkeeper_testkit::{RedisCluster, RedisServer};

    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[tokio::test]
    async fn the_builder_overrides_the_url_and_the_url_overrides_the_default() {
        let server = RedisServer::start();
        let url = format!("{}?response-limit=700ms&client-name=from%20url", server.url());
        for (builder, url, limit) in [
            (Keeper::builder(), &server.url(), ms(2_000)),
            (Keeper::builder(), &url, ms(700)),
            (Keeper::builder().response_limit(ms(300)), &url, ms(300)),
        ] {
            let keeper = builder.connect(url).await.unwrap();
            assert_eq!(keeper.core.settings.response_limit, limit, "{url}");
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
        let too_long = Keeper::builder().response_limit(ms(2_001)).connect(&url).await;
        assert!(
            matches!(
                too_long,
                Err(Error::Invalid {
                    what: "configuration",
                    ..
                })
            ),
            "{too_long:?}"
        );
    }

    #[tokio::test]
    async fn a_cluster_takes_its_limits_from_its_url() {
        let cluster = RedisCluster::start(1, false).await;
        let keeper = Keeper::connect(&format!("{}?response-limit=700ms", cluster.url()))
            .await
            .unwrap();
        assert_eq!(keeper.core.settings.response_limit, ms(700));
        let refused = Keeper::connect(&format!("{}?quarantine=1m", cluster.url())).await;
        assert!(
            matches!(
                refused,
                Err(Error::Invalid {
                    what: "configuration",
                    ..
                })
            ),
            "{refused:?}"
        );
    }
}
