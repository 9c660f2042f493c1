//! What the client knows about a lock that it holds, from the grant to the release or loss.
//!
//! A [`Hold`] knows its deadline, and so can say by the local clock alone whether it is still valid. The wait queue
//! creates it from a grant. `service/renewal.rs` moves its deadline with each confirmed renewal, and the guards read
//! its state.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;

use super::Core;
use super::attempt::{Grant, HoldSpec};
use super::hold_end::{HoldEnd, Report, TimeLeft};
use super::hold_users::HoldUsers;
use super::meters::{Counted, Meters};
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::owner::Owner;
use crate::base::timeouts::{NO_REPLY_AFTER, RETRY_WINDOW, ReplyPace};
use crate::engine::{Cause, NewTtl, Release, Renew, RenewalKind, RenewalStatus, Target};
use crate::error::LossReason;

/// The state of a hold, judged by the local clock without a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HoldState {
    /// The deadline has not passed, and no loss is known. A forced unlock or data loss may not be noticed yet.
    Held,
    /// The deadline has not passed, but a renewal is overdue, or the hold has yet to be confirmed after a failover or
    /// a restart. Work can pause until the state is `Held` or `Lost`.
    Doubtful,
    /// The holder must no longer rely on the hold. This state is final.
    Lost(LossReason),
}

/// What happened to the lock when its guard was unlocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Unlocked {
    /// This call released the lock on the server.
    Freed,
    /// The lock was handed off to the next caller in this process, without a release.
    HandedOff,
    /// After re-entry, another guard of the same hold still exists, or a view of work that has failed or was cancelled.
    /// No loss is known, but the server was not asked.
    StillHeld,
    /// The hold has ended on the server. A reply was lost, so it is unknown whether this call ended it.
    Ended,
}

/// A grant that this process holds.
///
/// After a local hand-off, the next guard uses the same `Hold`, and so has the same state and deadline.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(super) grant: Grant,
    /// Breaks ties between holds whose renewals are due at the same time, so that simulations replay exactly.
    pub(super) serial: u64,
    max_deadline: Option<AtomicMoment>,
    /// Whether the hold began with the short lease of a remote hand-off, and needs an early first renewal.
    pub(super) is_provisional: bool,
    /// Whether the caller has received its guard. False while the guard waits for the caller's future to be polled.
    ///
    /// The hold is not renewed during that time. If that future were never polled again, renewals would keep the lock
    /// forever for a caller that does not use it.
    pub(super) is_picked_up: AtomicBool,
    /// Whether any caller has ever received a guard. Until then no work relies on the hold, so its end is no loss.
    pub(super) has_been_used: AtomicBool,
    /// True while a read hold is being upgraded.
    ///
    /// The upgrade replaces the read hold on the server. A renewal may then find it gone, which is not a loss.
    pub(super) is_converting: AtomicBool,
    /// Whether the keeper has logged a caller's long wait behind this hold (`wait_queue/own_hold.rs`).
    pub(super) has_warned_of_waiter: AtomicBool,
    /// Whether the keeper has logged this hold as the start of a leader's term.
    is_term: AtomicBool,
    /// When the next renewal is due. The renewal schedule is sorted by this time, and uses it to find the hold.
    pub(super) renewal_due: AtomicMoment,
    pub(super) renewals: RenewalStatus,
    pub(super) meters: Arc<Meters>,
    /// The deadline that follows from the lease and `max_hold`.
    ///
    /// On a store with sessions, the session may end earlier. The method `deadline` takes that into account too.
    deadline: AtomicMoment,
    /// When the state becomes `Doubtful`, unless a renewal is confirmed first.
    doubtful_from: AtomicMoment,
    longest_lease_ms: AtomicU64,
    pub(crate) users: HoldUsers,
    /// If a release and a loss race, the one that sets this first counts.
    end: OnceLock<HoldEnd>,
    /// How the hold has really ended, if `end` is only an [interruption](HoldEnd::is_interruption).
    later_end: OnceLock<HoldEnd>,
    changed: Notify,
    lost: Notify,
}

