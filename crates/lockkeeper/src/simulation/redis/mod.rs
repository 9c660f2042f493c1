//! An in-memory model of Redis on the simulated network: either one server, or the nodes of a quorum.
//!
//! A [`server`] runs each step with the Rust models of the embedded engine. The differential test compares those models
//! with the Lua scripts. In a keeper, the model's [`engine`] replaces the real Redis engine, and [`subscriptions`]
//! replaces the signal connection.
//!
//! The model's engine differs from the real one in five ways:
//!
//! - It never sends a step again on a second connection (hedging).
//! - It has no replicas that confirm its writes.
//! - Its requests can overtake each other.
//! - It knows the server's time exactly.
//! - It does not remember which names are contended.

mod controls;
mod engine;
mod server;
mod steps;
mod subscriptions;

use std::sync::Arc;
use std::time::Duration;

use self::engine::ModelEngine;
pub use self::server::ModelServer;
use super::network::{Link, Network};
use crate::backend::quorum::{QuorumEngine, QuorumNode};
use crate::base::lock;
use crate::error::Error;
use crate::keeper::{Keeper, KeeperBuilder};

/// One Redis server or a quorum, from which keepers are created.
#[derive(Clone, Debug)]
pub struct RedisModel {
    servers: Vec<ModelServer>,
    is_quorum: bool,
}

/// The settings that a real keeper takes from its URL.
#[derive(Clone, Copy, Debug)]
pub struct ModelOptions {
    /// The name by which the keeper knows its servers.
    pub address: &'static str,
    /// How long one request may take.
    pub response_timeout: Duration,
    /// How long a restarted node of a quorum does not vote. `None` declares the nodes durable.
    pub quarantine: Option<Duration>,
    /// Whether the keeper learns of [failovers](ModelServer::announce_failover), as it does behind sentinels.
    pub has_sentinels: bool,
    /// The shard of each name, as on a cluster. The model keeps all shards on one server.
    pub shard_of: fn(&str) -> u64,
}

impl Default for ModelOptions {
    fn default() -> Self {
        Self {
            address: "the model",
            response_timeout: Duration::from_secs(2),
            quarantine: None,
            has_sentinels: false,
            shard_of: |_| 0,
        }
    }
}

/// A bug that a test plants in the model on purpose, to prove that the simulation finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RedisDefect {
    /// The server runs requests after their use-by time.
    RunsLateRequests,
    /// Deadlines count from the reply instead of the request. A quorum measures the time itself, and is not affected.
    CountsFromTheAnswer,
    /// Busy replies omit the holder's remaining time.
    OmitsTimeLeft,
    /// The server forgets the tokens that it has issued, and takes each new token from its clock alone.
    ForgetsTokens,
    /// A renewal cuts the TTL of a lock to the longest lease that its holder had requested before it.
    RenewalsCutTtls,
}

impl RedisModel {
    /// One empty server, which is node 0 of the network.
    pub fn new(network: &Network) -> Self {
        Self {
            servers: vec![ModelServer::new(network, 0)],
            is_quorum: false,
        }
    }

    /// A quorum of empty servers, which are the first nodes of the network. They have been up for a day.
    pub fn quorum(network: &Network, nodes: usize) -> Self {
        Self {
            servers: (0..nodes).map(|node| ModelServer::new(network, node)).collect(),
            is_quorum: true,
        }
    }

    /// The servers, by their number.
    pub fn servers(&self) -> &[ModelServer] {
        &self.servers
    }

    /// Plants a defect in all servers and keepers.
    pub fn plant(&self, defect: RedisDefect) {
        for server in &self.servers {
            lock(&server.0.defects).push(defect);
        }
    }

    /// Creates a keeper in the process of `link`. It has sent nothing yet.
    pub fn keeper(&self, link: &Link, builder: KeeperBuilder) -> Keeper {
        self.keeper_with(link, builder, ModelOptions::default())
    }

    /// Creates a keeper that has connected and written its process record, as [`KeeperBuilder::connect`] does.
    ///
    /// # Errors
    /// If no majority of a quorum replies.
    pub async fn connect(&self, link: &Link, builder: KeeperBuilder, options: ModelOptions) -> Result<Keeper, Error> {
        self.keeper_with(link, builder, options).connected().await
    }

    /// Like [`keeper`](Self::keeper), with other options.
    pub fn keeper_with(&self, link: &Link, builder: KeeperBuilder, options: ModelOptions) -> Keeper {
        link.keeper(
            builder,
            options.address,
            options.response_timeout,
            |clock, process, runtime| {
                let engine = |server: &ModelServer| {
                    let signals = subscriptions::table(link, server, options, &runtime);
                    Arc::new(ModelEngine::new(link, server, &clock, process, options, signals))
                };
                if !self.is_quorum {
                    return engine(&self.servers[0]);
                }

                let nodes = self
                    .servers
                    .iter()
                    .map(|server| QuorumNode {
                        engine: engine(server),
                        name: format!("node {}", server.node()),
                    })
                    .collect();
                QuorumEngine::of_nodes(nodes, options.quarantine, clock, runtime)
            },
        )
    }
}
