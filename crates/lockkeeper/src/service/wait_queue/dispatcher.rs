//! The dispatcher: the background task that acquires the object for the *head*, the first waiter of a wait queue.
//!
//! It runs a loop. It asks the queue's state what to do next (`state/next.rs`), and then subscribes, sends an attempt
//! or sleeps. A grant comes from an attempt or from a remote hand-off, and goes to the waiter that is the head at that
//! time. The dispatcher starts with the first waiter, and stops when the queue is empty.
//!
//! It runs on the keeper's thread. If the head sent its own requests, a caller whose future is not polled, or whose
//! runtime has ended, would block all waiters behind it.
//!
//! This file uses these terms:
//!
//! - An *attempt* is an acquire step with an owner id of its own (`service/attempt/`).
//! - A *queue entry* represents a waiter in the queue on the server. It belongs to the owner id of one attempt. So
//!   after a busy reply the dispatcher keeps that attempt and sends it again, because a new one would lose the
//!   position.
//! - A *notice* is a message about a remote hand-off.
//! - A subscription is *live* once the server has confirmed it.
//! - A waiter *polls* when it retries on a timer, and not because of a signal.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};

use super::poll_order::PollPosition;
use super::revocation::Revocation;
use super::state::{DispatcherPause, DispatcherStep, QueueState};
use super::waiter::LocalWaiter;
use super::{HoldEnding, WaitQueue};
use crate::base::clock::Moment;
use crate::base::lease::whole_milliseconds;
use crate::base::task::join_all;
use crate::engine::{MAX_YIELD_US, Notice, Seen, Starving, Subscription, Topic};
use crate::service::attempt::{Attempt, AttemptOutcome, Grant, Request};
use crate::service::hold::Hold;
use crate::service::traffic::RequestClass;
use crate::service::waiting::confirmation;
use crate::service::{OnDrop, lock};

/// The time that a poll may take to reach the server. `attempt_for` adds it when it tells the server for how long to
/// expect this waiter's next poll.
const POLL_ALLOWANCE: Duration = Duration::from_millis(100);

/// A process is *starving* if it finds the object busy for this long, although there are releases meanwhile.
///
/// It then asks the server for priority.
const STARVING_AFTER: Duration = Duration::from_secs(1);

/// After starving for this long, a process reports a random waiting time instead of the true one.
///
/// The server gives the priority to the longest wait. But the process that has waited longest may never be able to use
/// its turn, because its requests arrive too late or it wants too many permits. With true times, it would keep the
/// priority forever. Random times act like drawing lots, and let the priority move among the processes.
const LOTS_AFTER: Duration = Duration::from_secs(10);

/// Spawns the dispatcher of a queue.
pub(super) fn start(queue: &Arc<WaitQueue>) {
    let dispatcher = Dispatcher {
        queue: Arc::clone(queue),
        subscription: None,
        handoff_subscription: None,
        handoffs_seen: 0,
        was_handed_off: false,
        position: None,
        starving_id: None,
        has_warned: false,
    };
    queue.core.executor.spawn(dispatcher.run());
}

struct Dispatcher {
    queue: Arc<WaitQueue>,
    /// The subscription to releases of the object.
    subscription: Option<Subscription>,
    /// The subscription to the *process channel*, on which the server announces remote hand-offs to this process.
    handoff_subscription: Option<Subscription>,
    /// How many signals the channel for notices had received when `read_handoffs` last ran. A higher count means that a
    /// notice may be unread, and so ends a pause.
    handoffs_seen: u64,
    /// Whether the notice of a remote hand-off has arrived, even one whose grant needed a confirming request. `attempt`
    /// uses this to recognize a grant that no signal has announced.
    was_handed_off: bool,
    /// For a fair mutex: this waiter's position among the waiters of this process.
    ///
    /// Each caller of a fair mutex has a queue and a dispatcher of its own. Only the first of them polls, because the
    /// others cannot be next (`poll_order.rs`).
    position: Option<PollPosition>,
    /// The random id with which this dispatcher asks the server for priority.
    starving_id: Option<u32>,
    /// Whether the dispatcher has logged that the semaphore's permits are not set.
    ///
    /// A wait without a timeout never returns an error for that, so only the log can show it.
    has_warned: bool,
}

