//! Releases holds and revokes owner ids on the server.
//!
//! A request that was sent cannot be recalled, so an unanswered acquire may run after the release that should undo it.
//! A *revocation* therefore repeats the release until the reply is final, which means that no earlier request can still
//! run. A revoked owner id is never used again.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::oneshot;

use super::WaitQueue;
use crate::base::backoff::Backoff;
use crate::base::clock::Moment;
use crate::engine::{Answer, Cause, InFlightRequests, Lane, Release, Released, StepError};
use crate::error::{Effect, Error, Refusal};
use crate::service::attempt::Attempt;
use crate::service::hold::{Hold, Unlocked};
use crate::service::meters::Counted;
use crate::service::{Core, OnDrop};

impl WaitQueue {
    /// Releases a hold that has ended locally, and waits for the reply.
    ///
    /// If the request fails or the future is dropped, a revocation takes over.
    pub(super) async fn release(self: &Arc<Self>, hold: &Hold) -> Result<Unlocked, Error> {
        let core = &self.core;
        let in_flight = core.releases.begin(&self.target, core.clock_now());
        let cancelled = OnDrop::new(|| self.release_in_background(hold));
        // The caller does not wait past the deadline, when the lease expires anyway.
        let deadline = hold.deadline();
        let limit = deadline.since(core.clock_now()).min(core.settings.response_limit);
        let answer = send_release(core, Lane::Foreground, hold.release_step(), limit).await;
        cancelled.disarm();
        let released = match answer {
            Ok(answer) => {
                self.released(Some(answer.reply));
                if answer.open_for.is_some() {
                    self.revoke_hold(hold);
                }
                answer.reply
            }
            Err(error) => {
                let (caller, first_reply) = oneshot::channel();
                let mut revocation = Revocation::of_hold(self, hold).in_order();
                revocation.may_have_released = error.effect == Effect::Possible;
                revocation.caller = Some(caller);
                core.meters.count(Counted::Revocation);
                revocation.start();
                // The revocation has registered its own release.
                drop(in_flight);
                let Some(Ok(Some(released))) = core.timeout_at(deadline, first_reply).await else {
                    let detail = error.into_error("releasing", &self.target).to_string();
                    return Err(Error::OutcomeUnknown { detail });
                };
                released
            }
        };
        match released {
            Released::Freed { .. } => Ok(Unlocked::Freed),
            Released::Cooldown { .. } => Ok(Unlocked::Cooldown),
            Released::Unclear => Ok(Unlocked::Ended),
            Released::NotThere => Err(Error::GONE),
        }
    }

    /// Like [`release`](Self::release), without waiting for the reply.
    pub(super) fn release_in_background(self: &Arc<Self>, hold: &Hold) {
        Revocation::of_hold(self, hold).in_order().start();
    }

    /// Revokes the owner id of a hold that is already lost, released or converted.
    pub(super) fn revoke_hold(self: &Arc<Self>, hold: &Hold) {
        Revocation::of_hold(self, hold).start();
    }

    /// Revokes the owner id of an attempt that was not granted.
    pub(super) fn revoke(self: &Arc<Self>, attempt: &Attempt) {
        Revocation::of_attempt(self, attempt).start();
    }

    /// Revokes the owner id of an attempt that may have been granted. Later attempts wait for the first reply.
    pub(super) fn revoke_in_order(self: &Arc<Self>, attempt: &Attempt) {
        self.begin_release();
        Revocation::of_attempt(self, attempt).in_order().start();
    }
}

/// Sends a release, and notes that the server has replied.
async fn send_release(core: &Core, lane: Lane, step: Release, limit: Duration) -> Result<Answer<Released>, StepError> {
    let answer = core.engine.ask(lane, step, limit).await?;
    core.releases.silent_since.set(core.clock_now());
    Ok(answer)
}

/// The background task that removes everything an owner id has, or may still get, on the server.
#[must_use = "a revocation does nothing until it is started"]
pub(super) struct Revocation {
    queue: Arc<WaitQueue>,
    release: Release,
    requests: Arc<InFlightRequests>,
    /// When the key has expired even if no release arrives.
    expires: Moment,
    is_of_hold: bool,
    /// Whether an unanswered release may have ended the hold.
    may_have_released: bool,
    /// Whether the queue is waiting for the first reply.
    queue_waits: bool,
    /// The `unlock` call that is waiting for the first reply.
    caller: Option<oneshot::Sender<Option<Released>>>,
}

impl Revocation {
    fn new(queue: &Arc<WaitQueue>, attempt: &Attempt, release: Release, lease_ms: u64) -> Self {
        Self {
            queue: Arc::clone(queue),
            release,
            requests: Arc::clone(&attempt.step.requests),
            expires: queue.core.latest_expiry(lease_ms),
            is_of_hold: false,
            may_have_released: false,
            queue_waits: false,
            caller: None,
        }
    }

    fn of_hold(queue: &Arc<WaitQueue>, hold: &Hold) -> Self {
        Self {
            is_of_hold: true,
            ..Self::new(queue, &hold.grant.attempt, hold.release_step(), hold.longest_lease_ms())
        }
    }

    pub(super) fn of_attempt(queue: &Arc<WaitQueue>, attempt: &Attempt) -> Self {
        queue.core.meters.count(Counted::Revocation);
        let mut release = Release::new(&queue.target, &attempt.step.owner);
        release.queue_entry = attempt.step.queue_entry();
        Self::new(queue, attempt, release, attempt.step.ttl())
    }

    /// Reports the first reply to the queue, which must already count this release as in flight.
    pub(super) const fn in_order(mut self) -> Self {
        self.queue_waits = true;
        self
    }

    pub(super) fn start(mut self) {
        if self.requests.are_void() {
            // No request had an effect, so there is nothing to undo. The server may not even be reachable.
            return self.report(Some(Released::NotThere));
        }
        let core = Arc::clone(&self.queue.core);
        let running = core.revocations.begin();
        let first = core.releases.begin(&self.release.target, core.clock_now());
        let task = FutureExt::boxed(async move {
            let core = Arc::clone(&self.queue.core);
            let window = if self.is_of_hold {
                &core.hold_clean_up
            } else {
                &core.attempt_clean_up
            };
            let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
            let mut next = window
                .run(&core, first.awaited(), || self.send(&mut backoff).boxed())
                .await;
            // Direct attempts wait only for the first request, whether or not it is answered.
            drop(first);
            while let Some(again) = next.filter(|again| *again < self.expires) {
                core.sleep_until(again).await;
                next = core
                    .repeated_clean_up
                    .run(&core, pending(), || self.send(&mut backoff).boxed())
                    .await;
            }
            self.report(None);
            drop(running);
        });
        core.executor.spawn_short(task);
    }

    /// Sends the release once. Returns when to repeat it, or `None` if the result is final.
    async fn send(&mut self, backoff: &mut Backoff) -> Option<Moment> {
        let (core, limit) = (&self.queue.core, self.queue.core.settings.response_limit);
        self.release.unanswered = self.requests.if_open();
        let pause = match send_release(core, Lane::Background, self.release.clone(), limit).await {
            Ok(answer) => {
                self.report(Some(match answer.reply {
                    Released::NotThere if self.may_have_released => Released::Unclear,
                    released => released,
                }));
                // A late request usually arrives soon. So repeat early and often, and once more when none can run.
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
        if std::mem::take(&mut self.queue_waits) {
            self.queue.released(reply);
        }
        if let Some(caller) = self.caller.take() {
            // The caller may have been cancelled.
            let _ = caller.send(reply);
        }
    }
}
