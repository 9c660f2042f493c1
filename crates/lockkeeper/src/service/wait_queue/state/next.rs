//! Decides what the dispatcher does next, and when this process leaves a contended lock to others.
//!
//! The dispatcher calls [`QueueState::next`] in a loop, and carries out the [`DispatcherStep`] that it returns. The
//! first of these rules that applies decides:
//!
//! 1. If a waiter has not picked up its guard in time, take the guard back.
//! 2. If no waiter is left, stop, once all guards are picked up.
//! 3. If this process itself holds, acquires, releases or yields the mutex, pause.
//! 4. If the pause after the last attempt has not ended, continue it.
//! 5. Otherwise make an attempt for the head. After a busy reply, subscribe first.
//!
//! This file uses four terms:
//!
//! - The *head* is the first waiter.
//! - A waiter *picks up* the guard that it was given when its future is next polled. A future that is never polled
//!   again would block the lock, hence rule 1.
//! - The *shared hold* is this process's one hold on a mutex, which moves between its callers by local hand-offs.
//! - To *yield* here means that this process pauses for the sake of others; see [`Yielding`].

use std::sync::Arc;

use super::QueueState;
use crate::base::clock::Moment;
use crate::base::timeouts::{NO_REPLY_AFTER, RetryDeadline};
use crate::engine::object::LocalCallers;
use crate::engine::{Cause, Channel, Seen, StepError, Topic};
use crate::service::attempt::Attempt;
use crate::service::hold::Hold;
use crate::service::wait_queue::waiter::LocalWaiter;
use crate::service::{HandoffBudget, Settings};

/// The most attempts that one dispatcher has in flight.
const MAX_CONCURRENT_ATTEMPTS: usize = 100;

/// The part of the queue's state that is reset when the dispatcher stops.
#[derive(Debug, Default)]
pub(super) struct DispatcherState {
    /// Always true while the queue has waiters.
    pub(super) is_running: bool,
    /// The pause before the next attempt.
    pub(super) pause: Option<DispatcherPause>,
    /// When the attempt in flight began. A waiter that times out uses this to tell an unreachable server from a busy
    /// object.
    pub(super) asks_since: Option<Moment>,
    pub(super) last_busy_reply: Option<LastBusyReply>,
    /// The attempt whose owner id waits in the server's queue. The dispatcher runs this same attempt again, so that the
    /// process keeps its position there.
    pub(super) entry: Option<Arc<Attempt>>,
    subscription: Option<(Topic, Arc<Channel>)>,
    /// The number of grants since the last attempt that found the object busy or failed. This and `freed` decide how
    /// many attempts a semaphore makes at once (see `followers`).
    pub(super) grants_in_a_row: usize,
    /// For a semaphore: the number of holds that this process has released since the last attempt.
    pub(super) freed: usize,
}

impl DispatcherState {
    fn channel(&self) -> Option<&Channel> {
        self.subscription.as_ref().map(|(_, channel)| &**channel)
    }

    /// The subscribed channel, if the server has confirmed the subscription.
    pub(super) fn live_channel(&self) -> Option<&Channel> {
        self.channel().filter(|channel| channel.is_live())
    }

    /// The number of signals received; 0 without a confirmed subscription.
    pub(super) fn signals(&self) -> u64 {
        self.live_channel().map_or(0, Channel::count)
    }
}

/// The server's latest reply that the object is busy.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastBusyReply {
    /// When the first busy reply since the last grant arrived.
    pub(super) since: Moment,
    /// When the holder's lease expires, if known.
    pub(super) expires: Option<Moment>,
    /// Until when a local try is told that the object is busy, without sending a request of its own.
    pub(super) fresh_until: Moment,
    /// Whether the object is a semaphore whose number of permits is not set.
    pub(super) is_unset: bool,
}

/// A pause of the dispatcher. It ends at `until`, or earlier if a signal arrives.
///
/// `seen` is the number of signals that had arrived before, so that only a further one ends the pause. If it is `None`,
/// signals do not end the pause.
#[derive(Clone, Copy, Debug)]
pub(in crate::service::wait_queue) struct DispatcherPause {
    pub(crate) until: Moment,
    pub(crate) seen: Option<Seen>,
}

