//! One attempt to acquire an object on the server, from the caller's request to the grant.
//!
//! - A [`Request`] says which hold a caller wants, and how long the caller will wait.
//! - An [`Attempt`] is an acquire step under one owner id. It retries transient failures, but does not wait for a busy
//!   object. That is the job of the wait queue, which creates and runs the attempts.
//! - A [`Grant`] is the result of a successful attempt. It says how long the holder may rely on the lock, and the wait
//!   queue turns it into a hold.
//!
//! An attempt that finds the object busy may leave an entry in the server's queue. The wait queue then keeps the
//! attempt and runs it again, so that the waiter keeps its position. Another client's release may also grant the lock
//! to that entry directly. Such a remote hand-off starts with a short *provisional lease*, which the first renewal
//! extends.
//!
//! This file uses some more terms:
//!
//! - A holder may not use the end of its lease. That *reserved* time is the *drift allowance*, for clocks that run at
//!   different speeds, plus the *margin*, in which cancelled work can stop. The time before it is *trusted*.
//! - The `Terms` of a hold are its validated lease and its reserved time.
//! - A *fixed* lease is one that is never renewed.
//! - The *stamp* of a reply is the server's time on Redis, and the waiter's position in the queue on a store with
//!   sessions.
//! - A *notice* is the signal that tells a waiter of a remote hand-off.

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
use crate::base::lock;
use crate::base::timeouts::{RETRY_WINDOW, RetryDeadline};
use crate::engine::{
    Acquire, Acquired, Busy, Cause, ConnectionKind, QUEUE_POLL_INTERVAL, RemoteGrant, RemovalNotice, SessionProof,
    Starving, StepError, Target, Waiting,
};
use crate::error::Effect;

/// The time that a provisional lease includes for the first renewal: its short delay, and its round trip.
const FIRST_RENEWAL_ALLOWANCE: Duration = Duration::from_millis(100);

/// The longest provisional lease. A waiter whose machine has died blocks a free lock for this long.
const MAX_PROVISIONAL_LEASE: Duration = DEFAULT_LEASE;

/// The longest provisional lease of a fair mutex, as a multiple of `Settings::fair_grace`.
///
/// That setting bounds how long a stalled waiter may block the others: the server then removes its queue entry. But a
/// stalled waiter that has been handed the lock blocks them for its whole provisional lease. So a waiter whose
/// provisional lease exceeds this limit gets no hand-off, and acquires the lock with a request of its own.
const MAX_HANDOFF_GRACES: u32 = 3;

/// The hold that a caller wants, and how the caller waits for it.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) spec: HoldSpec,
    /// Set if the caller polls on a schedule, instead of waiting for signals.
    pub(crate) polling: Option<Polling>,
    pub(crate) wait_timeout: WaitTimeout,
    /// Whether the caller is willing to wait, and so accepts a busy reply for a free object (`Acquire::yields`).
    ///
    /// The server gives such a reply during a yield or a priority, when it keeps the object for other waiters.
    ///
    /// This can be true although `wait_timeout` is `Try`. A set of locks first tries all its locks, and waits for the
    /// busy ones afterwards.
    pub(crate) will_wait: bool,
}

/// The properties of a hold. A hold is handed off locally only to a waiter that wants the same properties.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HoldSpec {
    pub(crate) terms: Terms,
    /// The longest total time of the hold, including renewals.
    pub(crate) max_hold: Option<Duration>,
    /// The value that observers of an election see for this leader.
    pub(crate) candidate: Option<Arc<str>>,
    /// The number of semaphore permits; 1 for other objects.
    pub(crate) permits: u32,
    /// The total number of permits that the caller declares for a semaphore. The acquire sets it on the server.
    pub(crate) total_permits: Option<u32>,
}

/// How long a caller is willing to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitTimeout {
    /// The caller waits only for the reply to one attempt, and fails if the object is busy.
    Try,
    Within(Duration),
    Unlimited,
}

