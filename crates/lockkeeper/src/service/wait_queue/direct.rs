//! The direct attempt: an acquire that the caller sends from its own future.
//!
//! This is the path of an uncontended call. It avoids the dispatcher, and so a switch to the keeper's thread. The
//! queue's state allows it for a caller that has no other local caller ahead of it, and for a try that needs the
//! server's reply.

use std::sync::Arc;
use std::time::Duration;

use super::{GuardInner, WaitQueue};
use crate::base::clock::Moment;
use crate::base::timeouts::RetryDeadline;
use crate::engine::ConnectionKind;
use crate::error::Error;
use crate::service::OnDrop;
use crate::service::attempt::{Attempt, AttemptOutcome, Request, WaitTimeout};
use crate::service::traffic::{RequestClass, ServerTraffic};

impl WaitQueue {
    /// Makes a direct attempt. If the attempt is not granted, a caller that is willing to wait becomes the head of the
    /// queue.
    ///
    /// `first` says that later callers of a mutex wait for the outcome of this attempt.
    ///
    /// Returns `None` if the caller must start over: the grant had expired on arrival, or [`wait`](Self::wait) returned
    /// `None`.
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
        // For most objects, the first request already says that the caller will wait, so that the server can record it.
        // An ordinary mutex on Redis is the exception, because a remote hand-off needs a subscription. There the
        // dispatcher asks for the queue entry later, once it has subscribed.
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
        // The caller may drop this future at any await. These two closures then clean up.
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

    /// Sends the attempt, after waiting for anything in this process that must come first.
    async fn send_directly(
        self: &Arc<Self>,
        attempt: &Arc<Attempt>,
        first: bool,
        mut retry_deadline: RetryDeadline,
    ) -> AttemptOutcome {
        let (core, name) = (&self.core, &self.target.name);
        let server = core.server_of(name);
        // The first caller of an idle mutex usually has nothing to wait for, and skips this.
        if !first || server.is_backlogged() || core.releases.includes(name) {
            let admitted =
                core.wait_while_answered(name, "reply to a release", &mut retry_deadline, self.admitted(&server));
            if let Err(failures) = Box::pin(admitted).await {
                return AttemptOutcome::Failed(failures);
            }
        }
        match server.direct_slot() {
            Some(_slot) => attempt.run(core, ConnectionKind::Foreground, retry_deadline).await,
            None => Box::pin(self.run_as_overflow(attempt, retry_deadline)).await,
        }
    }

    /// Waits until a direct attempt may be sent: after a backlog of revocations, earlier releases, and any yield.
    async fn admitted(self: &Arc<Self>, server: &ServerTraffic) {
        server.has_room().await;
        // An earlier release of this process may be on another connection. An attempt that overtook it would find the
        // lock busy.
        self.core.releases_settled(&self.target).await;
        // A caller that locks again and again must not starve other processes.
        while self.target.spec.has_one_hold()
            && let Some(until) = self.update(|state| state.yields_until(self.core.clock_now()))
        {
            self.core.sleep_until(until).await;
        }
    }

    /// Runs the attempt on the keeper's thread, because too many direct requests are in flight (`service/traffic.rs`).
    async fn run_as_overflow(
        self: &Arc<Self>,
        attempt: &Arc<Attempt>,
        retry_deadline: RetryDeadline,
    ) -> AttemptOutcome {
        let (core, queued) = (Arc::clone(&self.core), Arc::clone(attempt));
        let work = async move { queued.run_in_turn(&core, RequestClass::Call, retry_deadline).await };
        let (queue, attempt) = (Arc::clone(self), Arc::clone(attempt));
        // This runs if the grant arrives just after the caller was cancelled. The caller's own revocation may have come
        // too early to find anything to undo.
        let revoke = move |outcome| {
            if let AttemptOutcome::Granted(_) = outcome {
                queue.revoke(&attempt);
            }
        };
        let outcome = self.core.overflow(work, revoke).await;
        outcome.unwrap_or_else(AttemptOutcome::Failed)
    }
}
