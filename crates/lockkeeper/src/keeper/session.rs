//! Creates a keeper on etcd, ZooKeeper or PostgreSQL.

use std::sync::Arc;
use std::time::Duration;

use super::{Keeper, KeeperBuilder};
use crate::backend::session::SessionEngine;
use crate::backend::session::config::SessionConfig;
use crate::backend::session::store::Ensemble;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
use crate::backend::session::url::UrlSyntax;
use crate::base::clock::Clock;
use crate::error::Error;

/// Short, so that the doctor soon sees the first heartbeat.
const TRIAL_SESSION_TIMEOUT: Duration = Duration::from_secs(6);

impl KeeperBuilder {
    #[cfg(feature = "etcd")]
    pub(super) fn build_on_etcd(self, url: &str) -> Result<Keeper, Error> {
        let config = SessionConfig::from_url(url, &UrlSyntax::ETCD)?;
        self.build_on_sessions(config, crate::backend::session::etcd::EtcdCluster::new)
    }

    #[cfg(feature = "zookeeper")]
    pub(super) fn build_on_zookeeper(self, url: &str) -> Result<Keeper, Error> {
        use crate::backend::session::zookeeper::ZooKeeperEnsemble;
        self.build_on_sessions(
            SessionConfig::from_url(url, &UrlSyntax::ZOOKEEPER)?,
            ZooKeeperEnsemble::new,
        )
    }

    #[cfg(feature = "postgres")]
    pub(super) fn build_on_postgres(self, url: &str) -> Result<Keeper, Error> {
        use crate::backend::session::postgres::{PostgresConfig, PostgresServers};
        let config = PostgresConfig::from_url(url)?;
        self.build_on_sessions(config.session.clone(), |session, clock| {
            Ok(PostgresServers::new(config, session, clock))
        })
    }

    fn build_on_sessions<E: Ensemble>(
        mut self,
        mut config: SessionConfig,
        new_ensemble: impl FnOnce(&SessionConfig, Arc<dyn Clock>) -> Result<E, Error>,
    ) -> Result<Keeper, Error> {
        self.add_credentials(&mut config.options);
        config.check()?;
        if self.trial.is_some() {
            config.session_timeout = TRIAL_SESSION_TIMEOUT;
        }
        let (executor, clock) = self.start()?;
        let ensemble = Arc::new(new_ensemble(&config, Arc::clone(&clock))?);
        self.settings.servers = config.servers();
        let recorded_process = self.settings.records_process.then_some(self.process);
        let engine = SessionEngine::new(ensemble, &config, recorded_process, clock, executor.handle().clone());
        Ok(self.assemble(engine, executor, config.options.response_limit))
    }
}
