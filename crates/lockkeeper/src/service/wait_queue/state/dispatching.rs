//! What the queue's state knows about its dispatcher, and the instructions that it gives to it.

use std::sync::Arc;

use super::cohort::Cohort;
use super::countdown::Countdown;
use super::place::Place;
use crate::base::clock::Moment;
use crate::engine::{Channel, Seen, Topic};
use crate::error::BusyCause;
use crate::service::attempt::Attempt;
use crate::service::hold::Hold;
use crate::service::wait_queue::waiter::LocalWaiter;

/// The part of the queue's state that is reset when the dispatcher stops.
#[derive(Debug, Default)]
pub(super) struct DispatcherState {
    /// Always true while the queue has waiters.
    pub(super) is_running: bool,
    /// The pause before the next attempt.
    pub(super) pause: Option<DispatcherPause>,
    /// Whether a semaphore's total must be stored before the next attempt (`total.rs`).
    pub(super) is_declaration_due: bool,
    pub(super) declared_at: Option<Moment>,
    /// Set with a pause that waits for signals, if the waiter has a ticket.
    pub(super) countdown: Option<Countdown>,
    /// When the attempt in flight began. A waiter that times out uses this to tell an unreachable server from a busy
    /// object.
    pub(super) asks_since: Option<Moment>,
    /// When a lead began that the dispatcher has stopped waiting for, until the dispatcher's first attempt has ended. If
    /// that fails too, the outage counts from then.
    pub(super) overdue_lead_since: Option<Moment>,
    pub(super) last_busy_reply: Option<LastBusyReply>,
    /// The attempt whose owner id waits in the server's queue. The dispatcher runs this same attempt again, so that the
    /// process keeps its position there.
    pub(super) entry: Option<Arc<Attempt>>,
    /// Set from the first attempt until the dispatcher gets a grant. Readers keep it until their cohort has entered.
    pub(super) place: Option<Place>,
    pub(super) cohort: Option<Cohort>,
    pub(super) subscription: Option<(Topic, Arc<Channel>)>,
}

impl DispatcherState {
    pub(super) fn count_signals(&mut self, now: Moment) {
        if let Some(countdown) = &mut self.countdown
            && let Some(pause) = &mut self.pause
            && let Some((_, channel)) = &self.subscription
            && let Some(seen) = &mut pause.seen
            && let Some(until) = countdown.count(seen, channel, now)
        {
            pause.until = Some(until);
        }
    }

    pub(super) fn channel(&self) -> Option<&Channel> {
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
    pub(super) cause: BusyCause,
}

/// A pause of the dispatcher. It ends at `until` or at the first signal after `seen`, whichever of them it has.
#[derive(Clone, Copy, Debug)]
pub(in crate::service::wait_queue) struct DispatcherPause {
    pub(crate) until: Option<Moment>,
    pub(crate) seen: Option<Seen>,
}

impl DispatcherPause {
    pub(super) const fn until(until: Moment) -> Self {
        Self {
            until: Some(until),
            seen: None,
        }
    }

    pub(crate) fn is_over(&self, now: Moment) -> bool {
        self.until.is_some_and(|until| now >= until)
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
    Subscribe(Topic),
    /// Declare a semaphore's total, although nobody waits.
    DeclareTotal,
    Attempt(Arc<LocalWaiter>, AttemptPlan),
}

/// What the dispatcher asks for in one round.
#[derive(Debug)]
pub(in crate::service::wait_queue) struct AttemptPlan {
    /// How many fencing tokens the head's attempt reserves.
    pub(crate) block: u32,
    /// The waiters behind the head that get an attempt at the same time.
    pub(crate) followers: Vec<Arc<LocalWaiter>>,
}

impl AttemptPlan {
    pub(crate) const SINGLE: Self = Self {
        block: 1,
        followers: Vec::new(),
    };
}
