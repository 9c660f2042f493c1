//! A rule gives a fault to matching calls on the simulated network.
//!
//! A test creates a rule with the builder `Faults`. The rule *fires* each time that it applies its fault. The test can
//! wait for that, count the firings, and remove the rule.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::call::Call;
use super::fault::Fault;
use super::matcher::Matcher;

/// How long [`Rule::fired`] waits, in virtual time.
const FIRE_TIMEOUT: Duration = Duration::from_hours(1);

/// Which of the matching calls a rule fires at, counted from 1. For example, `2..=2` is only the second match.
pub(super) type Turns = RangeInclusive<u64>;

/// What a rule does to a call.
#[derive(Clone, Copy, Debug)]
pub(super) enum Effect {
    Fault(Fault),
    HoldRequest,
    HoldReply,
}

/// One direction of a call's journey. The rules are applied to each leg separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leg {
    Request,
    Reply,
    Signal,
}

/// A fault that is installed on the network. Dropping this value does not remove the fault.
#[derive(Clone, Debug)]
pub struct Rule(Arc<RuleState>);

#[derive(Debug)]
struct RuleState {
    matcher: Matcher,
    effect: Effect,
    turns: Turns,
    matched: AtomicU64,
    fired: AtomicU64,
    is_removed: AtomicBool,
    on_firing: Notify,
    on_removal: Notify,
}

impl Rule {
    pub(super) fn new(matcher: Matcher, effect: Effect, turns: Turns) -> Self {
        Self(Arc::new(RuleState {
            matcher,
            effect,
            turns,
            matched: AtomicU64::new(0),
            fired: AtomicU64::new(0),
            is_removed: AtomicBool::new(false),
            on_firing: Notify::new(),
            on_removal: Notify::new(),
        }))
    }

    /// Waits until the rule has fired.
    ///
    /// A rule for requests fires when the request is sent. A rule for replies fires when the request has run.
    ///
    /// # Panics
    /// If the rule has not fired after an hour of virtual time.
    pub async fn fired(&self) {
        self.fired_times(1).await;
    }

    /// Like [`fired`](Self::fired), for this many firings.
    pub async fn fired_times(&self, times: u64) {
        let fired = async {
            while self.times_fired() < times {
                self.0.on_firing.notified().await;
            }
        };
        let has_fired = timeout(FIRE_TIMEOUT, fired).await.is_ok();
        assert!(has_fired, "{self:?} did not fire {times} times");
    }

    /// How often the rule has fired.
    pub fn times_fired(&self) -> u64 {
        self.0.fired.load(Ordering::Relaxed)
    }

    /// Ends the rule, and forwards the messages that it held back, in order. An alias of [`remove`](Self::remove).
    pub fn release(&self) {
        self.remove();
    }

    /// Ends the rule.
    pub fn remove(&self) {
        self.0.is_removed.store(true, Ordering::Relaxed);
        self.0.on_removal.notify_waiters();
    }

    pub(super) fn is_removed(&self) -> bool {
        self.0.is_removed.load(Ordering::Relaxed)
    }

    pub(super) async fn removed(&self) {
        if !self.is_removed() {
            self.0.on_removal.notified().await;
        }
    }

    /// Counts the call if it matches. Returns the rule's effect if this is one of the matches at which the rule fires.
    pub(super) fn fire(&self, call: &Call, leg: Leg) -> Option<Effect> {
        let state = &*self.0;
        if !self.concerns(leg) || !state.matcher.matches(call) {
            return None;
        }

        let turn = state.matched.fetch_add(1, Ordering::Relaxed) + 1;
        if !state.turns.contains(&turn) {
            return None;
        }

        state.fired.fetch_add(1, Ordering::Relaxed);
        state.on_firing.notify_waiters();
        Some(state.effect)
    }

    /// Whether the rule applies to this leg of a call.
    fn concerns(&self, leg: Leg) -> bool {
        let is_for_replies = match self.0.effect {
            Effect::Fault(fault) => fault.concerns_reply(),
            Effect::HoldRequest => false,
            Effect::HoldReply => true,
        };

        match leg {
            Leg::Request => !is_for_replies,
            Leg::Reply => is_for_replies,
            Leg::Signal => {
                is_for_replies || matches!(self.0.effect, Effect::Fault(Fault::Lose)) || self.0.matcher.names_signals()
            }
        }
    }
}
