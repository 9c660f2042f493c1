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
    /// `first` says that the caller found the queue of a mutex idle, so that later callers wait for the outcome of this
    /// attempt. `retry_deadline` says when failed requests are no longer retried.
    ///
    /// Returns `None` if the caller must start over: the grant had expired on arrival, or the caller was polled too
    /// late to use the guard that it got in the queue.
    pub(super) async fn attempt_directly(
        self: &Arc<Self>,
        request: &Request,
        first: bool,
        started: Moment,
        retry_deadline: RetryDeadline,
    ) -> Result<Option<Arc<GuardInner>>, Error> {
        let (core, settings) = (&self.core, &self.core.settings);
        let waits = request.wait_timeout != WaitTimeout::Try;
        // A direct attempt reserves no fencing tokens for local hand-offs.
        let tokens = 1;
        let mut attempt = Attempt::new(core, &self.target, request, tokens);
        // For most objects, the first request already says that the caller will wait, so that the server can record it.
        // An ordinary mutex on Redis is the exception, because a remote hand-off needs a subscription. There the
        // dispatcher asks for the queue entry later, once it has subscribed. (`keeps_entries` is true if the server
        // keeps a record for each waiter, as a store with sessions does even for that mutex.)
        if waits && (self.target.keeps_entries() || !self.target.hands_off_locally()) {
            attempt.request_entry(settings, started);
        }
        // A waiter of a fair mutex lets a release grant the lock to it directly. It needs signals for that, so it must
        // not be polling. `allows_handoff` leaves out an occasional caller, so that the lock is sometimes free for
        // other libraries.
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
            // If the grant has already expired, there is no guard, and `revoke` stays armed to release it.
            AttemptOutcome::Granted(grant) => return Ok(self.guard_of(grant).inspect(|_| revoke.disarm())),
            AttemptOutcome::Busy(busy) => Ok(busy),
            AttemptOutcome::Failed(failures) => Err(failures),
        };
        revoke.disarm();
        let now = core.now();
        // A try ends here, and so does any call after an error that is not transient. Other callers enter the queue.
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
                // If the attempt has left an entry in the server's queue, the dispatcher continues with it.
                state.keep_entry(&attempt);
                match reply {
                    // `None`: there was no subscription yet, so there is no count of signals to wait on.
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
        // The first caller of an idle mutex skips the wait, unless too many revocations are pending (the *backlog*), or
        // a release of this name is in flight.
        if !first || server.is_backlogged() || core.releases.includes(name) {
            let admitted =
                core.wait_while_answered(name, "reply to a release", &mut retry_deadline, self.admitted(&server));
            if let Err(failures) = Box::pin(admitted).await {
                return AttemptOutcome::Failed(failures);
            }
        }
        // A slot counts against the limit on requests in flight from callers' futures.
        match server.direct_slot() {
            Some(_slot) => attempt.run(core, ConnectionKind::Foreground, retry_deadline).await,
            None => Box::pin(self.run_as_overflow(attempt, retry_deadline)).await,
        }
    }

    /// Waits until a direct attempt may be sent: after a backlog of revocations, earlier releases, and any pause in
    /// which this process leaves the lock to others.
    async fn admitted(self: &Arc<Self>, server: &ServerTraffic) {
        server.has_room().await;
        // An earlier release of this process may be on another connection. An attempt that overtook it would find the
        // lock busy.
        self.core.releases_settled(&self.target).await;
        // A caller that locks a mutex again and again must not starve other processes. So after a long series of
        // grants, the queue's state imposes a short pause.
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
