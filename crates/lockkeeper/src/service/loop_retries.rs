//! What the endless loops of leaders and jobs do with an error: return it, or log it and retry after a pause.

use std::mem::discriminant;
use std::time::Duration;

use super::wait_queue::WaitQueue;
use crate::base::clock::Moment;
use crate::base::timeouts::Backoff;
use crate::error::{Error, Refusal};

/// The longest pause after an error or a lost hold. It lets the other replicas go first.
pub(crate) const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The errors that one loop has met.
pub(crate) struct Retries<'a> {
    queue: &'a WaitQueue,
    /// Whether the store has ever served this loop, which shows that the set-up is right.
    was_served: bool,
    attempt_began: Moment,
    /// One error of each cause, since the store last served the loop.
    logged: Vec<Error>,
}

impl<'a> Retries<'a> {
    pub(crate) fn new(queue: &'a WaitQueue) -> Self {
        Self {
            queue,
            was_served: false,
            attempt_began: queue.core.clock_now(),
            logged: Vec::new(),
        }
    }

    /// Notes that a call has succeeded.
    pub(crate) fn served(&mut self) {
        self.was_served = true;
        self.logged.clear();
    }

    /// Whether a call has failed since the last success.
    pub(crate) const fn is_failing(&self) -> bool {
        !self.logged.is_empty()
    }

    /// Logs an error and pauses, unless it must end the loop: the keeper is closed, or the set-up is wrong.
    pub(crate) async fn retry_after(&mut self, error: Error) -> Result<(), Error> {
        self.queue.core.drain.check_not_begun()?;

        if self.blames_set_up(&error) {
            return Err(error);
        }

        self.log(&error);
        self.pause().await;
        Ok(())
    }

    /// Whether the latest attempt's error shows a wrong set-up. None does once the store has served the loop.
    pub(crate) fn blames_set_up(&mut self, error: &Error) -> bool {
        self.was_served |= self.queue.was_busy(self.attempt_began);
        !self.was_served && is_mistake(error)
    }

    /// Logs an error, unless one of the same cause is already logged.
    pub(crate) fn log(&mut self, error: &Error) {
        // The call of a standby never succeeds, so a busy reply is its only sign that an earlier outage had ended.
        if self.queue.was_busy(self.attempt_began) {
            self.logged.retain(|logged| !logged.is_unreachable());
        }

        if !self.logged.iter().any(|logged| has_same_cause(logged, error)) {
            tracing::warn!(name = %self.queue.target.name, %error, "cannot campaign or run a job; retrying");
            self.logged.push(error.clone());
        }
    }

    /// Sleeps for a short random time.
    pub(crate) async fn pause(&mut self) {
        self.pause_for(Backoff::between(MAX_PAUSE, MAX_PAUSE).next()).await;
    }

    /// Delays the next campaign after an unconfirmed one until the replicas are back, or `close` is called.
    ///
    /// Its grant could not count, but the other candidates would take it for a leader, and so for a recovery.
    pub(crate) async fn wait_for_replicas(&mut self, error: &Error) {
        let queue = self.queue;
        let core = &queue.core;
        let check = || {
            core.engine
                .check_replicas(&queue.target.name, core.settings.response_timeout)
        };

        while matches!(error, Error::Unconfirmed { .. })
            && core.drain.check_not_begun().is_ok()
            && check().await.is_err()
        {
            self.pause().await;
        }
    }

    /// Sleeps for `pause`, or until `close` is called.
    pub(crate) async fn pause_for(&mut self, pause: Duration) {
        let core = &self.queue.core;
        core.timeout_at(core.clock_now().plus(pause), core.drain.begins()).await;
        self.attempt_began = core.clock_now();
    }
}

/// Whether the error points to the program or its configuration, and not to the state of the server.
const fn is_mistake(error: &Error) -> bool {
    match error {
        Error::Refused { refusal, .. } => {
            !refusal.is_transient() && !matches!(refusal, Refusal::OutOfMemory | Refusal::SessionFull)
        }
        Error::Invalid { .. } | Error::Unsupported { .. } | Error::WrongKind { .. } | Error::Tls { .. } => true,
        _ => false,
    }
}

/// Compares errors without their texts, which contain times and addresses.
fn has_same_cause(one: &Error, other: &Error) -> bool {
    match (one, other) {
        (Error::Refused { refusal, .. }, Error::Refused { refusal: other, .. }) => refusal == other,
        _ => discriminant(one) == discriminant(other),
    }
}