impl Hold {
    pub(super) fn new(grant: Grant, meters: Arc<Meters>) -> Self {
        static NEXT_SERIAL: AtomicU64 = AtomicU64::new(0);
        let spec = &grant.attempt.spec;
        let since = grant.since;
        let is_renewed = spec.terms.lease.is_renewed();

        // A grant normally has the trusted time of the whole lease. If a renewed one has less, it must come from a
        // remote hand-off, which starts with only a part of the lease.
        let is_provisional = is_renewed && grant.trusted < spec.terms.trusted();
        let max_deadline = spec.max_hold.map(|span| since.plus(span));
        let doubtful_from = if is_provisional {
            since.plus(grant.trusted / 2)
        } else {
            renewal_overdue(spec, since)
        };

        Self {
            serial: NEXT_SERIAL.fetch_add(1, Ordering::Relaxed),
            max_deadline: max_deadline.map(AtomicMoment::new),
            is_provisional,
            is_picked_up: AtomicBool::new(true),
            has_been_used: AtomicBool::new(false),
            is_converting: AtomicBool::new(false),
            has_warned_of_waiter: AtomicBool::new(false),
            is_term: AtomicBool::new(false),
            renewal_due: AtomicMoment::default(),
            renewals: RenewalStatus::default(),
            meters,
            deadline: AtomicMoment::new(since.plus(grant.trusted).or_earlier(max_deadline)),
            doubtful_from: AtomicMoment::new(doubtful_from),
            longest_lease_ms: AtomicU64::new(grant.attempt.step.lease_ms),
            users: HoldUsers::new(),
            end: OnceLock::new(),
            later_end: OnceLock::new(),
            changed: Notify::new(),
            lost: Notify::new(),
            grant,
        }
    }

    pub(crate) fn target(&self) -> &Arc<Target> {
        &self.grant.attempt.step.target
    }

    pub(crate) fn owner(&self) -> &Owner {
        &self.grant.attempt.step.owner
    }

    pub(crate) fn spec(&self) -> &HoldSpec {
        &self.grant.attempt.spec
    }

    /// The state that users see. It is [`state`](Self::state), except that the hold is lost in a forked child.
    pub(crate) fn state_here(&self, now: Moment) -> HoldState {
        if self.is_of_this_process() {
            self.state(now)
        } else {
            HoldState::Lost(LossReason::Forked)
        }
    }

    /// The state at `now`. If the deadline has passed, this call marks the hold as lost.
    pub(crate) fn state(&self, now: Moment) -> HoldState {
        if self.max_deadline().is_some_and(|end| now >= end) {
            self.end(&HoldEnd::Expired(LossReason::MaxHoldReached));
        } else if now >= self.deadline() && self.is_kept() {
            self.end(&HoldEnd::Expired(self.why_expired(now)));
        }

        let mut doubtful_from = self.doubtful_from.get();
        // The hold is also doubtful once the heartbeat of its session is overdue.
        if let Some((session, _)) = &self.grant.session {
            doubtful_from = doubtful_from.min(session.since().plus(session.timeout / 2));
            if session.is_gone() {
                self.end(&HoldEnd::GoneOnServer);
            }
        }

        match self.end.get() {
            Some(end) => HoldState::Lost(end.reason()),
            None if now >= doubtful_from => HoldState::Doubtful,
            None => HoldState::Held,
        }
    }

    /// Explains why the deadline has passed. A fixed lease that has run out would have ended even without a failure.
    #[cold]
    fn why_expired(&self, now: Moment) -> LossReason {
        // Whether a fixed lease has run out. This reads the field `deadline` and not the method, so it is false if only
        // the session has run out.
        let is_used_up = !self.is_renewed() && now >= self.deadline.get();
        let of_session = self
            .grant
            .session
            .as_ref()
            .and_then(|(session, _)| session.heartbeats.failure(now))
            .filter(|error| !matches!(error.cause, Cause::NoReply(_, silence) if silence < self.time_to_reply()));

        match of_session.or_else(|| self.renewals.failure(now)) {
            Some(error) if !is_used_up => LossReason::RenewalFailed(error.into_error("renewing", self.target()).into()),
            _ => LossReason::DeadlinePassed,
        }
    }

