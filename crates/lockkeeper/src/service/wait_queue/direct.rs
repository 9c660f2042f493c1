//! The direct attempt: the first request of a caller that need not wait for other callers of its process.

use std::sync::Arc;
use std::time::Duration;

use super::{GuardInner, WaitQueue};
use crate::base::clock::Moment;
use crate::base::timeouts::RetryDeadline;
use crate::engine::ConnectionKind;
use crate::error::Error;
use crate::service::OnDrop;
use crate::service::attempt::{Attempt, AttemptOutcome, WaitTimeout, Request};
use crate::service::traffic::{RequestClass, ServerTraffic};

impl WaitQueue {
    /// Makes a direct attempt. If it is not granted, a caller that is willing to wait does so at the head of the queue.
    ///
    /// Returns `None` if the grant had expired on arrival, or if [`wait`](Self::wait) does.
    pub(super) async fn attempt_directly(
        self: &Arc<Self>,
        request: &Request,
        first: bool,
        started: Moment,
        retry_deadline: RetryDeadline,
    ) -> Result<Option<Arc<GuardInner>>, Error> {
        let (core, settings) = (&self.core, &self.core.settings);
        let waits = request.wait_timeout != WaitTimeout::Try;
        let mut attempt = Attempt::new(core, &self.target, request, 1);
        // For a mutex, the dispatcher requests the queue entry later, once it has subscribed.
        if waits && (self.target.keeps_entries() || !self.target.hands_off_locally()) {
            attempt.request_entry(settings, started);
        }
        if waits
            && self.target.queues_each_caller()
            && request.polling.is_none()
            && self.target.support.hands_off_remotely
            && self.shared().poll_order.allows_handoff()
        {
            attempt.accept_fair_handoff(settings);
        }
        let attempt = Arc::new(attempt);
        let end_direct = OnDrop::new(|| self.update(|state| state.end_direct(first)));
        let revoke = OnDrop::new(|| self.revoke_in_order(&attempt));
        let outcome = self.send_directly(&attempt, first, retry_deadline).await;
        let reply = match outcome {
            AttemptOutcome::Granted(grant) => return Ok(self.guard_of(grant).inspect(|_| revoke.disarm())),
            AttemptOutcome::Busy(busy) => Ok(busy),
            AttemptOutcome::Failed(failures) => Err(failures),
        };
        revoke.disarm();
        let now = core.now();
        let queued = match reply {
            Ok(busy) if !waits => {
                let time_left = busy.time_left.map(Duration::from_millis);
                Err(Error::busy(&self.target.name, time_left).with_unset(busy.is_unset))
            }
            Err(failures) if !waits || !failures.error.is_transient() => {
                Err(self.attempt_error(failures, started, retry_deadline.deadline))
            }
            reply => self.update(|state| {
                core.check_open()?;
                let waiter = state.enqueue_first(request, started)?;
                state.keep_entry(&attempt);
                match reply {
                    Ok(busy) => state.found_busy(&waiter, busy, None, settings, now),
                    Err(failures) => state.failed(&waiter, failures, settings, now),
                }
                Ok(waiter)
            }),
        };
        if queued.is_err() && attempt.needs_revocation() {
            self.revoke(&attempt);
        }
        drop(end_direct);
        self.wait(&queued?, started, retry_deadline.deadline).await
    }

    /// Sends the attempt once nothing of this process is in its way.
    async fn send_directly(
        self: &Arc<Self>,
        attempt: &Arc<Attempt>,
        first: bool,
        mut retry_deadline: RetryDeadline,
    ) -> AttemptOutcome {
        let (core, name) = (&self.core, &self.target.name);
        let server = core.server_of(name);
        if !first || server.is_backlogged() || core.releases.includes(name) {
            let admitted = core.wait_while_answered(name, "reply to a release", &mut retry_deadline, self.admitted(&server));
            if let Err(failures) = Box::pin(admitted).await {
                return AttemptOutcome::Failed(failures);
            }
        }
        match server.direct_slot() {
            Some(_slot) => attempt.run(core, ConnectionKind::Foreground, retry_deadline).await,
            None => Box::pin(self.run_as_overflow(attempt, retry_deadline)).await,
        }
    }

    /// Waits until a direct attempt may be sent.
    async fn admitted(self: &Arc<Self>, server: &ServerTraffic) {
        server.has_room().await;
        // Earlier releases of this process may be on another connection. Do not overtake them.
        self.core.releases_settled(&self.target).await;
        // A caller that locks again and again must not starve other processes.
        while self.target.spec.has_one_hold()
            && let Some(until) = self.update(|state| state.yields_until(self.core.clock_now()))
        {
            self.core.sleep_until(until).await;
        }
    }

    /// Lets an attempt of a burst queue on the keeper's thread.
    async fn run_as_overflow(self: &Arc<Self>, attempt: &Arc<Attempt>, retry_deadline: RetryDeadline) -> AttemptOutcome {
        let (core, queued) = (Arc::clone(&self.core), Arc::clone(attempt));
        let work = async move { queued.run_in_turn(&core, RequestClass::Call, retry_deadline).await };
        let (queue, attempt) = (Arc::clone(self), Arc::clone(attempt));
        // The caller has just left, and its own revocation may have found nothing to undo.
        let revoke = move |outcome| {
            if let AttemptOutcome::Granted(_) = outcome {
                queue.revoke(&attempt);
            }
        };
        let outcome = self.core.overflow(work, revoke).await;
        outcome.unwrap_or_else(AttemptOutcome::Failed)
    }
}
