use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::sync::Notify;

use super::core::Core;
use super::hold::Hold;
use super::in_flight::InFlightRelease;
use super::waiting::sleep_until;
use crate::base::backoff::Backoff;
use crate::base::clock::Moment;
use crate::engine::{Cause, InFlightRequests, Lane, Release, Released, StepError};
use crate::error::{Effect, Refusal};

/// How many clean-ups are under way, and a way to wait until none is.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    count: AtomicUsize,
    none: Notify,
    /// For threads that wait without a runtime.
    gate: Mutex<()>,
    none_left: Condvar,
}

impl Pending {
    pub(crate) fn begin(self: &Arc<Self>) -> PendingOne {
        self.count.fetch_add(1, Ordering::AcqRel);
        PendingOne(Arc::clone(self))
    }

    /// Blocks the thread until no clean-up is under way, at most for `limit`.
    pub(crate) fn wait_blocking(&self, limit: Duration) {
        let gate = self.gate.lock().unwrap_or_else(PoisonError::into_inner);
        let some_left = |(): &mut ()| self.count.load(Ordering::Acquire) > 0;
        drop(self.none_left.wait_timeout_while(gate, limit, some_left));
    }

    /// Ends when no clean-up is under way.
    pub(crate) async fn settled(&self) {
        loop {
            let notified = self.none.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            if self.count.load(Ordering::Acquire) == 0 {
                return;
            }
            notified.await;
        }
    }
}

/// One clean-up under way.
#[derive(Debug)]
pub(crate) struct PendingOne(Arc<Pending>);

impl Drop for PendingOne {
    fn drop(&mut self) {
        if self.0.count.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.none.notify_waiters();
            let _gate = self.0.gate.lock().unwrap_or_else(PoisonError::into_inner);
            self.0.none_left.notify_all();
        }
    }
}

/// An owner text that is to be closed: whatever was granted under it is given back, and nothing more can come of it.
#[derive(Clone, Debug)]
pub(crate) struct Revocation {
    pub(crate) release: Release,
    pub(crate) requests: Arc<InFlightRequests>,
    /// When the key is over even if no release ever arrives.
    pub(crate) lease_over: Moment,
    /// An earlier release had no reply, and may have ended the hold.
    pub(crate) may_have_ended: bool,
}

/// What is known when a text is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closed {
    /// A release freed the lock; so many subscribers were told.
    Freed { receivers: u64 },
    /// The name rests, held by nobody.
    Cooldown,
    /// The server has no such hold.
    NotThere,
    /// The hold has ended, but whether this release ended it is unknown: a reply was lost, or some nodes do not answer.
    Unclear,
    /// The server could not be asked before the lease was over.
    LeaseOver,
}

impl From<Released> for Closed {
    fn from(released: Released) -> Self {
        match released {
            Released::Freed { receivers } => Self::Freed { receivers },
            Released::Cooldown { .. } => Self::Cooldown,
            Released::NotThere => Self::NotThere,
            Released::Unclear => Self::Unclear,
        }
    }
}

impl Revocation {
    /// The text of a hold that was given up or lost.
    pub(crate) fn of(core: &Core, hold: &Hold) -> Self {
        Self {
            release: Release {
                queue_entry: hold.late_queue_entry,
                cooldown: hold.cooldown(),
                ..Release::new(&hold.target, &hold.owner)
            },
            requests: Arc::clone(&hold.requests),
            lease_over: lease_over(core, hold.longest_lease(0)),
            may_have_ended: false,
        }
    }

    /// Releases again and again until a release was answered at a server time later than the use-by of every unanswered
    /// copy: an earlier "not there" may only mean "not yet". `first` hears the first answer. It counts as in flight until the
    /// first request has ended, answered or not.
    async fn run(&self, core: &Core, in_flight: InFlightRelease, first: impl FnOnce(Closed)) {
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
        let mut first = Some(first);
        let mut in_flight = Some(in_flight);
        let mut freed = None;
        let mut may_have_ended = self.may_have_ended;
        let outcome = loop {
            let limit = core.settings.response_limit;
            let pause = match core.engine.ask(Lane::Background, self.release.clone(), limit).await {
                Ok(answer) => {
                    let closed = match answer.reply {
                        Released::NotThere if may_have_ended => Closed::Unclear,
                        released => Closed::from(released),
                    };
                    if matches!(closed, Closed::Freed { .. } | Closed::Cooldown) {
                        freed = Some(closed);
                    }
                    if let Some(first) = first.take() {
                        first(closed);
                    }
                    let Some(rest) = self.requests.open_after(answer.server_time) else {
                        break freed.unwrap_or(closed);
                    };
                    // A late copy mostly comes soon: look early and often, then once when it can come no more.
                    (rest + Duration::from_millis(1)).min(backoff.next())
                }
                Err(error) => {
                    may_have_ended |= error.effect == Effect::Possible;
                    let Release { target, owner, .. } = &self.release;
                    tracing::debug!(name = %target.name, %owner, ?error, "repeating a release");
                    if is_final(&error) {
                        tracing::warn!(
                            name = %target.name, %owner, ?error,
                            "the server refuses a release; the lease will end the hold"
                        );
                        break Closed::LeaseOver;
                    }
                    backoff.next()
                }
            };
            drop(in_flight.take());
            let again = core.clock_now().plus(pause);
            if again >= self.lease_over {
                break freed.unwrap_or(Closed::LeaseOver);
            }
            sleep_until(core, again).await;
        };
        if let Some(first) = first.take() {
            first(outcome);
        }
    }
}

/// Closes an owner text in the background; `first` hears the first answer.
pub(crate) fn close(core: &Arc<Core>, closing: Revocation, first: impl FnOnce(Closed) + Send + 'static) {
    if closing.requests.are_void() {
        // A server that was never asked has nothing to give back, and may not even be there.
        first(Closed::NotThere);
        return;
    }
    let pending = core.pending.begin();
    let in_flight = core.releases.begin(&closing.release.target);
    let working = Arc::clone(core);
    let work = async move {
        closing.run(&working, in_flight, first).await;
        drop(pending);
    };
    if core.engine.is_immediate() {
        // Every step answers at once, so the work is done within one poll, and needs no runtime for it.
        let mut work = Box::pin(work);
        if work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            core.executor.spawn(work);
        }
    } else {
        core.executor.spawn(work);
    }
}

/// Whether repeating the release is pointless. A server that is out of memory refuses to start a cooldown, but may recover before the lease
/// expires.
fn is_final(error: &StepError) -> bool {
    !error.is_transient() && !matches!(error.cause, Cause::Refused(Refusal::OutOfMemory, _))
}

/// When the key of a hold is over for certain: its life counted from the last moment at which a copy could still run.
pub(crate) fn lease_over(core: &Core, asked: u64) -> Moment {
    // An unanswered copy runs at the latest at its use-by, one response limit after it was sent.
    core.clock_now()
        .plus(core.settings.response_limit)
        .plus(Duration::from_millis(asked))
}
