//! Releases owner ids in the background, and makes sure that nothing of them stays on the server.
//!
//! A request that was sent cannot be recalled, so an unanswered acquire may run after the release that should undo it.
//! A *revocation* therefore sends the release again and again until a reply is *final*, which means that no earlier
//! request can still run. A revoked owner id is never used again.
//!
//! Every background release is a [`Revocation`], including that of a dropped guard. Usually no request is unanswered,
//! and the first reply is final. The methods of [`WaitQueue`] below start one for each situation. They differ mainly in
//! whether the revocation is *in order*.
//!
//! An acquire that overtook a release of its own keeper would find the lock busy. So a direct attempt waits for the
//! first request of a revocation. If the revocation is in order, the dispatcher of a mutex also waits, for the first
//! reply.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::oneshot;

use super::WaitQueue;
use crate::base::clock::Moment;
use crate::base::timeouts::Backoff;
use crate::engine::{Answer, Cause, ConnectionKind, InFlightRequests, Release, Released, StepError};
use crate::error::{Effect, Refusal};
use crate::service::attempt::Attempt;
use crate::service::flush::Unflushed;
use crate::service::hold::Hold;
use crate::service::meters::Counted;
use crate::service::traffic::RequestClass;

impl WaitQueue {
    /// Takes over the release of an `unlock` call, and returns a receiver for the first reply.
    ///
    /// `failed` is the error of the caller's own request, or `None` if the caller has sent none.
    pub(super) fn release_for_caller(
        self: &Arc<Self>,
        hold: &Hold,
        failed: Option<&StepError>,
    ) -> oneshot::Receiver<Option<Released>> {
        let (caller, first_reply) = oneshot::channel();
        let mut revocation = Revocation::of_hold(self, hold).in_order();
        if let Some(error) = failed {
            revocation = revocation.after_fault();
            revocation.may_have_released = error.effect == Effect::Possible;
            self.core.meters.count(Counted::Revocation);
        }
        revocation.caller = Some(caller);
        revocation.start();
        first_reply
    }

    /// Releases a hold that has ended locally, without waiting for the reply.
    pub(super) fn release_in_background(self: &Arc<Self>, hold: &Hold) {
        Revocation::of_hold(self, hold).in_order().start();
    }

    /// Takes over an unlock that was cancelled after it had sent its release.
    pub(super) fn release_after_cancel(self: &Arc<Self>, hold: &Hold) {
        Revocation::of_hold(self, hold).in_order().after_fault().start();
    }

    /// Revokes the owner id of a hold whose release was answered, but is not final.
    pub(super) fn revoke_released(self: &Arc<Self>, hold: &Hold, answer: &Answer<Released>) {
        let mut revocation = Revocation::of_hold(self, hold).after_fault();
        // If a majority of a quorum has released the lock, later acquires can succeed, and need not wait for this
        // revocation. Otherwise each attempt after an unlock would wait for the slowest node.
        revocation.only_retries = answer.outvotes_leftovers;
        revocation.start();
    }

    /// Revokes the owner id of a hold that is already lost, or that an upgrade or downgrade has replaced.
    pub(super) fn revoke_hold(self: &Arc<Self>, hold: &Hold) {
        Revocation::of_hold(self, hold).after_fault().start();
    }

    /// Revokes the owner id of an attempt that was not granted.
    pub(super) fn revoke(self: &Arc<Self>, attempt: &Attempt) {
        Revocation::of_attempt(self, attempt).start();
    }

    /// Revokes the owner id of an attempt that may have been granted. The revocation is in order.
    pub(super) fn revoke_in_order(self: &Arc<Self>, attempt: &Attempt) {
        self.begin_release();
        Revocation::of_attempt(self, attempt).in_order().start();
    }
}

/// The background task that removes everything an owner id has, or may still get, on the server.
#[must_use = "a revocation does nothing until it is started"]
pub(super) struct Revocation {
    queue: Arc<WaitQueue>,
    release: Release,
    /// Tracks the requests that were sent for the owner id, including those that are still unanswered.
    requests: Arc<InFlightRequests>,
    /// The hold's lease, which caps the timeout of each request.
    lease: Duration,
    /// When the key has certainly expired, even if no release arrives. The revocation gives up then.
    expires: Moment,
    /// Whether an unanswered release may have ended the hold.
    may_have_released: bool,
    /// Whether the object is already available, and the revocation only cleans up slow nodes of a quorum.
    ///
    /// No attempt and no other release then has to wait for this one.
    only_retries: bool,
    /// Whether the queue is waiting for the first reply.
    queue_waits: bool,
    /// The `unlock` call that is waiting for the first reply.
    caller: Option<oneshot::Sender<Option<Released>>>,
    /// Delays the exit of the process until the first reply.
    unflushed: Option<Unflushed>,
}

impl Revocation {
    /// `lease_ms` is the longest lease that was ever requested for the owner id, including extensions.
    fn new(queue: &Arc<WaitQueue>, attempt: &Attempt, release: Release, lease_ms: u64) -> Self {
        Self {
            queue: Arc::clone(queue),
            release,
            requests: Arc::clone(&attempt.step.requests),
            lease: Duration::from_millis(attempt.step.lease),
            expires: queue.core.latest_expiry(lease_ms),
            may_have_released: false,
            only_retries: false,
            queue_waits: false,
            caller: None,
            unflushed: None,
        }
    }

    fn of_hold(queue: &Arc<WaitQueue>, hold: &Hold) -> Self {
        Self::new(queue, &hold.grant.attempt, hold.release_step(), hold.longest_lease_ms())
    }