impl WaitTimeout {
    /// Converts the user's `max_wait`. Zero means a try, and `None` means no timeout.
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
    /// Whether the caller keeps waiting if this attempt fails, so that another attempt follows. False for a try.
    has_successor: bool,
    /// When the caller began to wait. It is set only if the attempt asks for an entry in the server's queue.
    waits_since: Option<Moment>,
    /// Set if this process keeps losing the race for the object, and so asks the server for the priority.
    ///
    /// The same attempt can run several times, and the dispatcher updates this field before each run.
    pub(super) starving: Mutex<Option<Starving>>,
    /// The time added to a fixed lease for local hand-offs. `new` explains why.
    handoff_time: Duration,
    /// The stamp of the reply to the last request, or 0 if there is none.
    ///
    /// While the attempt waits in the server's queue, that reply was a busy one. `handed_off` uses its stamp to compute
    /// the deadline of a remote hand-off, and to recognise a stale notice. The busy reply shows that this owner id did
    /// not hold the lock at that time. So a notice of an earlier hand-off is about a hold that has already ended.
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
    /// Whether an unanswered request of this attempt may still arrive, and add an entry to the server's queue. The
    /// release of the hold must then remove that entry too.
    pub(super) may_enqueue_late: bool,
    /// On a store with sessions: the session that the hold belongs to, and the terms for that session's timeout.
    ///
    /// Such a hold ends when its lease or its session expires, whichever is first. The session's timeout can differ
    /// from the lease, so it needs a drift allowance and a margin of its own. These second `Terms` provide them, by
    /// treating the timeout as a lease. `Hold::deadline` takes the earlier of the two deadlines.
    pub(super) session: Option<(Arc<SessionProof>, Terms)>,
    /// Reports the removal of the hold, if the engine watches for that.
    pub(super) removal: Option<Arc<RemovalNotice>>,
}

