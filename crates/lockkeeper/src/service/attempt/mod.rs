//! From a caller's [`Request`], through an [`Attempt`] on the server, to a [`Grant`].

#[cfg(test)]
pub(super) mod tests;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::retry::FailureStreak;
use super::traffic::RequestClass;
use super::waiting::Polling;
use super::{Core, Settings};
use crate::base::clock::Moment;
use crate::base::lease::{DEFAULT_LEASE, Lease, Terms, whole_milliseconds};
use crate::base::timeouts::{RetryDeadline, RETRY_WINDOW};
use crate::base::lock;
use crate::engine::{
    Acquire, Acquired, Busy, Cause, ConnectionKind, QUEUE_POLL_INTERVAL, RemoteGrant, RemovalNotice, SessionProof, Starving,
    StepError, Target, Waiting,
};
use crate::error::Effect;

/// The time allowed for the first renewal after a remote hand-off, including its delay.
const FIRST_RENEWAL_ALLOWANCE: Duration = Duration::from_millis(100);

/// The longest provisional lease. A waiter whose machine has died blocks a free lock for this long.
const MAX_PROVISIONAL_LEASE: Duration = DEFAULT_LEASE;

/// The longest provisional lease of a fair mutex, in grace periods. It limits what a stalled waiter costs the others.
const MAX_HANDOFF_GRACES: u32 = 3;

/// The hold that a caller wants, and how the caller waits for it.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) spec: HoldSpec,
    pub(crate) polling: Option<Polling>,
    pub(crate) wait_timeout: WaitTimeout,
    /// Whether the caller is willing to wait, even if this request only tries. It then yields to other waiters.
    pub(crate) will_wait: bool,
}

/// The properties of a hold. A local hand-off requires equal specs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HoldSpec {
    pub(crate) terms: Terms,
    /// The limit on the total time of the hold, including renewals.
    pub(crate) max_hold: Option<Duration>,
    /// The value that observers of an election see for this leader.
    pub(crate) candidate: Option<Arc<str>>,
    /// The number of semaphore permits; 1 for other objects.
    pub(crate) permits: u32,
    /// The declared total of a semaphore.
    pub(crate) total_permits: Option<u32>,
}

/// How long a caller is willing to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitTimeout {
    /// Only for the reply to one attempt.
    Try,
    Within(Duration),
    Unlimited,
}

impl WaitTimeout {
    /// The budget of a waiting call with this time limit.
    pub(crate) const fn of_wait(wait: Option<Duration>) -> Self {
        match wait {
            None => Self::Unlimited,
            Some(Duration::ZERO) => Self::Try,
            Some(wait) => Self::Within(wait),
        }
    }
}

impl Request {
    /// Sets the number of permits.
    pub(crate) const fn with_permits(mut self, permits: u32) -> Self {
        self.spec.permits = permits;
        self
    }
}

/// An attempt to acquire an object. All its retries use one owner id.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) step: Acquire,
    pub(super) spec: HoldSpec,
    /// Whether the dispatcher makes another attempt if this one fails.
    has_successor: bool,
    /// When the caller began to wait, if it asks for a queue entry.
    waits_since: Option<Moment>,
    /// Renewed for each use, because an attempt with a queue entry is reused.
    pub(super) starving: Mutex<Option<Starving>>,
    /// The time added to a fixed lease for local hand-offs.
    handoff_time: Duration,
    /// The stamp of the reply to the last request, or 0. Older remote grants are stale.
    replied_at: AtomicU64,
}

/// The result of an attempt.
pub(super) enum AttemptOutcome {
    Granted(Grant),
    Busy(Busy),
    Failed(FailureStreak),
}

/// A successful attempt.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) attempt: Arc<Attempt>,
    /// The moment from which the lease counts.
    pub(super) since: Moment,
    /// How long after `since` the holder may rely on the grant.
    pub(super) trusted: Duration,
    pub(super) first_token: u64,
    /// The number of reserved tokens. More than one allows local hand-offs.
    pub(super) block: u32,
    /// Whether an unanswered request may still create a queue entry, which the release must then remove.
    pub(super) may_enqueue_late: bool,
    /// The session with which the hold ends, and its timeout as a lease.
    pub(super) session: Option<(Arc<SessionProof>, Terms)>,
    /// Reports the removal of the hold, if the engine watches for that.
    pub(super) removal: Option<Arc<RemovalNotice>>,
}

