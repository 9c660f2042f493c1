//! Creates a keeper on etcd, ZooKeeper or PostgreSQL, for `assembly.rs` and the doctor.
//!
//! All three stores use the same `SessionEngine`. They differ in its `Ensemble`, which is the client for the store's
//! servers.

use std::sync::Arc;

use super::{Keeper, KeeperBuilder};
#[cfg(feature = "etcd")]
use crate::backend::etcd::EtcdCluster;
#[cfg(feature = "postgres")]
use crate::backend::postgres::{PostgresConfig, PostgresServers};
use crate::backend::session::SessionEngine;
use crate::backend::session::config::SessionConfig;
use crate::backend::session::store::Ensemble;
#[cfg(feature = "zookeeper")]
use crate::backend::zookeeper::ZooKeeperEnsemble;
use crate::base::clock::Clock;
use crate::error::Error;

/// A keeper, with the parts through which the doctor queries the servers directly.
#[cfg_attr(
    not(all(feature = "doctor", feature = "postgres")),
    allow(dead_code, reason = "only the doctor for PostgreSQL uses all parts")
)]
pub(crate) struct SessionKeeper<E> {
    pub(crate) keeper: Keeper,
    pub(crate) engine: Arc<SessionEngine>,
    pub(crate) ensemble: Arc<E>,
}

impl KeeperBuilder {
    #[cfg(feature = "etcd")]
    pub(crate) fn build_on_etcd(self, config: SessionConfig) -> Result<SessionKeeper<EtcdCluster>, Error> {
        self.build_on_sessions(config, EtcdCluster::new)
    }

    #[cfg(feature = "zookeeper")]
    pub(crate) fn build_on_zookeeper(self, config: SessionConfig) -> Result<SessionKeeper<ZooKeeperEnsemble>, Error> {
        self.build_on_sessions(config, ZooKeeperEnsemble::new)
    }

    #[cfg(feature = "postgres")]
    pub(crate) fn build_on_postgres(self, config: PostgresConfig) -> Result<SessionKeeper<PostgresServers>, Error> {
        self.build_on_sessions(config.session.clone(), |session, clock| {
            Ok(PostgresServers::new(config, session, clock))
        })
    }

    /// Creates the keeper without waiting for any server. `new_ensemble` builds the client for the chosen store.
    fn build_on_sessions<E: Ensemble>(
        mut self,
        mut config: SessionConfig,
        new_ensemble: impl FnOnce(&SessionConfig, Arc<dyn Clock>) -> Result<E, Error>,
    ) -> Result<SessionKeeper<E>, Error> {
        self.apply_to(&mut config.options);
        config.check()?;

        let (executor, clock) = self.start()?;
        let ensemble = Arc::new(new_ensemble(&config, Arc::clone(&clock))?);
        self.settings.servers = config.servers();
        let process_record_id = self.settings.writes_process_record.then_some(self.process);
        let engine = SessionEngine::new(
            Arc::clone(&ensemble) as _,
            &config,
            process_record_id,
            clock,
            executor.handle().clone(),
        );

        let keeper = self.assemble(Arc::clone(&engine) as _, executor, config.options.response_timeout);
        Ok(SessionKeeper {
            keeper,
            engine,
            ensemble,
        })
    }
}
