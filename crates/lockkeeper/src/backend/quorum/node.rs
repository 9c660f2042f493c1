//! One node of a quorum, and the check whether it has restarted.
//!
//! A *run* is the life of one server process, from its start to its exit.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::QuorumCall;
use crate::backend::redis::master::run::ServerRun;
use crate::backend::redis::{RedisConfig, RedisEngine};
use crate::base::clock::{Clock, Moment};
use crate::engine::{Cause, Engine, StepError, StepOrigin, Subscription};

/// What a quorum needs from the engine of one node, besides its steps.
///
/// This is a trait so that the simulation can replace the Redis engine.
pub(crate) trait NodeEngine: Engine {
    /// Connects, if there is no connection.
    fn reach(&self) -> BoxFuture<'_, Result<(), StepError>>;

    /// Connects if necessary and returns the server's current run, or `None` if restarts are not tracked.
    fn run(&self, origin: StepOrigin, until: Instant) -> BoxFuture<'_, Result<Option<ServerRun>, StepError>>;

    /// Returns the run that the latest connection has found. `None` without one, or if restarts are not tracked.
    fn known_run(&self) -> Result<Option<ServerRun>, StepError>;

    /// Subscribes to a channel by its name.
    fn listen(&self, channel: &str) -> Subscription;
}

impl NodeEngine for RedisEngine {
    fn reach(&self) -> BoxFuture<'_, Result<(), StepError>> {
        Self::reach(self)
    }

    fn run(&self, origin: StepOrigin, until: Instant) -> BoxFuture<'_, Result<Option<ServerRun>, StepError>> {
        Box::pin(Self::run(self, origin, until))
    }

    fn known_run(&self) -> Result<Option<ServerRun>, StepError> {
        Self::known_run(self)
    }

    fn listen(&self, channel: &str) -> Subscription {
        Self::listen(self, channel)
    }
}

#[derive(Clone)]
pub(crate) struct QuorumNode {
    pub(crate) engine: Arc<dyn NodeEngine>,
    /// Host and port, for messages.
    pub(crate) name: String,
}

impl QuorumNode {
    pub(super) fn new(config: RedisConfig, clock: &Arc<dyn Clock>, keeper: &Handle) -> Self {
        Self {
            name: config.server(),
            engine: RedisEngine::new(config, Arc::clone(clock), keeper.clone()),
        }
    }

    /// The `run_id` that Redis reports for its server process, if it is known.
    pub(super) fn run_id(&self) -> Option<Arc<str>> {
        Some(self.engine.known_run().ok()??.reported.id)
    }

    /// Connects if necessary, and checks that the node is not in quarantine.
    ///
    /// Returns the number of its current run, which changes with each restart. The number is `None` if the URL says
    /// `durable=true`. Such a node keeps its locks across a restart, so its restarts are not tracked.
    ///
    /// # Errors
    /// [`Cause::Quarantined`] if the node has restarted recently and may have lost locks, or the error of a failed
    /// connection.
    pub(super) async fn check_uptime(&self, call: &QuorumCall) -> Result<Option<u64>, StepError> {
        let Some(run) = self.engine.run(call.origin, call.until).await? else {
            return Ok(None);
        };
        let uptime = run.up_for(Moment::of(&*call.quorum.clock));
        match call.quorum.quarantine().saturating_sub(uptime) {
            left if left.is_zero() => Ok(Some(run.number)),
            left => Err(StepError::none(Cause::Quarantined { left })),
        }
    }

    /// Whether the node has not restarted since [`check_uptime`](Self::check_uptime) returned `number`.
    pub(super) fn is_in_run(&self, number: Option<u64>) -> bool {
        let known = self.engine.known_run();
        known.is_ok_and(|run| run.map(|run| run.number) == number)
    }
}
