//! What a keeper tells its user about the servers' setup, each once.

use std::mem::{Discriminant, discriminant};
use std::sync::Mutex;

use super::config::RedisConfig;
use crate::base::random::HashSet;
use crate::base::{SETUP_TARGET, lock};
use crate::engine::StepError;

pub(crate) enum Warning {
    /// Writes are not confirmed, because of this error.
    CannotConfirm(StepError),
    /// The voters refuse this command.
    CannotExcuse(&'static str),
    SlowReplica,
    /// The server has this policy for a full memory. Locks have a TTL, so every policy that evicts affects them.
    Evicts(String),
    LedToReplica,
    /// The server has replied with this error.
    SubscriptionRefused(String),
}

/// The kinds of warning that a keeper has logged. The masters of a cluster share them.
#[derive(Default)]
pub(super) struct Warnings(Mutex<HashSet<Discriminant<Warning>>>);

impl Warnings {
    pub(super) fn log(&self, config: &RedisConfig, warning: Warning) {
        if !lock(&self.0).insert(discriminant(&warning)) {
            return;
        }

        let server = config.server();
        match warning {
            Warning::CannotConfirm(error) => tracing::warn!(
                target: SETUP_TARGET, %server, reason = %error.into_nameless_error("waiting for replicas"),
                "cannot wait for replicas, so a failover can give a lock two holders; run `lockkeeper doctor`, or set replicas=0"
            ),
            Warning::CannotExcuse(command) => tracing::warn!(
                target: SETUP_TARGET, %server, %command,
                "a command is refused, so all locks stop while a replica is missing; run `lockkeeper doctor` for the remedy"
            ),
            Warning::SlowReplica => tracing::warn!(
                target: SETUP_TARGET, %server,
                "a replica confirms slowly, and delays every lock; run `lockkeeper doctor` to find it"
            ),
            Warning::Evicts(policy) => tracing::warn!(
                target: SETUP_TARGET, %server, %policy,
                "a full server would evict held locks; set maxmemory-policy noeviction"
            ),
            Warning::LedToReplica => tracing::warn!(
                %server, "the address has led to a replica; use the master's address, or redis+sentinel://"
            ),
            Warning::SubscriptionRefused(error) => tracing::warn!(
                target: SETUP_TARGET, %server, %error,
                "the server refused a subscription; waiters poll instead"
            ),
        }
    }
}
