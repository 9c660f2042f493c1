//! What the dispatcher does next.

use std::sync::Arc;

use super::QueueState;
use crate::base::clock::Moment;
use crate::engine::{Seen, Topic};
use crate::error::{Effect, Error};
use crate::service::attempt::Attempt;
use crate::service::core::Settings;
use crate::service::hold::Hold;
use crate::service::wait_queue::waiter::Waiter;

/// What to wait for: the moment, or a signal that is not among those `seen`.
#[derive(Clone, Copy, Debug)]
pub(in crate::service::wait_queue) struct Pause {
    pub(in crate::service::wait_queue) until: Moment,
    pub(in crate::service::wait_queue) seen: Option<Seen>,
}

impl Pause {
    pub(super) const fn until(until: Moment) -> Self {
        Self { until, seen: None }
    }
}

/// What the dispatcher does next.
#[derive(Debug)]
pub(in crate::service::wait_queue) enum Next {
    /// Nobody waits any more. The attempt has an entry in the server's queue that is to be given up.
    Stop(Option<Arc<Attempt>>),
    /// Takes a turn back that its caller did not pick up.
    TakeBack(Arc<Waiter>),
    /// Waits, also for a change of the hold.
    Pause(Pause, Option<Arc<Hold>>),
    Subscribe(Topic),
    /// Asks the server for this caller, and for so many tokens.
    Attempt {
        waiter: Arc<Waiter>,
        block: u32,
    },
}

impl QueueState {
    pub(in crate::service::wait_queue) fn is_deserted(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(in crate::service::wait_queue) fn next(&mut self, settings: &Settings, now: Moment) -> Next {
        self.forget_lost(now);
        self.not_picked_up.retain(|(waiter, _)| !waiter.has_left());
        let pickup = self
            .not_picked_up
            .front()
            .map_or(Moment::FAR, |(_, since)| since.plus(settings.pickup_timeout));
        if now >= pickup
            && let Some((waiter, _)) = self.not_picked_up.pop_front()
        {
            return Next::TakeBack(waiter);
        }
        if self.waiters.is_empty() {
            return match pickup {
                Moment::FAR => self.stop(now),
                until => Next::Pause(Pause::until(until), self.shared_hold().cloned()),
            };
        }
        if self.target.spec.has_one_hold()
            && let Some(next) = self.next_of_shared(settings, now)
        {
            return next;
        }
        if let Some(pause) = self.pause
            && now < pause.until
            && self.is_unsignalled(pause)
        {
            let until = pause.until.min(pickup);
            return Next::Pause(Pause { until, ..pause }, None);
        }
        self.pause = None;
        self.attempt(settings, now)
    }

    /// What the dispatcher waits for while this process has the lock, gives it back, or leaves it to others.
    fn next_of_shared(&mut self, settings: &Settings, now: Moment) -> Option<Next> {
        // Callers get their turns without the dispatcher, and some may not pick them up.
        let retry_after = now.plus(settings.pickup_timeout);
        if let Some(hold) = self.shared_hold().cloned() {
            self.pause = None;
            let until = hold.deadline().min(retry_after);
            return Some(Next::Pause(Pause::until(until), Some(hold)));
        }
        if let Some(since) = self.first_direct {
            // If its caller is not polled to the end, the others go on without it.
            let window = self
                .waiters
                .iter()
                .map(|one| one.request.attempt_window(settings))
                .max();
            let window = window.unwrap_or_default().max(settings.response_limit);
            let until = since.plus(window.saturating_add(settings.pickup_timeout));
            if now < until {
                return Some(Next::Pause(Pause::until(until), None));
            }
            self.first_direct = None;
        }
        if self.releasing > 0 {
            let patience = self.releasing_since.plus(settings.unreachable_after);
            if now < patience {
                return Some(Next::Pause(Pause::until(patience), None));
            }
            let silence = now.since(self.releasing_since);
            self.fail_unlimited(self.releasing_since, settings, now, |_| Error::Unreachable {
                doing: "waiting",
                detail: format!("a release had no answer for {silence:?}"),
                effect: Effect::None,
            });
            return Some(Next::Pause(Pause::until(retry_after), None));
        }
        let until = self.yields_until(now)?;
        let seen = self.live_channel().map(|channel| channel.seen(false));
        Some(Next::Pause(Pause { until, seen }, None))
    }

    fn attempt(&mut self, settings: &Settings, now: Moment) -> Next {
        let first = Arc::clone(&self.waiters[0]);
        if self.busy.is_some() && first.request.polling.is_none() && !self.is_subscribed() {
            return Next::Subscribe(self.wanted_topic());
        }
        let is_shared = self.target.spec.hands_off_locally()
            && first.request.spec.longest.is_none()
            && (self.is_contended || self.waiters.len() > 1);
        self.asked = Some(now);
        Next::Attempt {
            waiter: first,
            block: if is_shared { settings.turn.block() } else { 1 },
        }
    }

    fn stop(&mut self, now: Moment) -> Next {
        self.is_dispatching = false;
        self.is_contended &= self.releasing > 0 || !self.holds.is_empty();
        self.topic = None;
        self.channel = None;
        self.pause = None;
        self.busy = None;
        self.refusal = None;
        let entry = self.entry.take();
        if entry.is_some() {
            // The lock may have been handed off to it just now.
            self.begin_release(now);
        }
        Next::Stop(entry)
    }

    fn is_unsignalled(&self, pause: Pause) -> bool {
        match (&self.channel, pause.seen) {
            (Some(channel), Some(seen)) => channel.is_unchanged(seen),
            _ => true,
        }
    }
}
