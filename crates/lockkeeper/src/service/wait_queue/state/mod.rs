//! The rules of the wait queue, as a state machine.
//!
//! Each event is a method of [`QueueState`], and gets the current time as an argument if it needs it. The method
//! returns its decision, and lists its side effects as [`QueueCommands`], which the queue runs afterwards. Nothing here
//! reads a clock, sends a request or wakes a task, so tests can try every short sequence of events.
//!
//! - This file handles callers that arrive and leave, holds, local hand-offs and releases.
//! - `attempts.rs` handles attempts that were not granted.
//! - `next.rs` decides what the dispatcher does next.
//!
//! Some terms recur:
//!
//! - The *head* is the first waiter.
//! - The *shared hold* is this process's one hold on a mutex, which its callers use one after another.
//! - A waiter *picks up* the guard that it was given when its future is next polled.
//! - A *fixed lease* is one that is never renewed.
//! - `max_hold` is a caller's option that limits the total time of a hold, including its renewals.
//! - A hold is *doubtful* while a renewal is overdue or after a failover, until the server confirms it.
//! - To *yield* here means that this process sends no attempt for a while, so that other processes get the lock. It is
//!   separate from the yield on the server that `ARCHITECTURE.md` describes.

mod attempts;
mod next;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

pub(super) use self::next::{DispatcherPause, DispatcherStep};
use self::next::{DispatcherState, Yielding};
use super::waiter::LocalWaiter;
use crate::base::clock::Moment;
use crate::base::timeouts::Backoff;
use crate::base::token::Token;
use crate::engine::object::LocalCallers;
use crate::engine::{Released, Target};
use crate::error::Error;
use crate::service::Settings;
use crate::service::attempt::{Attempt, Request, WaitTimeout};
use crate::service::hold::{Hold, HoldState};
use crate::service::retry::FailureStreak;

/// Everything that one wait queue knows about its waiters, its holds and its requests in flight.
#[derive(Debug)]
pub(super) struct QueueState {
    target: Arc<Target>,
    /// The waiters, in the order in which they are served.
    waiters: VecDeque<Arc<LocalWaiter>>,
    /// The holds of this process. A mutex has at most one, the *shared hold*.
    holds: Vec<Arc<Hold>>,
    /// Former shared holds that are lost, but not yet released. A closing keeper gives their work time to stop too.
    lost_holds: Vec<Arc<Hold>>,
    /// The number of guards that the shared hold has had. Each has used one of its reserved fencing tokens.
    tokens_used: u32,
    /// The start of the hand-off budget of the shared hold.
    budget_since: Moment,
    /// The waiters that may not have picked up their guard yet, each with the time at which it was given the guard.
    ///
    /// A future that is never polled again would keep the lock forever. So the dispatcher takes such a guard back after
    /// `Settings::pickup_timeout`.
    not_picked_up: VecDeque<(Arc<LocalWaiter>, Moment)>,
    dispatcher: DispatcherState,
    /// The number of direct attempts in flight.
    direct_attempts: u32,
    /// When the *first direct attempt* began, while it is in flight. That is the attempt of a caller which found no
    /// other local caller holding or awaiting the mutex.
    ///
    /// Later callers wait for its outcome instead of sending requests of their own. Tries do not wait.
    first_direct: Option<Moment>,
    /// The number of releases in flight.
    releasing: u32,
    /// Since when at least one release has been in flight without a break.
    releasing_since: Moment,
    /// The result of the last release since the last grant.
    pub(super) last_release: Option<ReleaseOutcome>,
    /// When the object was last known to be held, by this process or another.
    last_busy: Moment,
    /// The failed requests since the last grant or busy reply.
    failures: Option<FailureStreak>,
    /// For a counting semaphore: the waiters whose attempt has failed, but may have taken permits.
    ///
    /// Those permits never expire, so the client must return them. It can do that only while the server still stores
    /// the attempt's result. After that time `fail_in_doubt` fails the waiter, because a further attempt could take the
    /// permits a second time.
    in_doubt: Vec<(Arc<LocalWaiter>, FailureStreak)>,
    /// The pauses after failed attempts.
    backoff: Backoff,
    /// Whether a caller has had to wait for another local caller since the queue was last empty.
    ///
    /// Attempts then reserve a block of tokens, so that the hold can be handed off locally.
    is_contended: bool,
    /// Makes this process yield after a long series of grants.
    yielding: Yielding,
    pub(super) commands: QueueCommands,
}