    /// The least time that a server must have had to be blamed for a loss. A process that resumes from a pause just
    /// before the deadline leaves it less.
    pub(super) fn time_to_reply(&self) -> Duration {
        NO_REPLY_AFTER.min(self.spec().terms.renewal_period() / 4)
    }

    pub(crate) fn is_lost(&self, now: Moment) -> bool {
        matches!(self.state(now), HoldState::Lost(_))
    }

    /// Like [`is_kept`](Self::is_kept), but first marks the hold as lost if its deadline has passed.
    pub(crate) fn is_kept_at(&self, now: Moment) -> bool {
        !self.is_lost(now) || self.is_kept()
    }

    /// Until when the holder may rely on both its lease and its session.
    pub(crate) fn deadline(&self) -> Moment {
        match &self.grant.session {
            Some((session, terms)) => self.deadline.get().min(session.since().plus(terms.trusted())),
            None => self.deadline.get(),
        }
    }

    /// By how much an extension has moved the deadline beyond that of a lease which starts `now`.
    ///
    /// This ignores the session, whose heartbeats keep moving its own deadline.
    pub(super) fn extension_left(&self, now: Moment) -> Duration {
        self.deadline.get().since(now.plus(self.spec().terms.trusted()))
    }

    /// When `max_hold` is reached.
    pub(super) fn max_deadline(&self) -> Option<Moment> {
        self.max_deadline.as_ref().map(AtomicMoment::get)
    }

    /// The time after the deadline that is reserved for cancelled work to stop.
    ///
    /// The lease and the session each have a margin. Either may set the deadline, so only the smaller margin is
    /// certain. A hold that the server no longer has leaves no time at all.
    pub(crate) fn margin(&self) -> Duration {
        if self.time_left() == Some(TimeLeft::Nothing) {
            return Duration::ZERO;
        }
        let of_session = self.grant.session.iter().map(|(_, terms)| terms.effective_margin());
        of_session.fold(self.spec().terms.effective_margin(), Ord::min)
    }

    /// When the lease ends without another renewal. A session can end earlier.
    pub(super) fn end_of_lease(&self) -> Moment {
        self.deadline.get().plus(self.margin())
    }

    pub(crate) fn is_of_this_process(&self) -> bool {
        !self.users.are_inherited()
    }

    /// Whether a release that is sent `now` still undoes the grant, as is needed if the caller never takes its guard.
    ///
    /// That is always so for a hold with a lease. The permits of a counting semaphore have no owner, so the server can
    /// undo their grant only while it still remembers the request, which is certain for `RETRY_WINDOW`.
    pub(super) fn can_be_undone(&self, now: Moment) -> bool {
        self.target().spec.is_leased() || now.since(self.grant.since) < RETRY_WINDOW
    }

    pub(super) fn is_renewed(&self) -> bool {
        self.spec().terms.lease.is_renewed()
    }

    /// Whether the hold has been marked neither as lost nor as released.
    pub(crate) fn is_live(&self) -> bool {
        self.end.get().is_none()
    }

    /// Whether the keeper still keeps the hold on the server: it is live, or is healthy and waits for its work to stop.
    pub(crate) fn is_kept(&self) -> bool {
        self.last_end().is_none_or(HoldEnd::is_interruption)
    }

    /// Whether its guard has left the hold to its views. Its `lost` futures then keep no lock.
    pub(crate) fn is_left_to_views(&self) -> bool {
        matches!(self.end.get(), Some(HoldEnd::LeftToViews(_)))
    }

