//! The mode of an ordinary mutex: the process has at most one hold, which its callers use one after another.
//!
//! While the process holds, acquires or releases the mutex, its other callers send no request. When a caller unlocks,
//! the next waiter gets a new guard for the same hold, until the hand-off budget is used up.

use std::sync::Arc;

use super::fairness_pause::FairnessPause;
use super::{LocalMode, Obstacle, QueueView, Route};
use crate::base::clock::Moment;
use crate::base::timeouts::RetryDeadline;
use crate::base::token::Token;
use crate::engine::{Audience, Target};
use crate::service::Settings;
use crate::service::attempt::{Request, WaitTimeout};
use crate::service::hold::{Hold, HoldState};
use crate::service::wait_queue::state::dispatching::{AttemptPlan, DispatcherPause, DispatcherState};
use crate::service::wait_queue::state::{DirectRole, Holds};

#[derive(Debug)]
pub(super) struct SharedMutex {
    hands_off_locally: bool,
    /// The number of guards that the current hold has had.
    tokens_used: u32,
    budget_since: Moment,
    /// Whether a caller has had to wait for another local caller since the queue was last empty.
    is_contended: bool,
    fairness: FairnessPause,
}

impl SharedMutex {
    pub(super) fn of(target: &Target) -> Self {
        Self {
            hands_off_locally: target.hands_off_locally(),
            tokens_used: 0,
            budget_since: Moment::ZERO,
            is_contended: false,
            fairness: FairnessPause::default(),
        }
    }
}

impl LocalMode for SharedMutex {
    fn shared_hold<'a>(&self, holds: &'a Holds) -> Option<&'a Arc<Hold>> {
        only_hold(holds)
    }

    /// A try can lead too, because a later caller would only find the mutex held by that try.
    fn admit(&mut self, queue: &QueueView<'_>, request: &Request, now: Moment) -> Route {
        let is_taken = !queue.holds.is_empty() || queue.has_lead;
        if !is_taken && queue.is_idle() && self.fairness_pause_end(queue.dispatcher, now).is_none() {
            return Route::Direct(DirectRole::Lead);
        }
        if request.wait_timeout == WaitTimeout::Try {
            return known_busy(queue, now).unwrap_or(Route::Direct(DirectRole::Side));
        }

        self.is_contended |= is_taken || queue.releasing_since.is_some();
        Route::Queue
    }

    /// An unlock runs in a caller's future, which may never be polled again. So the dispatcher waits only for a while.
    fn obstacle(
        &mut self,
        queue: &QueueView<'_>,
        settings: &Settings,
        answered: Moment,
        now: Moment,
    ) -> Option<Obstacle> {
        if let Some(hold) = only_hold(queue.holds) {
            return Some(Obstacle::Held {
                deadline: hold.deadline(),
            });
        }

        if let Some(since) = queue.releasing_since {
            let mut silence = RetryDeadline::for_silence(settings.unreachable_after, since);
            if now < silence.end() {
                return Some(Obstacle::Pause(DispatcherPause::until(silence.end())));
            }

            // If the server replies to other requests, the unlock's future is probably not being polled.
            silence.note_answer(answered);
            if now >= silence.end() {
                return Some(Obstacle::Outage { since: silence.since });
            }
        }

        let until = Some(self.fairness_pause_end(queue.dispatcher, now)?);
        // The signals of the other processes' releases can end this pause early.
        let seen = queue
            .dispatcher
            .live_channel()
            .map(|channel| channel.seen(Audience::All));
        Some(Obstacle::Pause(DispatcherPause { until, seen }))
    }

    fn fairness_pause_end(&mut self, dispatcher: &DispatcherState, now: Moment) -> Option<Moment> {
        self.fairness.until(dispatcher.signals(), now)
    }

    fn plan_attempt(&mut self, queue: &QueueView<'_>, settings: &Settings) -> AttemptPlan {
        let waiters = queue.waiters;
        let is_wanted_again = self.is_contended || waiters.len() > 1;
        let mut plan = AttemptPlan::SINGLE;
        if self.hands_off_locally && is_wanted_again && waiters[0].request.spec.max_hold.is_none() {
            plan.block = settings.handoff.block();
        }
        plan
    }

    fn next_token(&mut self, hold: &Hold) -> Token {
        let token = hold.grant.first_token + u64::from(self.tokens_used);
        self.tokens_used += 1;
        Token::new(token)
    }

    fn token_for_waiter(&mut self, hold: &Hold, settings: &Settings, now: Moment) -> Option<Token> {
        let is_handoff = self.tokens_used > 0;
        if is_handoff {
            let is_in_budget =
                self.tokens_used < hold.grant.block && now.since(self.budget_since) <= settings.handoff.time;
            // The next caller would get only the rest of a `max_hold`.
            if !is_in_budget || hold.spec().max_hold.is_some() {
                return None;
            }
            self.fairness.count_grant(now);
        }
        Some(self.next_token(hold))
    }

    fn granted(&mut self, hold: &Hold, now: Moment) {
        self.tokens_used = 0;

        // When the hand-off budget starts depends on the lease:
        //
        // - With a renewed lease, it starts when the grant arrives, so that a slow network does not use it up.
        // - With a fixed lease, it starts when the lease does. The key expires one lease plus one budget after that. If
        //   the budget started later, the last local hand-off would leave its caller less than a full lease.
        self.budget_since = if hold.is_renewed() { now } else { hold.grant.since };
        self.fairness.count_grant(now);
    }

    fn found_busy(&mut self) {
        self.fairness.found_busy();
    }

    fn release_began(&mut self, dispatcher: &DispatcherState) {
        self.fairness.begin_release(dispatcher.signals());
    }

    fn freed(&mut self, receivers: u64, dispatcher: &mut DispatcherState, settings: &Settings, now: Moment) {
        let is_subscribed = dispatcher.live_channel().is_some();
        self.fairness.freed(receivers, is_subscribed, settings, now);
    }

    fn release_ended(&mut self, queue: &QueueView<'_>) {
        self.is_contended &= !queue.waiters.is_empty();
    }

    fn dispatcher_stopped(&mut self, queue: &QueueView<'_>) {
        // A caller that still holds or releases the lock may soon want it again.
        self.is_contended &= queue.releasing_since.is_some() || !queue.holds.is_empty();
    }
}

/// Each local hand-off asks several times, so this builds no iterator.
fn only_hold(holds: &Holds) -> Option<&Arc<Hold>> {
    Some(holds.first_key_value()?.1)
}

/// The result of a try that needs no request.
fn known_busy(queue: &QueueView<'_>, now: Moment) -> Option<Route> {
    if let Some(hold) = only_hold(queue.holds) {
        // Only the server knows whether a doubtful hold still exists.
        return (hold.state(now) == HoldState::Held).then(|| Route::Busy(Some(hold.deadline().since(now))));
    }

    // If the dispatcher has just found the lock busy, a request could succeed only by overtaking the waiters.
    let busy = queue.dispatcher.last_busy_reply?;
    let is_fresh = !queue.waiters.is_empty() && now < busy.fresh_until;
    is_fresh.then(|| Route::Busy(busy.expires.map(|expires| expires.since(now))))
}