/// The side effects of an event. The queue runs them in this order, after unlocking the state.
#[derive(Debug, Default)]
pub(super) struct QueueCommands {
    /// An attempt whose owner id must be revoked.
    pub(super) revoke: Option<Arc<Attempt>>,
    /// The waiters that get an error.
    pub(super) fail: Vec<(Arc<LocalWaiter>, Error)>,
    pub(super) start_dispatcher: bool,
    pub(super) wake_dispatcher: bool,
}

/// The decision for a caller that has just arrived.
#[derive(Debug)]
pub(super) enum Admission {
    /// The caller makes a direct attempt. With `first`, later callers wait for its outcome (`first_direct`).
    Direct { first: bool },
    /// The caller waits in the queue.
    Queued(Arc<LocalWaiter>),
    /// A `try` call fails without a request. The value is the holder's remaining time, if known.
    Busy(Option<Duration>),
}

impl QueueState {
    pub(super) fn new(target: Arc<Target>) -> Self {
        Self {
            target,
            waiters: VecDeque::new(),
            holds: Vec::new(),
            lost_holds: Vec::new(),
            tokens_used: 0,
            budget_since: Moment::from_nanos(0),
            not_picked_up: VecDeque::new(),
            dispatcher: DispatcherState::default(),
            direct_attempts: 0,
            first_direct: None,
            releasing: 0,
            releasing_since: Moment::from_nanos(0),
            last_release: None,
            last_busy: Moment::ZERO,
            failures: None,
            in_doubt: Vec::new(),
            backoff: Backoff::new(),
            is_contended: false,
            yielding: Yielding::default(),
            commands: QueueCommands::default(),
        }
    }

    // Callers.

    /// Decides whether a new caller sends a request, waits or fails at once.
    pub(super) fn arrive(&mut self, request: &Request, now: Moment) -> Admission {
        self.forget_lost(now);
        let is_try = request.wait_timeout == WaitTimeout::Try;
        let is_idle = self.waiters.is_empty() && !self.dispatcher.is_running;
        // Earlier failures concerned callers that have left.
        if is_idle {
            self.failures = None;
            self.in_doubt.clear();
        }
        // Each branch either returns, or falls through to queue the caller. There are three cases:
        //
        // - The first branch: each caller needs its own hold, as at a semaphore.
        // - The second branch: the object is a mutex, and this process holds it.
        // - All other branches: the object is a mutex, and this process does not hold it.
        if !self.target.spec.has_one_hold() {
            if is_try || is_idle {
                return self.begin_direct(false);
            }
        } else if let Some(hold) = self.shared_hold() {
            if is_try {
                return match hold.state(now) {
                    HoldState::Held => Admission::Busy(Some(hold.deadline().since(now))),
                    // Only the server knows whether a doubtful hold still exists.
                    _ => self.begin_direct(false),
                };
            }
            self.is_contended = true;
        } else if is_try
            && self.has_waiters()
            && let Some(busy) = self.dispatcher.last_busy_reply
            && now < busy.fresh_until
        {
            // The dispatcher has just found the lock busy, so the try gets the same reply. A request of its own could
            // succeed only by overtaking the waiters.
            return Admission::Busy(busy.expires.map(|expires| expires.since(now)));
        } else if is_idle && self.first_direct.is_none() && self.yields_until(now).is_none() {
            // No other local caller is ahead, and the process is not yielding. So this is the first direct attempt.
            self.first_direct = Some(now);
            return self.begin_direct(true);
        } else if is_try {
            return self.begin_direct(false);
        } else {
            // The caller will be queued. If another local caller is releasing or acquiring right now, that shows local
            // contention.
            self.is_contended |= self.releasing > 0 || self.first_direct.is_some();
        }
        // A running dispatcher has nothing to do for a caller behind another waiter or a local holder.
        if !self.dispatcher.is_running || (self.waiters.is_empty() && self.shared_hold().is_none()) {
            self.start_or_wake_dispatcher();
        }
        let attempts_made = 0;
        let waiter = LocalWaiter::new(request.clone(), now, attempts_made);
        self.waiters.push_back(Arc::clone(&waiter));
        Admission::Queued(waiter)
    }