impl Attempt {
    /// Prepares an attempt for `block` tokens, with a new owner id.
    pub(super) fn new(core: &Core, target: &Arc<Target>, request: &Request, block: u32) -> Self {
        let spec = request.spec.clone();
        // Each local holder of a fixed lease gets the full lease without a request. So the key must outlive the lease
        // by the hand-off budget, plus the clock drift during that time.
        let handoff_time = if block > 1 && !spec.terms.lease.is_renewed() {
            core.settings.handoff.time
        } else {
            Duration::ZERO
        };
        let extra_ms = whole_milliseconds(handoff_time.saturating_add(handoff_time / 99));
        let owner = target.spec.owner_ids.next(&core.owners, spec.permits);
        let step = Acquire {
            block,
            extra_ms,
            permits: spec.permits,
            total_permits: spec.total_permits,
            yields: request.will_wait && request.polling.is_none_or(|polling| polling.limit() != Some(1)),
            candidate: spec.candidate.clone(),
            ..Acquire::new(target, &owner, spec.terms.milliseconds.saturating_add(extra_ms))
        };
        Self {
            has_successor: request.wait_timeout != WaitTimeout::Try,
            ..Self::of_step(step, spec, handoff_time)
        }
    }

    pub(super) const fn of_step(step: Acquire, spec: HoldSpec, handoff_time: Duration) -> Self {
        Self {
            step,
            spec,
            has_successor: false,
            waits_since: None,
            starving: Mutex::new(None),
            handoff_time,
            replied_at: AtomicU64::new(0),
        }
    }

    /// Makes the attempt ask for a queue entry in case it is refused.
    pub(super) fn request_entry(&mut self, settings: &Settings, since: Moment) {
        let grace = if self.step.target.hands_off_remotely() {
            self.provisional_lease()
        } else {
            settings.fair_grace
        };
        self.waits_since = Some(since);
        self.step.waiting = Some(Waiting {
            waited: 0,
            grace: whole_milliseconds(grace),
        });
    }

    /// Lets a release hand a fair mutex off to this attempt, unless its lease is fixed or too long.
    pub(super) fn accept_fair_handoff(&mut self, settings: &Settings) {
        let life = self.provisional_lease();
        if self.spec.terms.lease.is_renewed() && life <= settings.fair_grace * MAX_HANDOFF_GRACES {
            let ttl_ms = whole_milliseconds(life).min(self.step.lease);
            self.step.owner = self.step.owner.accepting_handoff(ttl_ms);
        }
    }

    /// The stamp of the reply to the last request. `None` if that request failed.
    pub(super) fn replied_at(&self) -> Option<u64> {
        Some(self.replied_at.load(Ordering::Acquire)).filter(|time| *time > 0)
    }

    /// The lifetime of the key between a remote hand-off and the first renewal.
    ///
    /// A waiter that never reacts blocks the others for no longer than this.
    fn provisional_lease(&self) -> Duration {
        self.shortest_usable_lease().min(MAX_PROVISIONAL_LEASE)
    }

    /// The lease that a new holder needs in order to start work before its first renewal.
    ///
    /// It must survive a stall of a third of its lease, so the safety margin and the time for that renewal are added.
    fn shortest_usable_lease(&self) -> Duration {
        let terms = &self.spec.terms;
        terms.lease.duration() / 3 + terms.reserved + FIRST_RENEWAL_ALLOWANCE
    }

    /// Whether this attempt and its queue entry can be reused for `request`.
    pub(super) fn suits(&self, request: &Request, block: u32) -> bool {
        // A replacement would go to the end of such a queue, which costs more than one hold without hand-offs.
        self.spec == request.spec && (self.step.block >= block || self.step.target.keeps_entries())
    }