    fn last_end(&self) -> Option<&HoldEnd> {
        self.later_end.get().or_else(|| self.end.get())
    }

    pub(super) fn is_released(&self) -> bool {
        self.end.get().is_some_and(HoldEnd::is_release)
    }

    /// Whether the hold has ended although nothing was wrong with it.
    pub(super) fn was_healthy(&self) -> bool {
        self.time_left() == Some(TimeLeft::RestOfLease)
    }

    fn time_left(&self) -> Option<TimeLeft> {
        self.last_end().map(|end| end.rules().time_left)
    }

    /// Marks the hold as lost, unless it has already ended. An interruption does not hide the loss.
    pub(super) fn end(&self, loss: &HoldEnd) {
        if !self.end_first(loss) {
            self.end_later(loss);
        }
    }

    fn end_first(&self, why: &HoldEnd) -> bool {
        if self.end.set(why.clone()).is_err() {
            return false;
        }

        self.changed.notify_waiters();
        if !why.is_release() {
            self.lost.notify_waiters();
        }
        self.log_end_of_term(why);
        self.report(why);
        true
    }

    fn end_later(&self, why: &HoldEnd) {
        if self.is_kept() && self.later_end.set(why.clone()).is_ok() {
            self.changed.notify_waiters();
            self.report(why);
        }
    }

    /// Counts a loss that only the release has found, by a reply that arrives at `now`.
    ///
    /// After the deadline that is no loss, because the lease may have expired after the work had ended.
    pub(super) fn note_absence(&self, now: Moment) {
        if self.was_healthy() && self.target().spec.is_leased() && now < self.deadline() {
            self.report(&HoldEnd::GoneOnServer);
        }
    }

    fn report(&self, end: &HoldEnd) {
        let report = end.rules().report;
        if report == Report::Silent || !self.has_been_used.load(Ordering::Acquire) {
            return;
        }

        let (name, owner, reason) = (&self.target().name, self.owner(), end.reason());
        self.meters.count(Counted::Lost(reason.as_str()), self.users.label());
        if report == Report::Info {
            tracing::info!(%name, %owner, "ending a hold, because the keeper is closing");
        } else {
            tracing::warn!(%name, %owner, reason = reason.as_str(), detail = %reason, "lock lost");
        }
    }

    /// Logs that a candidate has got this hold as its term.
    pub(super) fn log_start_of_term(&self, term: u64) {
        self.is_term.store(true, Ordering::Relaxed);
        let name = &self.target().name;
        tracing::info!(%name, term, "became the leader");
    }

    fn log_end_of_term(&self, end: &HoldEnd) {
        if self.is_term.load(Ordering::Relaxed) {
            let name = &self.target().name;
            tracing::info!(%name, reason = end.reason().as_str(), "no longer the leader");
        }
    }

    /// Whether the hold still has the short lease of a remote hand-off.
    pub(super) fn awaits_first_renewal(&self) -> bool {
        self.is_provisional && self.deadline.get() <= self.grant.since.plus(self.grant.trusted)
    }

    /// Tells the holder to stop. Returns false if the hold has ended otherwise, as by its deadline.
    pub(super) fn interrupt(&self, why: &HoldEnd, now: Moment) -> bool {
        !self.is_lost(now) && self.end_first(why)
    }

    /// Ends a hold that has wound down, just before its release.
    pub(super) fn stop_keeping(&self) {
        self.end_later(&HoldEnd::Released);
    }

    /// Ends the hold with a [`release`](HoldEnd::is_release), or returns why it is lost by `now`.
    pub(super) fn mark_released(&self, release: &HoldEnd, now: Moment) -> Result<(), LossReason> {
        if let HoldState::Lost(reason) = self.state(now) {
            return Err(reason);
        }

        self.end_first(release);
        let loss = self.end.get().filter(|end| !end.is_release());
        loss.map_or(Ok(()), |loss| Err(loss.reason()))
    }