impl Attempt {
    /// Prepares an attempt with a new owner id. It reserves `block` fencing tokens, one for each guard that may use the
    /// hold.
    pub(super) fn new(core: &Core, target: &Arc<Target>, request: &Request, block: u32) -> Self {
        let spec = request.spec.clone();
        // A local hand-off sends no request, and a fixed lease is never renewed. Yet each local holder expects a full
        // lease, even one that gets the lock at the very end of the hand-off budget. So if hand-offs are possible
        // (`block > 1`), the key's TTL is longer by that budget, plus 1% for the clock drift during it.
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
            // `yields` accepts a busy reply while the server keeps a free object for other waiters. That suits only a
            // caller that will ask again. A try, or a caller that polls at most once, would fail although the object is
            // free.
            yields: request.will_wait && request.polling.is_none_or(|polling| polling.limit() != Some(1)),
            candidate: spec.candidate.clone(),
            ..Acquire::new(target, &owner, spec.terms.milliseconds.saturating_add(extra_ms))
        };
        Self {
            has_successor: request.wait_timeout != WaitTimeout::Try,
            ..Self::of_step(step, spec, handoff_time)
        }
    }

    /// Wraps a prepared step in an attempt.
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

    /// Makes the attempt ask for an entry in the server's queue, in case the object is busy.
    ///
    /// `since` is when the caller began to wait.
    pub(super) fn request_entry(&mut self, settings: &Settings, since: Moment) {
        // `grace` is how long the server waits for this waiter if it goes silent:
        //
        // - With remote hand-offs, it is the TTL of a lock that is handed off to the waiter.
        // - Otherwise it is how long the server keeps the waiter's entry, as in the queue of a fair mutex.
        let grace = if self.step.target.hands_off_remotely() {
            self.provisional_lease()
        } else {
            settings.fair_grace
        };
        self.waits_since = Some(since);
        self.step.waiting = Some(Waiting {
            // `run` sets this before each request.
            waited: 0,
            grace: whole_milliseconds(grace),
        });
    }

    /// Lets a release hand a fair mutex off to this attempt.
    ///
    /// It does nothing for a fixed lease, because no renewal would extend the provisional lease. Nor does it if the
    /// provisional lease would exceed the limit of `MAX_HANDOFF_GRACES`.
    pub(super) fn accept_fair_handoff(&mut self, settings: &Settings) {
        let life = self.provisional_lease();
        if self.spec.terms.lease.is_renewed() && life <= settings.fair_grace * MAX_HANDOFF_GRACES {
            let ttl_ms = whole_milliseconds(life).min(self.step.lease);
            // The fair queue stores only owner ids. So the TTL for the hand-off is appended to the id, where the
            // release script finds it.
            self.step.owner = self.step.owner.accepting_handoff(ttl_ms);
        }
    }

    /// The stamp of the reply to the last request. `None` if that request failed.
    pub(super) fn replied_at(&self) -> Option<u64> {
        Some(self.replied_at.load(Ordering::Acquire)).filter(|time| *time > 0)
    }

    /// The provisional lease: the TTL of the key between a remote hand-off and the first renewal.
    ///
    /// A waiter that never reacts to the hand-off blocks the others for no longer than this.
    fn provisional_lease(&self) -> Duration {
        self.shortest_usable_lease().min(MAX_PROVISIONAL_LEASE)
    }

    /// The shortest lease with which a new holder can start its work before its first renewal.
    ///
    /// Lockkeeper promises that a renewed hold survives a pause of the process for a third of the caller's lease. That
    /// must be true right after a hand-off too. The reserved time and the time for the first renewal come on top.
    fn shortest_usable_lease(&self) -> Duration {
        let terms = &self.spec.terms;
        terms.lease.duration() / 3 + terms.reserved + FIRST_RENEWAL_ALLOWANCE
    }

    /// Whether this attempt and its queue entry can be reused for `request`.
    pub(super) fn suits(&self, request: &Request, block: u32) -> bool {
        // `block` is the number of tokens that the caller wants to reserve for local hand-offs. If the entry asks for
        // fewer, it is normally replaced. But where each waiter has its own entry (`keeps_entries`), as for a fair
        // mutex, the waiter would lose its position. That costs more than one hold without local hand-offs, so the old
        // entry stays.
        self.spec == request.spec && (self.step.block >= block || self.step.target.keeps_entries())
    }

    /// Like [`run`](Self::run), on the background connection. The keeper limits its requests in flight for each `class`
    /// (`service/traffic.rs`), so this first waits for a free slot.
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

    /// Sends the acquire, and retries it under the same owner id after transient failures.
    pub(super) fn run<'a>(
        self: &'a Arc<Self>,
        core: &'a Core,
        connection_kind: ConnectionKind,
        retry_deadline: RetryDeadline,
    ) -> BoxFuture<'a, AttemptOutcome> {
        Box::pin(async move {
            let (target, settings) = (&self.step.target, &core.settings);
            // `window` is the longest time for which this attempt retries.
            let mut window = settings.unreachable_after.min(RETRY_WINDOW);
            // The lease counts from the first request, so a grant after many retries would have little of it left. The
            // retries therefore stop when the first renewal would be due, after a third of the trusted time. An upgrade
            // or a downgrade (a step with `from`) is exempt, because giving up would lose the old hold.
            if self.step.from.is_none() {
                window = window.min((self.spec.terms.trusted() / 3).max(settings.response_timeout));
            }
            // Choose which failures are retried here, under the same owner id:
            //
            // - A waiter retries only if the request may have been granted and its reply lost, because a retry under
            //   the same owner id finds that grant. Any other failure ends the attempt, so that the wait queue can
            //   handle the error for all its waiters. The dispatcher then decides when to try again.
            // - A try has only this one attempt, so it retries after every transient failure.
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
            // Forget the stamp of the previous reply. `handed_off` computes a deadline from that stamp and from
            // `first_sent`, which is safe only if `first_sent` is no later than the request that got the stamp.
            //
            // But before the dispatcher runs an attempt again, it calls `forget_answered`. `first_sent` then usually
            // becomes the send time of the request below. If that request fails, it brings no new stamp. With the old
            // stamp, the deadline would be too late by the time between the two requests.
            self.replied_at.store(0, Ordering::Release);
            let answer = match core
                .ask_until(connection_kind, &target.name, retry_deadline, is_retried, step)
                .await
            {
                Ok(answer) => answer,
                Err(mut failures) => {
                    // `failures.sent` is taken as the start of the outage. Move it back to when the server fell silent,
                    // which can be before this attempt's first request if the attempt had to wait for a slot.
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
                    // The hold ends with its session, so the session's timeout must be valid as a lease. The servers
                    // may have chosen a shorter timeout than was requested, which may leave no room for the caller's
                    // margin.
                    let terms = match Lease::renewed(session.timeout).terms(self.spec.terms.margin) {
                        Ok(terms) => terms,
                        Err(error) => {
                            // Note that the grant is unusable, so that its owner id gets revoked.
                            self.step.requests.undo();
                            let error = StepError::none(Cause::Invalid(Box::new(error)));
                            return AttemptOutcome::Failed(FailureStreak::of(error, answer.sent, answer.sent));
                        }
                    };
                    let mut grant = self.grant(since, first_token, block);
                    // `self.grant` counts the lease from the oldest request. But on a store with sessions, the engine
                    // times the lease itself, from the `since` in its reply. So use that moment instead.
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

    /// Builds the grant for a successful request that was sent at `sent`.
    pub(super) fn grant(self: &Arc<Self>, sent: Moment, first_token: u64, block: u32) -> Grant {
        Grant {
            attempt: Arc::clone(self),
            // The lease counts from the oldest request, not from the one that got the reply, because of this case:
            //
            // 1. The first request is granted, but its reply is lost.
            // 2. A retry restarts the lease on the server, and gets a reply.
            // 3. A failover keeps the first write and loses the second. So the lock expires one lease after the first
            //    request.
            since: self.step.requests.first_sent().unwrap_or(sent),
            // Only the permits of a counting semaphore have no lease. They never expire.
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

    /// Turns the notice of a remote hand-off, which arrived at `now`, into a grant.
    ///
    /// The difficulty is the deadline. Normally it counts from when the acquire was sent, but a hand-off has no
    /// request, and its notice may have been delayed. So the deadline is derived from the waiter's last request, which
    /// found the lock busy. The client knows when it sent that request. The server's clock says how long after that
    /// request the provisional lease ends.
    ///
    /// Returns `None` if this gives no safe deadline, or leaves too little time. The dispatcher then sends an acquire
    /// with the same owner id, which confirms the grant and gets the full lease.
    pub(super) fn handed_off(self: &Arc<Self>, remote: RemoteGrant, now: Moment) -> Option<Grant> {
        let terms = &self.spec.terms;
        // The length of the provisional lease.
        let life = remote.life;
        // Three cases need a request:
        //
        // - The lease is fixed, so no renewal would extend the provisional lease.
        // - The lease is so long that `MAX_PROVISIONAL_LEASE` has cut the provisional lease below a usable length.
        // - The notice has more tokens than the attempt has asked for, so it cannot be trusted.
        let needs_full_lease = !terms.lease.is_renewed() || self.shortest_usable_lease() > MAX_PROVISIONAL_LEASE;
        if needs_full_lease || remote.block > self.step.block {
            return None;
        }
        // The rest of this function computes `trusted`. For example, take a margin of 1 s and a provisional lease
        // (`life`) of 10 s. Less 1% for clock drift, that lease is certain to last 9.9 s (`certain_life`).
        //
        // 1. At 0 s, the waiter sends an acquire, and gets a busy reply.
        // 2. At 3 s, the server hands the lock off. The provisional lease ends 13 s after the stamp of the busy reply,
        //    so `outlasts` returns 13 s. That is `after_reply`.
        // 3. At 3.5 s (`now`), the notice arrives. On the local clock, the lease `expires` at 12.87 s, which is 13 s
        //    less 1%. So 9.37 s are `left`. Less the margin, about 8.37 s are `trusted`.
        //
        // First, do not rely on the notice if the caller has waited for `certain_life` or longer. In that time, the
        // lock could have been handed off to this waiter and have expired again, while the notice was delayed.
        // `outlasts` normally detects that from the server's times, but not if the server's clock has stepped back.
        let certain_life = life - life / 100;
        if self.waits_since.is_some_and(|since| now.since(since) >= certain_life) {
            return None;
        }
        // `outlasts` returns the time from the stamp of the busy reply to the end of the provisional lease. It returns
        // `None` if the notice looks stale or forged. There is no stamp at all if the last request failed.
        //
        // To convert that time to the local clock, assume the earliest possible expiry: the server ran the request the
        // moment it was sent, and its clock is 1% fast. `first_sent` is normally that moment, because the dispatcher
        // resets it before each run (`forget_answered`). After a retry or an unanswered request it is earlier, which
        // only makes `expires` earlier too.
        let after_reply = (remote.outlasts)(&remote, self.replied_at()?)?;
        let expires = self.step.requests.first_sent()?.plus(after_reply - after_reply / 100);
        // A jump of the server's clock between that request and the hand-off can make `expires` too late. In any case,
        // the grant cannot have more than one provisional lease left.
        let left = expires.since(now).min(certain_life);
        // Subtract the margin, and 2 ms for the server's rounding. If less than a quarter of the provisional lease
        // remains, that is too little to start with, and the grant is confirmed by a request.
        let trusted = left.checked_sub(terms.effective_margin() + Duration::from_millis(2))?;
        (trusted >= life / 4).then(|| Grant {
            since: now,
            trusted,
            ..self.grant(now, remote.first_token, remote.block)
        })
    }

    /// Whether the server may have, or may still make, a grant that no caller knows of.
    ///
    /// That is so if a request is unanswered, or if a grant turned out to be unusable.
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

    /// How often a queued waiter retries without a signal, in milliseconds.
    ///
    /// The lock may have been handed off to a process that never reacts. It then expires after a provisional lease, and
    /// no signal announces that.
    pub(super) fn retry_after_ms(&self) -> u64 {
        whole_milliseconds(self.provisional_lease()).min(QUEUE_POLL_INTERVAL)
    }
}

/// Whether a waiter retries a failed request within the same attempt, and so under the same owner id.
///
/// It does if the request may have been granted and only the reply is missing, because the retry then finds that grant.
/// Any other error ends the attempt. The wait queue then handles the error for all its waiters.
fn may_find_own_grant(error: &StepError) -> bool {
    error.is_transient() && error.effect == Effect::Possible && !matches!(error.cause, Cause::Refused(..))
}