    pub(super) fn of_attempt(queue: &Arc<WaitQueue>, attempt: &Attempt) -> Self {
        queue.core.meters.count(Counted::Revocation);
        let mut release = Release::new(&queue.target, &attempt.step.owner);
        release.queue_entry = attempt.step.queue_entry();
        Self::new(queue, attempt, release, attempt.step.lease)
    }

    /// Makes the revocation report its first reply to the queue, so that the queue's next attempt follows the release.
    ///
    /// The queue must already count this release as in flight.
    pub(super) const fn in_order(mut self) -> Self {
        self.queue_waits = true;
        self
    }

    /// Marks a release that follows a failure or a cancellation.
    ///
    /// The lock may already be gone. Redis' cheap release does not handle that, so this release uses the general
    /// script.
    const fn after_fault(mut self) -> Self {
        self.release.is_uncontended = false;
        self
    }

    /// Starts the background task, unless no request of the owner id can have had an effect.
    pub(super) fn start(mut self) {
        // Forbid further acquires under this owner id. If the caller runs outside tokio, its cancelled acquire may
        // still be on its way to the keeper's thread, and must not be sent after this release.
        self.requests.retire();
        if self.requests.had_no_effect() {
            // No request had an effect, so there is nothing to undo. The server may not even be reachable.
            return self.report(Some(Released::NotThere));
        }
        let core = Arc::clone(&self.queue.core);
        let running = core.revocations.begin();
        if !self.only_retries {
            self.unflushed = core.flush.begin();
        }
        let server = core.server_of(&self.release.target.name);
        // Until its first request has ended, the revocation is registered in two places. Direct attempts on this name
        // wait for it, and it never becomes overdue for them (`Moment::MAX`). It also counts in the server's backlog,
        // which slows down new attempts if revocations pile up.
        let register = || core.releases.begin(&self.release.target, Moment::MAX);
        let first = (!self.only_retries).then(|| (register(), server.add_to_backlog()));
        let task = FutureExt::boxed(async move {
            let core = Arc::clone(&self.queue.core);
            let mut backoff = Backoff::new();
            // When to send the next release. `None` once no further one is needed.
            let mut next = Some(core.clock_now());
            // Direct attempts wait only for the first request, whether or not it is answered.
            if let Some(_pending) = first {
                let _slot = server.slot(RequestClass::Release).await;
                next = self.send(&mut backoff).boxed().await;
            }
            while let Some(again) = next.filter(|again| *again < self.expires) {
                core.sleep_until(again).await;
                let server = core.server_of(&self.release.target.name);
                let slot = if self.only_retries {
                    // If a node of a quorum is silent, there are many of these retries, and each is slow. Each request
                    // needs a slot, which limits the requests in flight. These use only spare slots of another class,
                    // so that they delay no real release.
                    server.free_slot(RequestClass::Call)
                } else {
                    Some(server.slot(RequestClass::Release).await)
                };
                next = match slot {
                    Some(_slot) => self.send(&mut backoff).boxed().await,
                    None => Some(core.clock_now().plus(backoff.next())),
                };
            }
            // If no reply has come, tell those who still wait that the revocation has given up.
            self.report(None);
            drop(running);
        });
        core.executor.spawn_short(task);
    }

    /// Sends the release once. Returns when to send it again, or `None` if the reply is final or a retry would not
    /// help.
    async fn send(&mut self, backoff: &mut Backoff) -> Option<Moment> {
        let core = &self.queue.core;
        let sent = self.queue.core.clock_now();
        // `pace` lengthens the timeout if the previous request was slow.
        let timeout = self.requests.pace.timeout(core.settings.response_timeout, self.lease);
        // From the unanswered requests, the engine works out whether this release is final.
        self.release.unanswered = self.requests.if_open();
        let name = &self.release.target.name;
        let step = self.release.clone().into();
        let result = core
            .send::<Release>(ConnectionKind::Background, name, step, timeout)
            .await;
        // Any retry uses the general script, as in `after_fault`.
        self.release.is_uncontended = false;
        self.requests.pace.note(core.clock_now().since(sent));
        let pause = match result {
            Ok(answer) => {
                self.report(Some(match answer.reply {
                    Released::NotThere if self.may_have_released => Released::Unclear,
                    released => released,
                }));
                self.only_retries = answer.outvotes_leftovers;
                // `open_for` is how much longer an earlier request may still run. It is `None` if the reply is final,
                // and `?` then ends the revocation. Such a request usually arrives soon, so release again after a short
                // backoff, and at the latest just after its use-by.
                answer
                    .open_for?
                    .saturating_add(Duration::from_millis(1))
                    .min(backoff.next())
            }
            Err(error) => {
                self.may_have_released |= error.effect == Effect::Possible;
                let (name, owner) = (&self.release.target.name, &self.release.owner);
                tracing::debug!(%name, %owner, ?error, "retrying a release");
                // A server that is out of memory may refuse a release, and then recover within the lease.
                if !error.is_transient() && !matches!(error.cause, Cause::Refused(Refusal::OutOfMemory, _)) {
                    tracing::warn!(%name, %owner, ?error, "release refused; the hold ends when its lease expires");
                    return None;
                }
                backoff.next()
            }
        };
        Some(self.queue.core.clock_now().plus(pause))
    }

    /// Passes a reply to the queue and the caller, if they are still waiting for one.
    fn report(&mut self, reply: Option<Released>) {
        self.unflushed = None;
        if std::mem::take(&mut self.queue_waits) {
            self.queue.released(reply);
        }
        if let Some(caller) = self.caller.take() {
            // The caller may have been cancelled.
            let _ = caller.send(reply);
        }
    }
}