    /// Notes a confirmed renewal that was sent at `sent`, and on which the holder may rely for `trusted`.
    ///
    /// The deadline never moves back. A lost hold stays lost, because its holder may already have been told.
    pub(crate) fn confirm(&self, sent: Moment, trusted: Duration, now: Moment) {
        if self.is_kept_at(now) {
            let deadline = sent.plus(trusted).or_earlier(self.max_deadline());
            self.deadline.raise(deadline);
            self.doubtful_from.set(renewal_overdue(self.spec(), sent));
            self.renewals.confirmed();
            self.changed.notify_waiters();
        }
    }

    /// Counts `max_hold` from `now`. The next confirmed renewal moves the deadline.
    ///
    /// A set of locks calls this for a lock that it keeps while it waits for others, so that the wait does not use up
    /// `max_hold`.
    pub(super) fn restart_max_hold(&self, now: Moment) {
        if let (Some(span), Some(end)) = (self.spec().max_hold, &self.max_deadline)
            && !self.is_lost(now)
        {
            end.set(now.plus(span));
        }
    }

    /// Makes the hold doubtful until its next confirmed renewal, because the server may have lost it, as in a failover.
    pub(super) fn doubt(&self) {
        self.doubtful_from.set(self.grant.since);
    }

    /// Waits until `check` returns a value. It runs when the hold ends or its deadline moves, and at that deadline.
    pub(crate) async fn wait_for<T>(&self, core: &Core, check: impl Fn() -> Option<T>) -> T {
        loop {
            // Register for changes before the check, so that no change in between is missed.
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if let Some(value) = check() {
                return value;
            }

            // The timer only wakes this loop. The check decides, by the clock.
            core.timeout_at(self.deadline(), changed).await;
        }
    }

    /// Waits until the hold is marked as lost. A release does not end the wait.
    pub(super) async fn marked_lost(&self) {
        let lost = self.lost.notified();
        if self.end.get().is_none_or(HoldEnd::is_release) {
            lost.await;
        }
    }

    /// The longest lease that was ever requested for this hold. It exceeds the original lease after a longer `extend`.
    ///
    /// It bounds how long the lock can stay on the server, and so for how long a release is worth retrying.
    pub(super) fn longest_lease_ms(&self) -> u64 {
        self.longest_lease_ms.load(Ordering::Acquire)
    }

    pub(super) fn pace(&self) -> &ReplyPace {
        &self.grant.attempt.step.requests.pace
    }

    pub(super) fn request_timeout(&self, response_timeout: Duration) -> Duration {
        self.pace()
            .timeout(response_timeout, self.spec().terms.lease.duration())
    }

    /// Builds the step that renews this hold, and remembers the longest lease requested so far.
    pub(crate) fn renew_step(&self, ttl: NewTtl, kind: RenewalKind) -> Renew {
        if let NewTtl::AtLeast(lease_ms) = ttl {
            self.longest_lease_ms.fetch_max(lease_ms, Ordering::AcqRel);
        }
        Renew {
            target: Arc::clone(self.target()),
            owner: self.owner().clone(),
            kind,
            ttl,
            longest_ms: self.longest_lease_ms(),
            requests: Arc::clone(&self.grant.attempt.step.requests),
        }
    }

    pub(super) fn release_step(&self) -> Release {
        let step = &self.grant.attempt.step;
        Release {
            queue_entry: step.queue_entry().filter(|_| self.grant.may_enqueue_late),
            is_uncontended: step.is_uncontended(),
            unanswered: step.requests.if_open(),
            ..Release::new(self.target(), self.owner())
        }
    }
}

/// When a hold becomes doubtful if its last confirmed request was sent at `sent`.
///
/// A renewal is due after a third of the lease, and counts as overdue after half of it. A fixed lease has none.
fn renewal_overdue(spec: &HoldSpec, sent: Moment) -> Moment {
    if spec.terms.lease.is_renewed() {
        sent.plus(spec.terms.lease.duration() / 2)
    } else {
        Moment::MAX
    }
}