impl DispatcherPause {
    pub(super) const fn until(until: Moment) -> Self {
        Self { until, seen: None }
    }
}

/// An instruction for the dispatcher.
#[derive(Debug)]
pub(in crate::service::wait_queue) enum DispatcherStep {
    /// Stop, and revoke the attempt that has an entry in the server's queue, if there is one. The state already counts
    /// that revocation as a release in flight.
    Stop(Option<Arc<Attempt>>),
    /// Take back the guard that this waiter did not pick up.
    TakeBack(Arc<LocalWaiter>),
    /// Sleep until the pause ends, or until the given shared hold is lost.
    Pause(DispatcherPause, Option<Arc<Hold>>),
    /// Subscribe to the topic.
    Subscribe(Topic),
    /// Try to acquire for this waiter, reserving `block` fencing tokens. At a semaphore, also try at the same time for
    /// the next `followers` waiters behind it.
    Attempt {
        waiter: Arc<LocalWaiter>,
        block: u32,
        followers: usize,
    },
}

/// The latest time at which a sleeping dispatcher must wake up, and apply its rules again.
///
/// Neither a local hand-off nor the start of a release wakes the dispatcher. Without this timer, it would not notice in
/// time that the new guard is not picked up, or that the release gets no reply.
fn next_check(settings: &Settings, now: Moment) -> Moment {
    now.plus(
        settings
            .pickup_timeout
            .min(settings.unreachable_after.max(NO_REPLY_AFTER)),
    )
}

impl QueueState {
    /// Returns the dispatcher's next step, by the rules at the top of this file.
    ///
    /// `answered` is when the server last replied to any request of the keeper.
    pub(crate) fn next(&mut self, settings: &Settings, answered: Moment, now: Moment) -> DispatcherStep {
        self.forget_lost(now);
        // On a counting semaphore, an unanswered attempt may have taken permits. The client can undo that only while
        // the server remembers the attempt. Once that time is up, fail the waiter, because a further attempt could
        // take the permits a second time.
        self.fail_in_doubt(now);
        self.not_picked_up.retain(|(waiter, _)| !waiter.has_left());
        // Rule 1. `pickup` is when the oldest such guard is taken back, or `Moment::MAX` if there is none.
        let oldest = self.not_picked_up.front();
        let pickup = oldest.map_or(Moment::MAX, |(_, since)| since.plus(settings.pickup_timeout));
        if now >= pickup
            && let Some((waiter, _)) = self.not_picked_up.pop_front()
        {
            return DispatcherStep::TakeBack(waiter);
        }
        // Rule 2.
        if self.waiters.is_empty() {
            return match pickup {
                Moment::MAX => self.stop(now),
                until => DispatcherStep::Pause(
                    DispatcherPause::until(until.min(next_check(settings, now))),
                    self.shared_hold().cloned(),
                ),
            };
        }
        // Rule 3.
        if self.target.spec.has_one_hold()
            && let Some(pause) = self.local_pause(settings, answered, now)
        {
            return DispatcherStep::Pause(pause, self.shared_hold().cloned());
        }
        // Rule 4. The pause continues if its time is not up, and no signal that would end it has arrived.
        if let Some(DispatcherPause { until, seen }) = self.dispatcher.pause
            && now < until
            && Option::zip(self.dispatcher.channel(), seen).is_none_or(|(channel, seen)| channel.is_unchanged(seen))
        {
            let until = until.min(pickup);
            return DispatcherStep::Pause(DispatcherPause { until, seen }, None);
        }
        // Rule 5.
        self.dispatcher.pause = None;
        self.attempt(settings, now)
    }

