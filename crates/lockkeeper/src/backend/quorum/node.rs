//! One node of a quorum, and whether it has restarted.

use std::sync::Arc;

use tokio::runtime::Handle;

use super::QuorumCall;
use crate::backend::redis::{RedisConfig, RedisEngine};
use crate::base::clock::{Clock, Moment};
use crate::engine::{Cause, StepError};

/// The run number of a durable node, whose restarts are not tracked.
const UNTRACKED_RUN: u64 = 0;

#[derive(Clone)]
pub(super) struct QuorumNode {
    pub(super) engine: Arc<RedisEngine>,
    /// Host and port, for messages.
    pub(super) name: String,
}

impl QuorumNode {
    pub(super) fn new(config: RedisConfig, clock: &Arc<dyn Clock>, keeper: &Handle) -> Self {
        Self {
            name: config.server(),
            engine: RedisEngine::new(config, Arc::clone(clock), keeper.clone()),
        }
    }

    /// The `run_id` of the server process, if it is known.
    pub(super) fn run_id(&self) -> Option<Arc<str>> {
        Some(Arc::clone(self.engine.known_run()?.ok()?.id()))
    }

    /// Connects if necessary and checks that the node may grant. Returns a number that changes with each restart.
    ///
    /// # Errors
    /// [`Cause::Quarantined`] if the node restarted recently and may have lost locks; errors of connecting.
    pub(super) async fn check_uptime(&self, call: &QuorumCall) -> Result<u64, StepError> {
        let Some(run) = self.engine.run(call.lane, call.until).await? else {
            return Ok(UNTRACKED_RUN);
        };
        let uptime = run.up_for(Moment::of(&*call.quorum.clock));
        match call.quorum.quarantine().saturating_sub(uptime) {
            left if left.is_zero() => Ok(run.number()),
            left => Err(StepError::none(Cause::Quarantined { left })),
        }
    }

    /// Whether the node has not restarted since [`check_uptime`](Self::check_uptime) returned `number`.
    pub(super) fn is_in_run(&self, number: u64) -> bool {
        match self.engine.known_run() {
            Some(run) => run.is_ok_and(|run| run.number() == number),
            None => number == UNTRACKED_RUN,
        }
    }
}
