//! Active faults: what they match, when they fire, and how often they have fired.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use super::journal::Request;
use super::matcher::{Matcher, Sight};
use crate::real_time;

/// How long [`Rule::fired`] waits.
const FIRE_TIMEOUT: Duration = Duration::from_secs(10);

/// A direction of traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Requests,
    Replies,
}

/// The directions that a fault applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ways {
    Only(Way),
    Both,
}

impl Ways {
    fn include(self, way: Way) -> bool {
        match self {
            Self::Only(only) => only == way,
            Self::Both => true,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    Delay { ways: Ways, by: Duration, jitter: Duration },
    Hold { ways: Ways },
    Drip { ways: Ways, bytes: usize, pause: Duration },
    BlackHole,
    SwallowReplyThenReset,
    CutAfterRequest,
    RepeatRequest,
}

impl Fault {
    fn concerns(self, way: Way, request: Option<&Request>) -> bool {
        match self {
            Self::Delay { ways, .. } | Self::Hold { ways } | Self::Drip { ways, .. } => ways.include(way),
            Self::BlackHole => true,
            Self::SwallowReplyThenReset => way == Way::Replies && request.is_some(),
            Self::CutAfterRequest | Self::RepeatRequest => way == Way::Requests && request.is_some(),
        }
    }
}

/// The first match at which the rule fires, and how often it fires.
#[derive(Debug, Clone, Copy)]
pub(super) struct Turns {
    pub(super) first: u64,
    pub(super) count: Option<u64>,
}

#[derive(Debug)]
pub(super) struct RuleState {
    pub(super) matcher: Matcher,
    pub(super) fault: Fault,
    pub(super) turns: Turns,
    seen: AtomicU64,
    /// Counts firings before their effect, so a test that saw the effect also sees the count.
    started: AtomicU64,
    /// Counts firings after their effect, for tests that wait for it.
    fired: watch::Sender<u64>,
    over: watch::Sender<bool>,
}

impl RuleState {
    /// Counts a match and returns whether the rule fires at it.
    fn is_due(&self) -> bool {
        let seen = self.seen.fetch_add(1, Ordering::Relaxed) + 1;
        let count = self.turns.count;
        let due = seen >= self.turns.first && count.is_none_or(|count| seen - self.turns.first < count);
        if due {
            self.started.fetch_add(1, Ordering::SeqCst);
        }
        due
    }

    pub(super) fn note_fired(&self) {
        self.fired.send_modify(|times| *times += 1);
    }

    /// Waits until the rule is removed.
    pub(super) async fn ended(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.over.subscribe().wait_for(|over| *over).await;
    }
}

/// All active rules, in creation order.
#[derive(Debug, Default)]
pub(super) struct RuleBook {
    rules: Mutex<Vec<Arc<RuleState>>>,
}

impl RuleBook {
    /// Returns the `wanted` rules that fire at this value. Every matching rule counts it.
    pub(super) fn due(
        &self,
        way: Way,
        sight: Sight,
        request: Option<&Request>,
        wanted: impl Fn(Fault) -> bool,
    ) -> Vec<Arc<RuleState>> {
        self.rules()
            .iter()
            .filter(|rule| wanted(rule.fault) && rule.fault.concerns(way, request))
            .filter(|rule| rule.matcher.chooses(sight, request) && rule.is_due())
            .cloned()
            .collect()
    }

    pub(super) fn add(book: &Arc<Self>, matcher: Matcher, fault: Fault, turns: Turns) -> Rule {
        let state = Arc::new(RuleState {
            matcher,
            fault,
            turns,
            seen: AtomicU64::new(0),
            started: AtomicU64::new(0),
            fired: watch::Sender::new(0),
            over: watch::Sender::new(false),
        });
        book.rules().push(Arc::clone(&state));
        Rule {
            state,
            book: Arc::clone(book),
        }
    }

    pub(super) fn remove_all(&self) {
        for rule in self.rules().drain(..) {
            rule.over.send_replace(true);
        }
    }

    fn remove(&self, rule: &Arc<RuleState>) {
        self.rules().retain(|other| !Arc::ptr_eq(other, rule));
        rule.over.send_replace(true);
    }

    fn rules(&self) -> MutexGuard<'_, Vec<Arc<RuleState>>> {
        self.rules.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An active fault.
///
/// Dropping this value does not end the fault. Use [`remove`](Rule::remove) or [`Proxy::clear`](super::Proxy::clear).
#[derive(Debug, Clone)]
pub struct Rule {
    state: Arc<RuleState>,
    book: Arc<RuleBook>,
}

impl Rule {
    /// Waits until the fault has taken effect at least once.
    ///
    /// # Panics
    ///
    /// If it has not after ten seconds of real time.
    pub async fn fired(&self) {
        self.fired_times(1, FIRE_TIMEOUT).await;
    }

    /// Waits until the fault has fired `times` times, for at most `timeout` of real time.
    ///
    /// # Panics
    ///
    /// If it has not by then.
    pub async fn fired_times(&self, times: u64, timeout: Duration) {
        let mut fired = self.state.fired.subscribe();
        let reached = real_time::timeout(timeout, fired.wait_for(|count| *count >= times))
            .await
            .is_ok();
        assert!(
            reached,
            "waited {timeout:?} for {:?} on {:?} to fire {times} times; it fired {} times, matched {}",
            self.state.fault,
            self.state.matcher,
            self.times_fired(),
            self.state.seen.load(Ordering::Relaxed),
        );
    }

    /// How often the fault has fired. The count rises before the effect is visible.
    #[must_use]
    pub fn times_fired(&self) -> u64 {
        self.state.started.load(Ordering::SeqCst)
    }

    /// Forwards held traffic in order and ends the rule. An alias of [`remove`](Self::remove).
    pub fn release(&self) {
        self.remove();
    }

    /// Ends the rule. Connections that are already black-holed stay dead.
    pub fn remove(&self) {
        self.book.remove(&self.state);
    }
}