    /// The pause while this process itself holds, acquires, releases or yields a mutex. `None` if it does none of
    /// these.
    ///
    /// An attempt would be useless or unfair during that time. But a direct attempt or an unlock runs in a caller's
    /// future, which may never be polled again. So the dispatcher waits for those only for a while.
    fn local_pause(&mut self, settings: &Settings, answered: Moment, now: Moment) -> Option<DispatcherPause> {
        let next_check = next_check(settings, now);
        if let Some(deadline) = self.shared_hold().map(|hold| hold.deadline()) {
            self.dispatcher.pause = None;
            return Some(DispatcherPause::until(deadline.min(next_check)));
        }
        if let Some(since) = self.first_direct {
            // If the future of the direct attempt is no longer polled, the waiters proceed without it.
            let until = since.plus(settings.response_timeout.saturating_add(settings.pickup_timeout));
            if now < until {
                return Some(DispatcherPause::until(until));
            }
            self.first_direct = None;
        }
        if self.releasing > 0 {
            let mut retry_deadline = RetryDeadline::for_silence(settings.unreachable_after, self.releasing_since);
            if now < retry_deadline.end() {
                return Some(DispatcherPause::until(retry_deadline.end()));
            }
            // The release has had no reply for a long time. That has one of two causes:
            //
            // - The server replies to other requests, so the future of the unlock is probably not being polled.
            //   `note_answer` then postpones `retry_deadline`, the `if` below is skipped, and the waiters proceed.
            // - The server replies to nothing. In this outage, the waiters without a wait timeout fail, and the others
            //   wait on.
            retry_deadline.note_answer(answered);
            if now >= retry_deadline.end() {
                let cause = Cause::no_reply("reply", &settings.servers, now.since(retry_deadline.since));
                let error = StepError::none(cause).into_error("waiting", &self.target);
                self.fail_unlimited(&error, retry_deadline.since, settings, now);
                return Some(DispatcherPause::until(next_check));
            }
        }
        let until = self.yields_until(now)?;
        // The yield ends early once the other processes have had their turns, which their signals show. So every signal
        // must wake the dispatcher. The `false` is `in_queue`: a waiter in the server's queue would skip some signals.
        let seen = self.dispatcher.live_channel().map(|channel| channel.seen(false));
        Some(DispatcherPause { until, seen })
    }

    /// Starts an attempt for the head of the queue. After a busy reply, the dispatcher subscribes first.
    fn attempt(&mut self, settings: &Settings, now: Moment) -> DispatcherStep {
        let waiter = Arc::clone(&self.waiters[0]);
        // A waiter with the option `polling` retries on a schedule, and needs no subscription.
        let needs_signals = self.dispatcher.last_busy_reply.is_some() && waiter.request.polling.is_none();
        if needs_signals && self.wanted_channel().is_none() {
            return DispatcherStep::Subscribe(self.wanted_topic());
        }
        // Reserve tokens for local hand-offs if other local callers want the lock. A hold whose total time is limited
        // by `max_hold` is never handed off.
        let will_hand_off = self.target.hands_off_locally()
            && waiter.request.spec.max_hold.is_none()
            && (self.is_contended || self.waiters.len() > 1);
        let block = if will_hand_off { settings.handoff.block() } else { 1 };
        let followers = self.followers(&waiter);
        self.dispatcher.asks_since = Some(now);
        DispatcherStep::Attempt {
            waiter,
            block,
            followers,
        }
    }

    /// For a semaphore: how many *followers*, the waiters behind `head`, get an attempt at the same time as the head.
    ///
    /// With one attempt for each round trip, a semaphore with many permits would stay mostly unused. So the dispatcher
    /// makes as many attempts at once as are likely to be granted. That is the higher of two numbers:
    ///
    /// - The grants in a row so far. While all attempts are granted, their number thus keeps doubling.
    /// - The holds that this process has just released.
    fn followers(&mut self, head: &LocalWaiter) -> usize {
        if self.target.spec.local_callers != LocalCallers::Concurrent {
            return 0;
        }
        let likely = std::mem::take(&mut self.dispatcher.freed).max(self.dispatcher.grants_in_a_row);
        let behind = self.waiters.iter().take(likely.min(MAX_CONCURRENT_ATTEMPTS)).skip(1);
        behind.take_while(|waiter| waiter.waits_like(head)).count()
    }