    /// Counts a direct attempt as in flight until [`end_direct`](Self::end_direct).
    pub(super) const fn begin_direct(&mut self, first: bool) -> Admission {
        self.direct_attempts += 1;
        Admission::Direct { first }
    }

    pub(super) const fn end_direct(&mut self, first: bool) {
        self.direct_attempts -= 1;
        if first {
            self.first_direct = None;
            self.wake_dispatcher();
        }
    }

    /// Removes a waiter that timed out or was cancelled.
    pub(super) fn leave(&mut self, waiter: &Arc<LocalWaiter>) {
        if self.remove(waiter) == Some(0) {
            // The head has left. The dispatcher may be pausing because that waiter got a busy reply. The pause goes on
            // if the new head would get the same reply: both waiters want the same hold, and both wait for signals
            // (`waits_like`). Otherwise end the pause, so that the new head gets an attempt.
            if !self.waiters.front().is_some_and(|next| next.waits_like(waiter)) {
                self.dispatcher.pause = None;
            }
            self.wake_dispatcher();
        }
    }

    /// Removes a waiter, and returns its position if it was still queued.
    fn remove(&mut self, waiter: &Arc<LocalWaiter>) -> Option<usize> {
        let index = self.waiters.iter().position(|other| Arc::ptr_eq(other, waiter))?;
        self.waiters.remove(index).map(|_| index)
    }

