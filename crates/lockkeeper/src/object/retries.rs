//! What the endless loops of leaders and jobs do with an error: return it, or log it and retry after a pause.

use std::mem::discriminant;
use std::time::Duration;

use crate::base::clock::Moment;
use crate::base::timeouts::Backoff;
use crate::error::{Error, Refusal};
use crate::service::wait_queue::WaitQueue;

/// The longest pause after an error or a lost hold. It lets the other replicas go first.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The errors that one loop has met.
pub(super) struct Retries<'a> {
    queue: &'a WaitQueue,
    /// Whether the store has ever served this loop, which shows that the set-up is right.
    was_served: bool,
    attempt_began: Moment,
    /// One error of each cause, since the store last served the loop.
    logged: Vec<Error>,
}

impl<'a> Retries<'a> {
    pub(super) fn new(queue: &'a WaitQueue) -> Self {
        Self {
            queue,
            was_served: false,
            attempt_began: queue.core.clock_now(),
            logged: Vec::new(),
        }
    }

    /// Notes that a call has succeeded.
    pub(super) fn served(&mut self) {
        self.was_served = true;
        self.logged.clear();
    }

    /// Logs an error and pauses, unless it must end the loop: the keeper is closed, or the set-up is wrong.
    pub(super) async fn retry_after(&mut self, error: Error) -> Result<(), Error> {
        self.queue.core.check_open()?;
        self.was_served |= self.queue.was_busy(self.attempt_began);
        if !self.was_served && is_mistake(&error) {
            return Err(error);
        }
        self.log(&error);
        self.pause().await;
        Ok(())
    }

    /// Logs an error, unless one of the same cause is already logged.
    pub(super) fn log(&mut self, error: &Error) {
        // The call of a standby never succeeds, so a busy reply is its only sign that an earlier outage had ended.
        if self.queue.was_busy(self.attempt_began) {
            self.logged.retain(|logged| !logged.is_unreachable());
        }
        if !self.logged.iter().any(|logged| has_same_cause(logged, error)) {
            tracing::warn!(name = %self.queue.target.name, %error, "cannot campaign or run a job; retrying");
            self.logged.push(error.clone());
        }
    }

    /// Sleeps for a random time, or until the keeper closes.
    pub(super) async fn pause(&mut self) {
        let core = &self.queue.core;
        let pause = Backoff::between(MAX_PAUSE, MAX_PAUSE).next();
        core.timeout_at(core.clock_now().plus(pause), core.closes()).await;
        self.attempt_began = core.clock_now();
    }
}

/// The result of a loop that `error` has ended. Closing the keeper is the ordinary way to end one.
pub(super) fn loop_result<E: From<Error>>(error: Error) -> Result<(), E> {
    match error {
        Error::Closed => Ok(()),
        mistake => Err(mistake.into()),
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
