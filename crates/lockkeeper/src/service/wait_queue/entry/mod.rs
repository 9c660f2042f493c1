//! How a waiter is represented in the server's queue. A dispatcher chooses its mode once, when it starts.
//!
//! | mode | objects | what it adds |
//! |---|---|---|
//! | [`PerProcess`] | the ordinary mutex, where the server hands it off | a second subscription, for the hand-off |
//! | [`PerCaller`] | the fair mutex | only the earliest local waiter polls |
//! | [`Passive`] | all others | nothing |
//!
//! A queue entry belongs to the owner id of one attempt. So in every mode, the dispatcher sends that attempt again
//! after a busy reply, because a new one would lose the position.

mod per_caller;
mod per_process;

use std::sync::Arc;
use std::time::Duration;

use self::per_caller::PerCaller;
use self::per_process::PerProcess;
use super::WaitQueue;
use super::state::QueueState;
use crate::base::clock::Moment;
use crate::base::kind::ObjectKind;
use crate::engine::{Channel, Seen};
use crate::service::attempt::{Attempt, AttemptOutcome, Grant, Request};

pub(super) fn mode_of(queue: &Arc<WaitQueue>) -> Box<dyn EntryMode> {
    if queue.target.hands_off_remotely() {
        Box::new(PerProcess::of(queue))
    } else if queue.target.spec.kind == ObjectKind::FairMutex {
        Box::new(PerCaller::of(queue))
    } else {
        Box::new(Passive)
    }
}

/// Lets a lead that will wait ask for a queue entry, where that needs no subscription.
pub(super) fn request_directly(queue: &WaitQueue, attempt: &mut Attempt, request: &Request, started: Moment) {
    // The entry of an ordinary mutex on Redis stands for the whole process, and a release drops it unless the process
    // is subscribed. So the dispatcher asks for that one.
    if queue.target.wakes_each_waiter() || !queue.target.hands_off_locally() {
        attempt.request_entry(&queue.core.settings, started);
    }
    if per_caller::accepts_handoff(queue, request) {
        attempt.accept_fair_handoff(&queue.core.settings);
    }
}

/// The rules in which the modes differ. `releases` is the channel to which the dispatcher has subscribed.
pub(super) trait EntryMode: Send + Sync {
    // Decisions.

    /// Whether the server has confirmed every subscription that a waiter needs.
    fn is_subscribed(&self, releases: Option<&Channel>) -> bool {
        releases.is_some_and(Channel::is_live)
    }

    fn may_enqueue(&self, _gets_signals: bool) -> bool {
        true
    }

    /// How soon after a busy reply the entry needs another attempt, even without a signal.
    fn retry_within(&self, _attempt: &Attempt, _is_kept: bool, _releases: Option<&Channel>) -> Option<Duration> {
        None
    }

    /// Processes the unread notices, and returns the grant if one of them is a usable remote hand-off.
    fn take_handoff(&mut self, _releases: Option<&Channel>, _now: Moment) -> Option<Grant> {
        None
    }

    /// A second channel whose signals end a pause, and how many of them were already read.
    fn notices(&self) -> Option<(&Channel, u64)> {
        None
    }

    // Events.

    fn will_subscribe(&mut self) {}

    fn subscribed(&self, _state: &mut QueueState, _releases: &Channel) {}

    fn attempt_ended(&mut self, _outcome: &AttemptOutcome, _releases: Option<&Channel>) {}

    /// The state has set the pause after a busy reply to a subscribed waiter.
    fn paused(&self, _state: &mut QueueState, _seen: Seen) {}

    fn granted(&mut self) {}
}

/// The waiter has no entry, or one that its ordinary attempts maintain.
struct Passive;

impl EntryMode for Passive {}