impl Dispatcher {
    async fn run(mut self) {
        let queue = Arc::clone(&self.queue);
        loop {
            let now = queue.core.now();
            if let Some(grant) = self.read_handoffs(now) {
                self.granted(grant, now);
                continue;
            }
            let answered = queue.core.last_answer(&queue.target.name);
            match queue.update_at(now, |state| state.next(&queue.core.settings, answered, now)) {
                DispatcherStep::Stop(None) => return,
                // The last waiter has left, but its queue entry is still on the server, so revoke it. With `in_order`,
                // the queue's next acquire waits for the reply to that release, and so cannot overtake it.
                DispatcherStep::Stop(Some(entry)) => return Revocation::of_attempt(&queue, &entry).in_order().start(),
                // A waiter was given a guard, but its future has not been polled in time to pick it up. Take the guard
                // back, so that the others need not wait. Dropping it hands the lock off or releases it.
                DispatcherStep::TakeBack(waiter) => {
                    if let Some(guard) = waiter.take_back(now) {
                        tracing::debug!(name = %queue.target.name, "taking back a guard that was not picked up");
                        drop(guard);
                    }
                }
                DispatcherStep::Pause(pause, hold) => self.pause(pause, hold.as_deref()).await,
                DispatcherStep::Subscribe(topic) => self.subscribe(topic).await,
                DispatcherStep::Attempt {
                    waiter,
                    block,
                    followers,
                } => self.attempt_with_followers(&waiter, block, followers).await,
            }
        }
    }

    /// Sleeps until the pause ends, a signal arrives, the queue changes or `hold` is lost.
    async fn pause(&self, pause: DispatcherPause, hold: Option<&Hold>) {
        if pause.until <= self.queue.core.clock_now() {
            return;
        }
        let signalled = async {
            match (&self.subscription, pause.seen) {
                (Some(subscription), Some(seen)) => subscription.channel().signalled(seen).await,
                _ => pending().await,
            }
        };
        let handed_off = async {
            match &self.handoff_subscription {
                Some(process) => process.channel().changed(self.handoffs_seen).await,
                None => pending().await,
            }
        };
        // `hold` is the current hold of a local caller. Its loss ends the pause, but its release does not. The next
        // acquire must wait for the reply to that release, and that reply wakes the dispatcher anyway.
        let hold_lost = async {
            let Some(hold) = hold else { return pending().await };
            hold.marked_lost().await;
        };
        tokio::select! {
            biased;
            () = handed_off => {}
            () = signalled => {}
            () = hold_lost => {}
            () = self.queue.changed.notified() => {}
            () = self.queue.core.sleep_until(pause.until), if pause.until < Moment::MAX => {}
        }
    }

    /// Makes the attempt for the head, and at the same time one for each of `followers` waiters behind it.
    ///
    /// Only a semaphore has followers, because it can serve several waiters at once. Each grant is used as soon as it
    /// arrives. `block` is the number of fencing tokens that the head's attempt reserves.
    async fn attempt_with_followers(&mut self, waiter: &Arc<LocalWaiter>, block: u32, followers: usize) {
        let queue = Arc::clone(&self.queue);
        let followers = join_all((0..followers).map(|_| queue.attempt_for_follower(&waiter.request)));
        let head = pin!(self.attempt(waiter, block));
        match select(head, followers).await {
            // The head's attempt has ended first. Wait for the others too, but cancel them if no waiter is left.
            Either::Left(((), followers)) => drop(select(followers, pin!(queue.empties())).await),
            Either::Right((_, head)) => head.await,
        }
    }