    /// Resets the dispatcher's state, and returns the step that stops it.
    fn stop(&mut self, now: Moment) -> DispatcherStep {
        // `is_contended` makes attempts reserve tokens for local hand-offs. Keep it only while a caller still holds or
        // releases the lock, because that caller may soon want the lock again.
        self.is_contended &= self.releasing > 0 || !self.holds.is_empty();
        let entry = std::mem::take(&mut self.dispatcher).entry;
        if entry.is_some() {
            // The server may just have handed the lock off to this entry. Revoking the entry then releases the lock, so
            // count the revocation as a release in flight. The next attempt waits for that release, instead of finding
            // the lock busy.
            self.begin_release(now);
        }
        DispatcherStep::Stop(entry)
    }

    /// Notes that the dispatcher has subscribed to `topic`.
    pub(crate) fn subscribed(&mut self, topic: Topic, channel: &Arc<Channel>) {
        self.dispatcher.subscription = Some((topic, Arc::clone(channel)));
    }

    /// The topic whose signals wake the head of the queue.
    fn wanted_topic(&self) -> Topic {
        // Some objects, such as the fair mutex, wake one waiter at a time, on a channel named after its owner id. The
        // topic then includes the owner id of this process's entry. Otherwise all waiters share one topic.
        let entry = self.dispatcher.entry.as_ref();
        let entry = entry.filter(|_| self.target.wakes_each_waiter());
        Topic::Change {
            waiter: entry.map(|entry| entry.step.owner.clone()),
        }
    }

    /// The channel of the wanted topic, if the dispatcher has subscribed to it.
    pub(super) fn wanted_channel(&self) -> Option<&Arc<Channel>> {
        let (topic, channel) = self.dispatcher.subscription.as_ref()?;
        (*topic == self.wanted_topic()).then_some(channel)
    }
}

/// Makes this process pause after it has had a contended lock for a long time, so that other processes get it.
///
/// A process that releases and at once acquires again is usually faster than the waiters that its release wakes. So it
/// counts its *run*: its consecutive grants without a busy reply. If the run has used up the hand-off budget, and a
/// release has signalled other processes, this process sends no attempt for `Settings::yield_time`.
///
/// This pause is in the client. It is separate from the yield on the server that `ARCHITECTURE.md` describes.
#[derive(Debug, Default)]
pub(super) struct Yielding {
    /// The start of the run and its number of grants, including local hand-offs.
    run: Option<(Moment, u32)>,
    /// The end of the pause, and the signal count at which it ends early.
    pause: Option<(Moment, u64)>,
    /// How many signals the dispatcher had received when the latest release began. The early end of a pause counts from
    /// there.
    signals_at_release: u64,
}

impl Yielding {
    pub(super) fn count_grant(&mut self, now: Moment) {
        let (_, grants) = self.run.get_or_insert((now, 0));
        *grants = grants.saturating_add(1);
    }

    /// Ends the run because another process has the lock. Processes that alternate therefore never pause.
    pub(super) const fn found_busy(&mut self) {
        self.run = None;
    }

    pub(super) const fn begin_release(&mut self, signals: u64) {
        self.signals_at_release = signals;
    }

    /// Handles the reply to a release that signalled `receivers` subscribers. `is_subscribed` says if this process is
    /// one of them.
    ///
    /// Starts a pause if the run has used up the hand-off budget, and another process was signalled. A user may
    /// configure a smaller budget than the default, to have fewer local hand-offs. That should not cause more pauses,
    /// so at least the default budget applies here.
    pub(super) fn freed(&mut self, receivers: u64, is_subscribed: bool, settings: &Settings, now: Moment) {
        let Some((started, grants)) = self.run else { return };
        let (budget, least) = (settings.handoff, HandoffBudget::default());
        if grants < budget.count.max(least.count) && now.since(started) <= budget.time.max(least.time) {
            return;
        }
        self.run = None;
        if receivers > u64::from(is_subscribed) {
            // The pause ends early once each other subscriber can have had its turn. For example, with this process and
            // two others, that is after three signals: that of this release, and one for each other's release.
            self.pause = Some((now.plus(settings.yield_time), self.signals_at_release + receivers));
        }
    }

    /// The end of the current pause, given the number of signals received so far.
    pub(super) fn until(&mut self, signals: u64, now: Moment) -> Option<Moment> {
        self.pause = self.pause.filter(|&(until, enough)| now < until && signals < enough);
        self.pause.map(|(until, _)| until)
    }
}