    /// The holds, and the number of callers that are queued or making a direct attempt.
    pub(super) fn users(&self) -> (Vec<Arc<Hold>>, usize) {
        (self.holds.clone(), self.waiters.len() + self.direct_attempts as usize)
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Fails all waiters because the keeper is closing.
    pub(super) fn dismiss(&mut self) {
        self.fail_waiters(&Error::Closed, &|_| true);
        self.wake_dispatcher();
    }

    /// Fails each waiter that has no wait timeout, once an outage has lasted for the setting `unreachable_after`.
    ///
    /// A waiter that arrived during the outage counts from its own arrival.
    fn fail_unlimited(&mut self, error: &Error, outage_since: Moment, settings: &Settings, now: Moment) {
        self.fail_waiters(error, &|waiter| {
            let waited = now.since(outage_since.max(waiter.since));
            waiter.request.wait_timeout == WaitTimeout::Unlimited && waited >= settings.unreachable_after
        });
    }

    fn fail_waiters(&mut self, error: &Error, is_affected: &dyn Fn(&LocalWaiter) -> bool) {
        for waiter in std::mem::take(&mut self.waiters) {
            if is_affected(&waiter) {
                self.commands.fail.push((waiter, error.clone()));
            } else {
                self.waiters.push_back(waiter);
            }
        }
    }

    const fn start_or_wake_dispatcher(&mut self) {
        self.wake_dispatcher();
        self.commands.start_dispatcher |= !self.dispatcher.is_running;
        self.dispatcher.is_running = true;
    }

    const fn wake_dispatcher(&mut self) {
        self.commands.wake_dispatcher |= self.dispatcher.is_running;
    }

    // Holds.

    /// The hold on a mutex, which local callers use one after another.
    fn shared_hold(&self) -> Option<&Arc<Hold>> {
        self.holds.first().filter(|_| self.target.spec.has_one_hold())
    }

    /// The shared hold, if its deadline has passed but it is not yet marked as lost.
    pub(super) fn expired(&self, now: Moment) -> Option<Arc<Hold>> {
        let hold = self.shared_hold()?;
        (hold.is_live() && now >= hold.deadline()).then(|| Arc::clone(hold))
    }

    /// Forgets a lost shared hold, so that the next caller acquires under a new owner id.
    fn forget_lost(&mut self, now: Moment) {
        if self
            .shared_hold()
            .is_some_and(|hold| hold.is_lost(now) && !hold.is_released())
        {
            self.lost_holds.append(&mut self.holds);
            self.not_picked_up.clear();
        }
    }

    /// Adds a new hold. Returns the previous shared hold, which the new grant proves to be gone from the server.
    pub(super) fn install(&mut self, hold: &Arc<Hold>, now: Moment) -> Option<Arc<Hold>> {
        let mut replaced = None;
        if self.target.spec.has_one_hold() {
            replaced = self.holds.pop();
            self.lost_holds.extend(replaced.clone());
            self.tokens_used = 0;
            // When the hand-off budget starts depends on the lease:
            //
            // - With a renewed lease, it starts when the grant arrives, so that a slow network does not use it up.
            // - With a fixed lease, it starts when the lease does (`grant.since`). The key expires one lease plus one
            //   budget after that. If the budget started later, the last local hand-off would leave its caller less
            //   than a full lease.
            self.budget_since = if hold.is_renewed() { now } else { hold.grant.since };
            self.not_picked_up.clear();
        }
        self.holds.push(Arc::clone(hold));
        self.attempt_answered(now);
        self.last_release = None;
        self.dispatcher.grants_in_a_row = self.dispatcher.grants_in_a_row.saturating_add(1);
        self.yielding.count_grant(now);
        replaced
    }

    /// Forgets the outcome of earlier attempts, after a grant or a busy reply.
    fn attempt_answered(&mut self, now: Moment) {
        // First fail the waiters whose attempts are too old to undo, because `in_doubt` is cleared below.
        self.fail_in_doubt(now);
        self.last_busy = now;
        self.dispatcher.asks_since = None;
        self.failures = None;
        self.in_doubt.clear();
        self.backoff.reset();
        self.dispatcher.last_busy_reply = None;
        self.dispatcher.pause = None;
    }

    /// Takes the fencing token for the next guard of `hold`.
    pub(super) fn next_token(&mut self, hold: &Hold) -> Token {
        let token = hold.grant.first_token + u64::from(self.tokens_used);
        // Only a shared hold has several guards. For other objects `tokens_used` stays 0.
        self.tokens_used += u32::from(self.target.spec.has_one_hold());
        Token::new(token)
    }

    /// Removes the head of the queue if it may use `hold`, and returns it with its fencing token.
    ///
    /// The head must want a hold with the same properties. For the first guard of a hold, that is all. Each later guard
    /// is a local hand-off, which has three more conditions:
    ///
    /// - One of the reserved fencing tokens is unused.
    /// - The hand-off budget has time left.
    /// - The hold has no `max_hold`, of which the next caller would get only the rest.
    pub(super) fn hand_off(
        &mut self,
        hold: &Arc<Hold>,
        settings: &Settings,
        now: Moment,
    ) -> Option<(Arc<LocalWaiter>, Token)> {
        if self.waiters.front()?.request.spec != *hold.spec() || self.position_of(hold).is_none() {
            return None;
        }
        if self.tokens_used > 0 {
            let is_in_budget =
                self.tokens_used < hold.grant.block && now.since(self.budget_since) <= settings.handoff.time;
            if !is_in_budget || hold.spec().max_hold.is_some() {
                return None;
            }
            self.yielding.count_grant(now);
            self.not_picked_up.clear();
        }
        let next = self.waiters.pop_front()?;
        self.not_picked_up.push_back((Arc::clone(&next), now));
        Some((next, self.next_token(hold)))
    }

    fn position_of(&self, hold: &Arc<Hold>) -> Option<usize> {
        self.holds.iter().position(|other| Arc::ptr_eq(other, hold))
    }

    /// Removes a hold whose release the caller sends next. That release counts as in flight from now on.
    pub(super) fn release_hold(&mut self, hold: &Arc<Hold>, now: Moment) {
        self.remove_hold(hold, now);
        self.begin_release(now);
    }

    /// Removes a hold without a release for which the waiters must wait.
    pub(super) fn abandon_hold(&mut self, hold: &Arc<Hold>, now: Moment) {
        self.remove_hold(hold, now);
        self.wake_dispatcher();
    }

    fn remove_hold(&mut self, hold: &Arc<Hold>, now: Moment) {
        let Some(index) = self.position_of(hold) else {
            return self.lost_holds.retain(|other| !Arc::ptr_eq(other, hold));
        };
        self.holds.swap_remove(index);
        self.last_busy = now;
        if self.target.spec.has_one_hold() {
            self.not_picked_up.clear();
        }
    }

    /// The holds whose release has not begun, whether they are valid or lost.
    pub(super) fn unreleased_holds(&self) -> impl Iterator<Item = &Arc<Hold>> {
        self.holds.iter().chain(&self.lost_holds)
    }

    // Releases.

    /// Counts a release as in flight until [`released`](Self::released). The waiters of a mutex wait for it, because an
    /// acquire that overtook it would find the lock busy.
    pub(super) fn begin_release(&mut self, now: Moment) {
        if self.releasing == 0 {
            self.releasing_since = now;
        }
        self.releasing += 1;
        self.yielding.begin_release(self.dispatcher.signals());
    }

    /// Handles the reply to a release, or `None` if the client stopped trying.
    pub(super) fn released(&mut self, reply: Option<Released>, settings: &Settings, now: Moment) {
        self.releasing = self.releasing.saturating_sub(1);
        // `NotThere` is also the reply when a release only removes a waiter's entry from the server's queue. It must
        // not replace the result of releasing a real hold.
        self.last_release = match reply {
            Some(Released::NotThere) => self.last_release.or(Some(ReleaseOutcome::NothingHeld)),
            Some(_) => Some(ReleaseOutcome::Freed),
            None => Some(ReleaseOutcome::Unconfirmed),
        };
        if let Some(Released::Freed { receivers }) = reply {
            // `Concurrent` means a semaphore, which many local callers can hold at once.
            if self.target.spec.local_callers == LocalCallers::Concurrent && self.dispatcher.is_running {
                self.dispatcher.freed = self.dispatcher.freed.saturating_add(1);
                // This process has freed permits itself, so its waiters need not wait for the release's signal, which
                // may come much later. End the dispatcher's pause early if both of these hold:
                // - This is at least the second such release since the dispatcher's last attempt (`freed`).
                // - The pause is a wait for a signal (`seen` is set).
                if self.dispatcher.freed > 1 {
                    self.dispatcher.pause.take_if(|pause| pause.seen.is_some());
                }
            }
            // `receivers` counts the subscribers that got the release's signal, which may include this process. If
            // others are among them, they are waiting, and this process may have to yield.
            let is_subscribed = self.dispatcher.live_channel().is_some();
            self.yielding.freed(receivers, is_subscribed, settings, now);
        }
        self.is_contended &= self.has_waiters();
        self.wake_dispatcher();
    }

    /// Until when this process leaves the lock to other processes. `None` if it may acquire now.
    pub(super) fn yields_until(&mut self, now: Moment) -> Option<Moment> {
        self.yielding.until(self.dispatcher.signals(), now)
    }

    /// Whether an attempt may still be granted. A running dispatcher counts, because it may have a request in flight or
    /// an entry in the server's queue.
    pub(super) const fn is_attempting(&self) -> bool {
        self.dispatcher.is_running || self.direct_attempts > 0
    }

    pub(super) const fn is_releasing(&self) -> bool {
        self.releasing > 0
    }
}

/// How a release ended. The variants are ordered, so that the greatest of several outcomes is the one to report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReleaseOutcome {
    /// There was no hold, as when the release only removed a waiter.
    NothingHeld,
    Freed,
    /// The server refused the release, or has not replied.
    Unconfirmed,
}