    /// Makes one attempt for the head of the queue, and reports the outcome to the state.
    ///
    /// If all waiters leave meanwhile, the attempt is cancelled and its owner id is revoked.
    async fn attempt(&mut self, waiter: &Arc<LocalWaiter>, block: u32) {
        let attempt = self.attempt_for(waiter, block);
        *lock(&attempt.starving) = self.starving();
        let (queue, core) = (&self.queue, &self.queue.core);
        // Read the signal count before sending, so that a signal which overtakes the reply is not missed. For a waiter
        // with a queue entry, `seen` leaves out the signal that starts a yield, because a yield is for other clients.
        let subscription = self.subscription.as_ref();
        let seen = subscription.map(|subscription| subscription.channel().seen(attempt.has_entry()));
        let retry_deadline = lock(&queue.state).retry_deadline(&waiter.request, &core.settings, core.clock_now());
        let outcome = tokio::select! {
            biased;
            outcome = attempt.run_in_turn(core, RequestClass::Waiter, retry_deadline) => outcome,
            () = self.queue.empties() => return queue.revoke_in_order(&attempt),
        };
        let now = core.now();
        // Whether any hand-off or release message has reached this dispatcher.
        let was_woken =
            self.was_handed_off || subscription.is_some_and(|subscription| subscription.channel().messages() > 0);
        // For a fair mutex, the outcome also concerns the other waiters of this process, which rely on this one to
        // poll.
        match (&outcome, &mut self.position) {
            (AttemptOutcome::Failed(_), Some(position)) => position.report_failure(),
            // The lock was granted although no signal came. The server may have lost its queue, and then it will not
            // wake the next waiter either. So that waiter polls at once.
            (AttemptOutcome::Granted(_), Some(position)) if !was_woken => position.next_poll = Duration::ZERO,
            (AttemptOutcome::Busy(_), position) => PollPosition::follow_entry(position, queue, attempt.replied_at()),
            _ => {}
        }
        if matches!(outcome, AttemptOutcome::Busy(busy) if busy.is_unset)
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(name = %queue.target.name, "waiting for a semaphore whose permits are not set");
        }
        match outcome {
            AttemptOutcome::Granted(grant) => self.granted(grant, now),
            AttemptOutcome::Busy(mut busy) => queue.update(|state| {
                // `keep_entry` keeps an attempt with a queue entry for the next request. It revokes any other attempt
                // that may have left something on the server.
                let is_kept = state.keep_entry(&attempt);
                if let Some(again) = self.next_entry_ms(&attempt, is_kept) {
                    busy.retry_after = Some(busy.retry_after.map_or(again, |sooner| sooner.min(again)));
                }
                state.count_attempt(waiter);
                state.found_busy(waiter, busy, seen, &core.settings, now);
                self.leave_polling_to_first(state, seen);
            }),
            AttemptOutcome::Failed(failures) => queue.update(|state| {
                state.keep_entry(&attempt);
                state.failed(waiter, failures, &core.settings, now);
            }),
        }
    }

    /// After a busy reply: within how many milliseconds the next attempt is due for the sake of the queue entry.
    ///
    /// Returns 1 for "at once". The cases are:
    ///
    /// - The waiter has an entry. It still polls, in case the lock was handed off to a process that never reacts.
    /// - The attempt was revoked, and its entry with it (`is_kept` is false). The waiter needs a new entry at once.
    /// - The waiter has no entry yet. It asks for one as soon as its subscriptions are live.
    /// - The waiter does not use remote hand-offs. The result is `None`.
    fn next_entry_ms(&self, attempt: &Attempt, is_kept: bool) -> Option<u64> {
        if self.queue.target.hands_off_remotely() && attempt.has_entry() {
            // A revoked queue entry is replaced at once.
            return Some(if is_kept { attempt.retry_after_ms() } else { 1 });
        }
        // The attempt did not ask for an entry, because a subscription was not live yet. An entry needs both the lock's
        // channel and the process channel. If both are live by now, ask at once. Otherwise check again soon.
        self.handoff_subscription.as_ref()?;
        let unsubscribed = whole_milliseconds(self.queue.core.settings.recheck_unsubscribed);
        Some(if self.is_subscribed() { 1 } else { unsubscribed })
    }

    /// Suspends the polling of a fair waiter that is not the first of its process.
    fn leave_polling_to_first(&self, state: &mut QueueState, seen: Option<Seen>) {
        // The first waiter may leave right after `is_first` has returned false, and then resumes this waiter's polling.
        // That cannot happen too early, before the suspension below, because resuming needs the lock on `state`, which
        // the caller of this function holds.
        if let Some(seen) = seen.filter(|_| self.position.as_ref().is_some_and(|own| !own.is_first())) {
            state.suspend_polling(seen);
        }
    }

    fn granted(&mut self, grant: Grant, now: Moment) {
        self.position = None;
        self.queue.serve_head(grant, now);
    }

    /// Reuses the attempt that has the queue entry if it suits the waiter. Otherwise prepares a new one.
    fn attempt_for(&self, waiter: &LocalWaiter, block: u32) -> Arc<Attempt> {
        let queue = &self.queue;
        let request = &waiter.request;
        // Whether signals will wake this waiter, so that it does not depend on polling.
        let gets_signals = request.polling.is_none() && self.is_subscribed();
        // Ask for an entry for a remote hand-off only if the notice of that hand-off can reach this process.
        let may_enqueue = !queue.target.hands_off_remotely() || (gets_signals && self.handoff_subscription.is_some());
        if let Some(entry) = queue.update(QueueState::take_entry) {
            if may_enqueue && entry.suits(request, block) {
                // A grant's deadline counts from the attempt's first request. The earlier requests were not granted, so
                // forget them. Otherwise a waiter that had waited 20 seconds would have only 10 left of a lease of 30.
                entry.step.requests.forget_answered();
                return entry;
            }
            queue.revoke(&entry);
        }
        let mut attempt = Attempt::new(&queue.core, &queue.target, request, block);
        if may_enqueue {
            attempt.request_entry(&queue.core.settings, waiter.since);
        }
        // A waiter that depends on polling would never find a contended lock free. So after a busy reply it asks the
        // server for yields: for the next `polls_for` milliseconds, releases occasionally leave the lock free. That
        // time covers two pauses between polls, and one request's way to the server.
        let busy_since = lock(&queue.state).busy_since();
        if let Some((since, pause)) = busy_since.zip(self.poll_pause(request, gets_signals)) {
            attempt.step.polls_for = whole_milliseconds(pause.saturating_mul(2).saturating_add(POLL_ALLOWANCE));
            // With `yields`, the waiter gets a busy reply during a yield. But a yield is meant for waiters that poll,
            // so they normally clear the flag. It is set in two cases:
            //
            // - The waiter gets signals, and polls only because other libraries release without one.
            // - The process has only just begun to wait. Its own release may have started the yield, so it must leave
            //   the lock to the others.
            attempt.step.yields =
                gets_signals || queue.core.clock_now().since(since) < Duration::from_micros(MAX_YIELD_US);
        }
        Arc::new(attempt)
    }

    /// The request for priority, if this process is starving.
    ///
    /// A process that has seen no release is not starving. It is only waiting for one long hold.
    fn starving(&mut self) -> Option<Starving> {
        let waited = self.queue.core.clock_now().since(lock(&self.queue.state).busy_since()?);
        let has_seen_release = self.subscription.as_ref()?.channel().messages() > 0;
        (has_seen_release && waited >= STARVING_AFTER).then(|| Starving {
            id: *self.starving_id.get_or_insert_with(|| fastrand::u32(..)),
            waited: whole_milliseconds(if waited < LOTS_AFTER {
                waited
            } else {
                LOTS_AFTER.mul_f64(1.0 + fastrand::f64())
            }),
        })
    }

    /// Whether the dispatcher has subscribed, and the server has confirmed all its subscriptions.
    fn is_subscribed(&self) -> bool {
        let is_live = |subscription: &Subscription| subscription.channel().is_live();
        self.subscription.as_ref().is_some_and(is_live) && self.handoff_subscription.iter().all(is_live)
    }

    /// The longest pause between the attempts of a waiter that depends on polling, without jitter.
    ///
    /// Returns `None` if the waiter can rely on signals.
    fn poll_pause(&self, request: &Request, gets_signals: bool) -> Option<Duration> {
        let settings = &self.queue.core.settings;
        match request.polling {
            Some(polling) => Some(polling.longest_pause()),
            None if self.queue.target.spec.may_be_released_without_signal() => Some(settings.recheck_plain),
            None => (!gets_signals).then_some(settings.recheck_unsubscribed),
        }
    }

    /// Processes the unread notices, and returns the grant if one of them is a usable remote hand-off.
    ///
    /// Notices arrive on the process channel. For a fair mutex, they arrive on the waiter's own channel.
    fn read_handoffs(&mut self, now: Moment) -> Option<Grant> {
        let channel = match &self.handoff_subscription {
            Some(process) => process.channel(),
            None => self.position.as_ref().and(self.subscription.as_ref())?.channel(),
        };
        // Read the count first, so that a later message ends the next pause.
        self.handoffs_seen = channel.count();
        let apply = |message: Notice| {
            self.was_handed_off |= matches!(message, Notice::Granted(..));
            self.queue.update(|state| state.apply_notice(message, now))
        };
        std::iter::from_fn(|| channel.next_notice()).find_map(apply)
    }

    /// Subscribes, and waits briefly for the confirmation.
    async fn subscribe(&mut self, topic: Topic) {
        let (core, target) = (&self.queue.core, &self.queue.target);
        if target.hands_off_remotely() && self.handoff_subscription.is_none() {
            let process = core.owners.process();
            let subscription = core.engine.subscribe(target, &Topic::Handoff { process });
            // Earlier messages were for waiters that have left.
            while subscription.channel().next_notice().is_some() {}
            self.handoff_subscription = Some(subscription);
        }
        if target.queues_each_caller() {
            // A fair mutex on Redis: order this waiter among the local ones by the server's time of its queue entry.
            let enqueued = lock(&self.queue.state).entry_confirmed_at();
            self.position = enqueued.map(|stamp| PollPosition::new(&self.queue, stamp));
        }
        let subscription = core.engine.subscribe(target, &topic);
        tokio::select! {
            biased;
            () = confirmation(core, target, subscription.channel()) => {}
            () = self.queue.empties() => {}
        }
        let mut state = lock(&self.queue.state);
        let channel = subscription.channel();
        state.subscribed(topic, channel);
        // A waiter normally retries after subscribing, because it may have missed a signal. On Redis, a fair waiter
        // behind another local waiter cannot have missed its turn. So it skips that request, and sleeps until a signal.
        //
        // On a store with sessions, `queues_each_caller` is false. There even such a waiter retries, because it may
        // have missed the signal that its entry was lost.
        if target.queues_each_caller() && channel.messages() == 0 {
            let has_entry = true;
            self.leave_polling_to_first(&mut state, Some(channel.seen(has_entry)));
        }
        drop(state);
        self.subscription = Some(subscription);
    }
}

