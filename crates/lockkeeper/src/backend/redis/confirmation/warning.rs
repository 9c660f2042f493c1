//! What a keeper tells its user about the confirmation, each once.

use std::sync::{Mutex, Once};
use std::time::Duration;

use super::verdict::Question;
use crate::base::SETUP_TARGET;
use crate::base::clock::Moment;
use crate::base::lock;
use crate::engine::StepError;

/// So many late confirmations within [`SLOW_WINDOW`] show a slow replica, and not just a short stall.
const LATE_UNTIL_SLOW: u32 = 5;

const SLOW_WINDOW: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(crate) enum Warning {
    /// Writes are not confirmed, because of this error.
    CannotConfirm(StepError),
    CannotExcuse(Question),
    SlowReplica,
}

/// The warnings that a keeper has logged. The masters of a cluster share them.
pub(crate) struct Warnings {
    cannot_confirm: Once,
    cannot_excuse: Once,
    slow_replica: Once,
}

impl Warnings {
    pub(crate) const fn new() -> Self {
        Self {
            cannot_confirm: Once::new(),
            cannot_excuse: Once::new(),
            slow_replica: Once::new(),
        }
    }

    pub(crate) fn log(&self, server: &str, warning: Warning) {
        match warning {
            Warning::CannotConfirm(error) => self.cannot_confirm.call_once(|| {
                tracing::warn!(
                    target: SETUP_TARGET,
                    %server, reason = %error.into_nameless_error("waiting for replicas"),
                    "cannot wait for replicas, so a failover can give a lock two holders; run `lockkeeper doctor`, or set replicas=0"
                );
            }),
            Warning::CannotExcuse(command) => self.cannot_excuse.call_once(|| {
                tracing::warn!(
                    target: SETUP_TARGET,
                    %server, %command,
                    "a command is refused, so all locks stop while a replica is missing; run `lockkeeper doctor` for the remedy"
                );
            }),
            Warning::SlowReplica => self.slow_replica.call_once(|| {
                tracing::warn!(
                    target: SETUP_TARGET,
                    %server,
                    "a replica confirms slowly, and delays every lock; run `lockkeeper doctor` to find it"
                );
            }),
        }
    }
}

/// When the current window began, and how many confirmations in it have missed their brief `WAIT`.
#[derive(Default)]
pub(super) struct LateConfirmations(Mutex<Option<(Moment, u32)>>);

impl LateConfirmations {
    /// Counts one. Returns whether a replica is slow.
    pub(super) fn note(&self, now: Moment) -> bool {
        let mut window = lock(&self.0);
        window.take_if(|(began, _)| now.since(*began) >= SLOW_WINDOW);

        let (_, late) = window.get_or_insert((now, 0));
        *late += 1;
        *late >= LATE_UNTIL_SLOW
    }
}
