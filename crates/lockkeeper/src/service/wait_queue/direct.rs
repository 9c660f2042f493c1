use std::sync::Arc;

use super::WaitQueue;
use super::waiter::Waiter;
use crate::base::clock::Moment;
use crate::engine::Lane;
use crate::error::Error;
use crate::service::attempt::{Attempt, Outcome};
use crate::service::guard::GuardInner;
use crate::service::request::{Budget, Request};

/// How a direct attempt ended.
pub(super) enum Direct {
    Granted(Arc<GuardInner>),
    /// The caller waits, before all others.
    Queued(Arc<Waiter>),
    /// The grant came too late to be worth anything.
    TooLate,
}

impl WaitQueue {
    /// The attempt of a caller that finds nobody before it, made in its own task.
    pub(super) async fn attempt_directly(
        self: &Arc<Self>,
        request: &Request,
        first: bool,
        started: Moment,
        deadline: Option<Moment>,
    ) -> Result<Direct, Error> {
        let (core, settings) = (&self.core, &self.core.settings);
        let waits = request.budget != Budget::Try;
        let attempt = Attempt::new(core, &self.target, request, 1);
        let mut direct = DirectAttempt::new(
            self,
            first,
            match self.target.spec.hands_off_remotely() {
                // A mutex has its entry in the server's queue from a later step.
                false if waits => attempt.waiting_since(started),
                _ => attempt,
            },
        );
        let began = core.clock_now();
        let window = began.plus(request.attempt_window(settings));
        let until = deadline.map_or(window, |deadline| deadline.min(window));
        let outcome = direct.attempt.run(core, Lane::Foreground, until).await;
        let now = core.now();
        let answer = match outcome {
            Outcome::Granted(grant) => {
                let Some(hold) = self.install(grant, now) else {
                    return Ok(Direct::TooLate);
                };
                direct.is_settled = true;
                return Ok(Direct::Granted(self.first_turn(&hold, now)));
            }
            Outcome::Busy(busy) if !waits => {
                direct.discard();
                return Err(self.refused(busy));
            }
            Outcome::Failed(error) if !waits || !error.is_transient() => {
                direct.discard();
                return Err(error.into_error("acquiring", &self.target));
            }
            Outcome::Busy(busy) => Ok(busy),
            Outcome::Failed(error) => Err(error),
        };
        let queued = self.update(|state| {
            core.check_open()?;
            let queued = state.enqueue_first(request, started)?;
            match answer {
                Ok(busy) => state.refused(&queued.0, busy, None, settings, now),
                Err(error) => state.failed(request, error, began, settings, now),
            }
            Ok::<_, Error>(queued)
        });
        match queued {
            Ok((waiter, call)) => {
                direct.keep();
                self.call(call);
                Ok(Direct::Queued(waiter))
            }
            Err(error) => {
                direct.discard();
                Err(error)
            }
        }
    }
}

/// A direct attempt in flight. Dropped before its end, it gives back whatever may come of it.
struct DirectAttempt<'a> {
    queue: &'a Arc<WaitQueue>,
    attempt: Arc<Attempt>,
    first: bool,
    is_settled: bool,
}

impl<'a> DirectAttempt<'a> {
    /// The queue has counted it already.
    fn new(queue: &'a Arc<WaitQueue>, first: bool, attempt: Attempt) -> Self {
        Self {
            queue,
            attempt: Arc::new(attempt),
            first,
            is_settled: false,
        }
    }

    /// Its caller does not go on.
    fn discard(&mut self) {
        self.is_settled = true;
        if self.attempt.is_to_revoke() {
            self.queue.revoke(&self.attempt);
        }
    }

    /// Its caller goes on waiting, with the entry that it may have in the server's queue.
    fn keep(&mut self) {
        self.is_settled = true;
        self.queue.keep(&self.attempt);
    }
}

impl Drop for DirectAttempt<'_> {
    fn drop(&mut self) {
        if !self.is_settled {
            self.queue.revoke_in_order(&self.attempt);
        }
        let call = self.queue.update(|state| state.end_direct(self.first));
        self.queue.call(call);
    }
}