impl WaitQueue {
    /// Waits until the queue has no waiters.
    ///
    /// Only the dispatcher may call this. It waits on `changed`, so any other caller would take away notifications that
    /// are meant for the dispatcher.
    async fn empties(&self) {
        while lock(&self.state).has_waiters() {
            self.changed.notified().await;
        }
    }

    /// Gives a grant to the head of the queue, or releases it if no waiter can use it.
    fn serve_head(self: &Arc<Self>, grant: Grant, now: Moment) {
        let attempt = Arc::clone(&grant.attempt);
        let Some(hold) = self.install(grant, now) else {
            // The grant had expired when it arrived.
            return self.revoke_in_order(&attempt);
        };
        if !self.hand_off(&hold, now) && self.end_hold(&hold, HoldEnding::Release, now).is_ok() {
            self.release_in_background(&hold);
        }
    }

    /// Makes an additional attempt for a semaphore, beside that of the head. It has no queue entry, and reports no
    /// error.
    ///
    /// Every grant goes to the current head of the queue, so the order of the replies does not matter.
    async fn attempt_for_follower(self: &Arc<Self>, request: &Request) {
        let retry_deadline = lock(&self.state).retry_deadline(request, &self.core.settings, self.core.clock_now());
        // A semaphore has no local hand-off, so the attempt reserves no further fencing tokens.
        let block = 1;
        let attempt = Arc::new(Attempt::new(&self.core, &self.target, request, block));
        let cancelled = OnDrop::new(|| self.revoke_in_order(&attempt));
        let outcome = attempt
            .run_in_turn(&self.core, RequestClass::Waiter, retry_deadline)
            .await;
        cancelled.disarm();
        if let AttemptOutcome::Granted(grant) = outcome {
            return self.serve_head(grant, self.core.now());
        }
        // The more attempts in a row are granted, the more followers the next round gets. This one was not granted, so
        // start that count again.
        lock(&self.state).end_grants_in_a_row();
        if attempt.needs_revocation() {
            self.revoke(&attempt);
        }
    }
}