    /// Like [`run`](Self::run), on the keeper's thread and after waiting for a slot of this class.
    pub(super) fn run_in_turn<'a>(
        self: &'a Arc<Self>,
        core: &'a Core,
        class: RequestClass,
        mut retry_deadline: RetryDeadline,
    ) -> BoxFuture<'a, AttemptOutcome> {
        Box::pin(async move {
            let name = &self.step.target.name;
            let server = core.server_of(name);
            match core.turn(&server, name, class, &mut retry_deadline).await {
                Ok(_slot) => self.run(core, ConnectionKind::Background, retry_deadline).await,
                Err(failures) => AttemptOutcome::Failed(failures),
            }
        })
    }

    /// Sends the request, and repeats it after transient failures.
    pub(super) fn run<'a>(
        self: &'a Arc<Self>,
        core: &'a Core,
        connection_kind: ConnectionKind,
        retry_deadline: RetryDeadline,
    ) -> BoxFuture<'a, AttemptOutcome> {
        Box::pin(async move {
            let (target, settings) = (&self.step.target, &core.settings);
            let mut window = settings.unreachable_after.min(RETRY_WINDOW);
            // The lease counts from the first request, so a grant must arrive before its first renewal is due.
            // A conversion goes on, because giving up would cost the old hold.
            if self.step.from.is_none() {
                window = window.min((self.spec.terms.trusted() / 3).max(settings.response_timeout));
            }
            let is_retried = if self.has_successor {
                may_find_own_grant
            } else {
                StepError::is_transient
            };
            let retry_deadline = retry_deadline.at_most(core.clock_now().plus(window));
            let step = || {
                let mut step = self.step.clone();
                step.starving = *lock(&self.starving);
                if let (Some(waiting), Some(since)) = (&mut step.waiting, self.waits_since) {
                    waiting.waited = whole_milliseconds(core.clock_now().since(since));
                }
                step
            };
            // A hand-off is dated by one request and its reply. An older reply would make the lease seem longer.
            self.replied_at.store(0, Ordering::Release);
            let answer = match core.ask_until(connection_kind, &target.name, retry_deadline, is_retried, step).await {
                Ok(answer) => answer,
                Err(mut failures) => {
                    // The wait before the first request was silent too.
                    failures.sent = failures.sent.min(retry_deadline.since);
                    return AttemptOutcome::Failed(failures);
                }
            };
            self.replied_at.store(answer.stamp, Ordering::Release);
            let grant = match answer.reply {
                Acquired::Granted { first_token, block } => self.grant(answer.sent, first_token, block),
                Acquired::InSession {
                    first_token,
                    block,
                    since,
                    session,
                    removal,
                } => {
                    let terms = match Lease::renewed(session.timeout).terms(self.spec.terms.margin) {
                        Ok(terms) => terms,
                        Err(error) => {
                            self.step.requests.undo();
                            let error = StepError::none(Cause::Invalid(Box::new(error)));
                            return AttemptOutcome::Failed(FailureStreak::of(error, answer.sent, answer.sent));
                        }
                    };
                    let mut grant = self.grant(since, first_token, block);
                    grant.since = since;
                    grant.session = Some((session, terms));
                    grant.removal = Some(removal);
                    grant
                }
                Acquired::Busy(busy) => return AttemptOutcome::Busy(busy),
            };
            AttemptOutcome::Granted(grant)
        })
    }

    pub(super) fn grant(self: &Arc<Self>, sent: Moment, first_token: u64, block: u32) -> Grant {
        Grant {
            attempt: Arc::clone(self),
            // Any of the requests may have acquired the lock, and a failover may lose what the later ones have added.
            since: self.step.requests.first_sent().unwrap_or(sent),
            trusted: if self.step.target.spec.is_leased() {
                self.spec.terms.trusted().saturating_add(self.handoff_time)
            } else {
                Duration::MAX
            },
            first_token,
            block,
            may_enqueue_late: self.is_unresolved(),
            session: None,
            removal: None,
        }
    }

    /// Turns a remote grant that arrived at `now` into a grant.
    ///
    /// Returns `None` if the server must confirm the grant. A request with the same owner id then gets the full lease.
    pub(super) fn handed_off(self: &Arc<Self>, remote: RemoteGrant, now: Moment) -> Option<Grant> {
        let terms = &self.spec.terms;
        let life = remote.life;
        // The holder of a fixed lease relies on all of it, and that of a long one on more than a hand-off grants.
        let needs_full_lease = !terms.lease.is_renewed() || self.shortest_usable_lease() > MAX_PROVISIONAL_LEASE;
        if needs_full_lease || remote.block > self.step.block {
            return None;
        }
        // After so long a wait, the grant may have expired before the last refusal. A step back of the server's clock
        // would hide that.
        let certain_life = life - life / 100;
        if self.waits_since.is_some_and(|since| now.since(since) >= certain_life) {
            return None;
        }
        // Assume the worst: the server ran the last request the moment it was sent, and its clock is 1% fast.
        let left = (remote.outlasts)(&remote, self.replied_at()?)?;
        let expires = self.step.requests.first_sent()?.plus(left - left / 100);
        // The first bound covers a delayed notice, the second a step of the server's clock.
        let left = expires.since(now).min(certain_life);
        let trusted = left.checked_sub(terms.effective_margin() + Duration::from_millis(2))?;
        (trusted >= life / 4).then(|| Grant {
            since: now,
            trusted,
            ..self.grant(now, remote.first_token, remote.block)
        })
    }

    /// Whether a request may still take effect, or had an effect that must be undone.
    pub(super) fn is_unresolved(&self) -> bool {
        self.step.requests.is_open()
    }

    /// Whether the owner id may have an entry in the server's queue.
    pub(super) fn has_entry(&self) -> bool {
        let target = &self.step.target;
        self.waits_since.is_some() && (target.keeps_entries() || target.hands_off_remotely())
    }

    /// Whether abandoning this attempt could leave state on the server.
    pub(super) fn needs_revocation(&self) -> bool {
        self.has_entry() || self.is_unresolved()
    }

    /// How often a queued waiter retries, in case the lock was handed off to a process that never reacts.
    pub(super) fn retry_after_ms(&self) -> u64 {
        whole_milliseconds(self.provisional_lease()).min(QUEUE_POLL_INTERVAL)
    }
}

/// Whether a waiter repeats its request with the same owner id. Other errors go to the queue, for all its waiters.
fn may_find_own_grant(error: &StepError) -> bool {
    error.is_transient() && error.effect == Effect::Possible && !matches!(error.cause, Cause::Refused(..))
}
