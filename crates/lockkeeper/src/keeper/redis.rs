//! Creates a keeper on Redis, and defines the builder's methods that exist only there.

use std::sync::Arc;

use super::{Keeper, KeeperBuilder};
use crate::backend::quorum::QuorumEngine;
use crate::backend::redis::cluster::ClusterEngine;
use crate::backend::redis::{Deployment, RedisEngine, ScriptLoad, load_scripts};
use crate::base::per_server::PerServer;
use crate::connect::url::{StoreKind, invalid, store_of};
use crate::engine::Engine;
use crate::error::Error;

impl KeeperBuilder {
    /// Connects with the address, certificates and credentials of an existing `redis::Client`.
    ///
    /// `parameters` is either empty or contains [parameters](crate::guide::connecting) as in a URL:
    /// `replicas=1&response-timeout=500ms`. This needs the `redis-1` feature, and version 1 of the `redis` crate.
    ///
    /// # Errors
    /// The errors of [`Keeper::connect`].
    ///
    /// # Cancel safety
    /// Nothing is left behind.
    #[cfg(feature = "redis-1")]
    pub async fn connect_client(self, client: &redis::Client, parameters: &str) -> Result<Keeper, Error> {
        let deployment = Deployment::from_client(client, parameters)?;
        self.build_on_redis(deployment)?.connected().await
    }

    /// Loads all [scripts](crate::redis::scripts) into the deployment at `url`, for Redis users that may only call
    /// scripts by their hash.
    ///
    /// The scripts go to each master, including all masters of a cluster, and to its connected replicas. If `ROLE`,
    /// which lists the replicas, is forbidden or gets no reply, the results include that error. The replicas of a
    /// server that lacks this command are left out.
    ///
    /// Returns each server's address with its result, because a failure on one server does not stop the others. A
    /// server loses its scripts when it restarts. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the URL is invalid or not a Redis URL. [`Error::Unreachable`], [`Error::Refused`] or
    /// [`Error::Tls`] if it cannot connect to the master behind sentinels, or gets a cluster's slots from no given
    /// node. Any other failure, such as a refused script, is in the result of its server.
    ///
    /// # Cancel safety
    /// Some scripts may have been loaded.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let url = "redis://127.0.0.1:1"; // no server listens there
    /// for load in lockkeeper::Keeper::builder().load_scripts(url).await? {
    ///     assert!(load.server == "127.0.0.1:1" && load.result.is_err());
    /// }
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn load_scripts(self, url: &str) -> Result<PerServer<ScriptLoad>, Error> {
        if store_of(url)? != StoreKind::Redis {
            return Err(invalid("only Redis and Valkey run scripts; the other stores need none"));
        }
        load_scripts(self.redis_deployment(Deployment::from_url(url)?)?)
            .await
            .map(PerServer)
    }

    /// Gives each node of the deployment the builder's credentials and the keeper's id, and validates the node's
    /// options.
    pub(crate) fn redis_deployment(&self, mut deployment: Deployment) -> Result<Deployment, Error> {
        for node in deployment.nodes() {
            self.apply_to(&mut node.options);
            node.options.check(&node.server(), node.is_local())?;
            node.process = self.process;
        }
        Ok(deployment)
    }

    /// Creates the keeper with the engine for this kind of deployment, without waiting for any server.
    pub(super) fn build_on_redis(mut self, deployment: Deployment) -> Result<Keeper, Error> {
        let (executor, clock) = self.start()?;
        let mut deployment = self.redis_deployment(deployment)?;
        self.settings.prefix = deployment.prefix();
        let servers: Vec<_> = deployment.nodes().iter().map(|node| node.server()).collect();
        self.settings.servers = servers.join(",");

        // Each node can have its own response timeout. The services need a single value, and use the longest.
        let timeouts = deployment.nodes().iter().map(|node| node.options.response_timeout);
        let response_timeout = timeouts.max().unwrap_or_default();

        let runtime = executor.handle().clone();
        let mut optimistic = None;
        let engine: Arc<dyn Engine> = match deployment {
            Deployment::One(config) => {
                let engine = RedisEngine::new(*config, clock, runtime);
                optimistic = Some(Arc::new(engine.new_update_pool()));
                engine
            }
            Deployment::Cluster(seeds) => ClusterEngine::new(&seeds, &clock, &runtime),
            Deployment::Quorum(config) => QuorumEngine::new(config, clock, runtime),
        };

        Ok(Keeper {
            optimistic,
            ..self.assemble(engine, executor, response_timeout)
        })
    }
}
