//! What the wait queue does after a busy reply.
//!
//! The dispatcher or the lead reports the reply to `found_busy`. The state remembers it,
//! sets the pause before the next attempt, and fails the waiters for which this was the last attempt.

use std::sync::Arc;
use std::time::Duration;

use super::QueueState;
use super::countdown::Countdown;
use super::dispatching::{DispatcherPause, LastBusyReply};
use super::place::Place;
use crate::base::clock::Moment;
use crate::engine::ticket_timing::TICKET_POLL_INTERVAL;
use crate::engine::{Busy, MAX_YIELD_US, Seen};
use crate::error::BusyCause;
use crate::service::Settings;
use crate::service::wait_queue::waiter::LocalWaiter;
use crate::service::waiting::recheck_after;

/// What starts the head's next attempt after a busy reply.
enum RetryTrigger {
    /// The head has a polling schedule, whose next pause this is. It needs no signals.
    Schedule(Duration),
    /// The first signal after `seen`, or else a timer. `is_live` says whether the subscription is confirmed.
    Signal { seen: Seen, is_live: bool },
    /// The request was sent without the right subscription, so a release may have gone unnoticed. There is no pause,
    /// and the dispatcher subscribes and retries.
    AtOnce,
}

impl QueueState {
    /// Notes that the object was busy for `waiter`, and sets the pause before the next attempt.
    ///
    /// `seen` is the count of signals from before the request, or `None` if the dispatcher had not subscribed by then.
    pub(crate) fn found_busy(
        &mut self,
        waiter: &Arc<LocalWaiter>,
        busy: Busy,
        seen: Option<Seen>,
        settings: &Settings,
        now: Moment,
    ) {
        self.note_busy_reply(waiter, busy, settings, now);
        self.last_wait = Some(now);
        if busy.cause == BusyCause::PermitsNotSet {
            self.note_missing_total();
        }

        // `waiter` may have left while its request was in flight. The reply need not apply to the new head, which may
        // want fewer permits, for example. That head then gets its own attempt without a pause.
        let Some(head) = self.waiters.front() else { return };
        if !Arc::ptr_eq(head, waiter) && !self.can_take_over(head, waiter) {
            return;
        }

        match self.retry_trigger(head.next_poll_pause(), seen) {
            RetryTrigger::Schedule(pause) => {
                let pause = cap_for_ticket(cap_for_yield(pause, busy), busy);
                self.dispatcher.pause = Some(DispatcherPause::until(now.plus(pause)));
            }
            RetryTrigger::Signal { seen, is_live } => {
                let recheck = recheck_after(settings, &self.target, busy, is_live);
                let pause = if is_live {
                    recheck
                } else {
                    cap_for_ticket(recheck, busy)
                };
                self.dispatcher.pause = Some(DispatcherPause {
                    until: Some(now.plus(pause)),
                    seen: Some(seen),
                });
                self.dispatcher.countdown = busy.rank.map(|rank| Countdown::new(rank, recheck, now));
            }
            RetryTrigger::AtOnce => {}
        }

        self.fail_exhausted(busy.cause);
    }

    fn note_busy_reply(&mut self, waiter: &LocalWaiter, busy: Busy, settings: &Settings, now: Moment) {
        let since = self.busy_since().unwrap_or(now);
        self.attempt_answered(now);
        self.mode.found_busy();

        // A direct attempt has claimed no place before its request. Its caller spends its whole wait in this one.
        let place = Place::taken_for(waiter, waiter.since);
        self.dispatcher.place.get_or_insert(place).found_busy();

        let expires = busy.time_left_ms.map(|left| now.plus(Duration::from_millis(left)));
        let recheck = now.plus(settings.recheck_plain);
        self.dispatcher.last_busy_reply = Some(LastBusyReply {
            since,
            expires,
            fresh_until: recheck.or_earlier(expires),
            cause: busy.cause,
        });
    }

    fn retry_trigger(&self, poll_pause: Option<Duration>, seen: Option<Seen>) -> RetryTrigger {
        if let Some(pause) = poll_pause {
            RetryTrigger::Schedule(pause)
        } else if let Some(seen) = seen
            && let Some(channel) = self.wanted_channel()
        {
            let is_live = channel.is_live();
            RetryTrigger::Signal { seen, is_live }
        } else {
            RetryTrigger::AtOnce
        }
    }

    /// Notes a busy reply to a side attempt. The head's pause stays as it is.
    pub(super) fn side_attempt_found_busy(&mut self, now: Moment) {
        self.last_busy = now;
        self.last_wait = Some(now);
        self.mode.found_busy();
    }

    /// Notes that the attempt for a follower (`followers.rs`) was not granted. It affects no waiter.
    pub(crate) fn follower_not_granted(&mut self) {
        self.mode.found_busy();
    }

    /// Since when the dispatcher has found the object busy, without a grant in between.
    pub(crate) fn busy_since(&self) -> Option<Moment> {
        self.dispatcher.last_busy_reply.map(|busy| busy.since)
    }

    /// When the waiters last found the object busy, unless an attempt has failed since.
    pub(crate) fn found_busy_at(&self) -> Option<Moment> {
        (self.dispatcher.last_busy_reply.is_some() && self.failures.is_none()).then_some(self.last_busy)
    }

    /// Ends the pause after a busy reply, because the last attempt of `waiter` is due.
    ///
    /// A waiter cannot overtake the head, so the head's attempt counts for it. So does one that is already in flight.
    pub(crate) fn begin_last_attempt(&mut self, waiter: &Arc<LocalWaiter>) {
        self.on_last_attempt.push(Arc::clone(waiter));
        if self.failures.is_none() {
            self.dispatcher.pause = None;
        }
        self.wake_dispatcher();
    }

    /// Fails the waiters that are on their last attempt, because the object is busy.
    pub(super) fn fail_exhausted(&mut self, cause: BusyCause) {
        for waiter in std::mem::take(&mut self.on_last_attempt) {
            if let Some(limit) = waiter.request.attempt_limit
                && self.leave(&waiter)
            {
                self.commands.fail.push((waiter, limit.exhausted(&self.target, cause)));
            }
        }
    }
}

/// Shortens a poller's pause so that it ends just after a possible yield.
///
/// During a yield the lock is free, but this waiter gets a busy reply whose `time_left` is the rest of the yield. The
/// reply looks like any other, so any `time_left` up to the longest yield may mean a yield.
fn cap_for_yield(pause: Duration, busy: Busy) -> Duration {
    match busy.time_left_ms {
        Some(left) if left <= MAX_YIELD_US / 1_000 => pause.min(Duration::from_millis(left + 1)),
        _ => pause,
    }
}

/// Shortens the pause of a waiter without signals, so that it cannot sleep through the turn of its ticket.
fn cap_for_ticket(pause: Duration, busy: Busy) -> Duration {
    let has_ticket = busy.rank.is_some();
    if has_ticket {
        pause.min(TICKET_POLL_INTERVAL)
    } else {
        pause
    }
}
