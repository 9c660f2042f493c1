//! What is known of one owner text on each node.
//!
//! The nodes have clocks of their own, so no moment of "the server's time" speaks for all of them. Each node has its own
//! [`InFlightRequests`], on its own clock, and is *clean* when a release was answered there later than anything that could still give
//! this owner something. The copies of the step itself know only two moments: [`OPEN`], until which something may come to
//! life as long as a node is not clean, and [`CLOSED`], the time of a release after which all of them are.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::Notify;

use crate::base::owner::Owner;
use crate::engine::InFlightRequests;

/// Until when something of an owner could come to life while any node is not clean.
pub(super) const OPEN: u64 = u64::MAX - 1;

/// The time of a release that finds every node clean.
pub(super) const CLOSED: u64 = u64::MAX;

/// One owner text on all nodes.
#[derive(Debug)]
pub(super) struct Ballot {
    votes: Box<[Vote]>,
    /// The token of the hold, once a majority granted it; a repeat gets the same.
    tokens: Mutex<Option<Arc<[u64]>>>,
    /// A majority granted, or may have: whoever waits may have taken this for a hold.
    counted: AtomicBool,
    released: AtomicBool,
    /// Told when that is set.
    given_up: Notify,
    /// Told when a node has answered a release.
    answered: Notify,
    step: Weak<InFlightRequests>,
    known: bool,
}

/// One owner text on one node. Times are the node's.
#[derive(Debug)]
struct Vote {
    requests: Arc<InFlightRequests>,
    /// The last time at which it was seen to have a record.
    held_at: AtomicU64,
    /// The last time at which a release was answered.
    released_at: AtomicU64,
    freed: AtomicBool,
    /// Requests for a record that are not over: on their way, or yet to be sent, as when there is no connection.
    asking: AtomicU32,
    /// Releases on their way.
    releasing: AtomicU32,
}

impl Ballot {
    fn new(nodes: usize, step: Weak<InFlightRequests>) -> Self {
        let vote = || Vote {
            requests: Arc::new(InFlightRequests::new()),
            held_at: AtomicU64::new(0),
            released_at: AtomicU64::new(0),
            freed: AtomicBool::new(false),
            asking: AtomicU32::new(0),
            releasing: AtomicU32::new(0),
        };
        Self {
            votes: (0..nodes).map(|_| vote()).collect(),
            tokens: Mutex::default(),
            counted: AtomicBool::new(true),
            released: AtomicBool::new(false),
            given_up: Notify::new(),
            answered: Notify::new(),
            step,
            known: true,
        }
    }

    /// An owner of which nothing is known: it may have something anywhere.
    pub(super) fn unknown(nodes: usize) -> Self {
        Self {
            known: false,
            ..Self::new(nodes, Weak::new())
        }
    }

    pub(super) const fn is_unknown(&self) -> bool {
        !self.known
    }

    pub(super) fn requests(&self, node: usize) -> &Arc<InFlightRequests> {
        &self.votes[node].requests
    }

    /// The node has a record of this owner, or had one at that time.
    pub(super) fn held(&self, node: usize, server_time: u64) {
        self.votes[node].held_at.fetch_max(server_time, Ordering::AcqRel);
    }

    /// A record may be asked for there as long as this lives: a request that was not sent yet shows in no copy, though it goes
    /// on when its round is over.
    pub(super) fn asking(self: &Arc<Self>, node: usize) -> Asking {
        self.votes[node].asking.fetch_add(1, Ordering::AcqRel);
        Asking {
            ballot: Arc::clone(self),
            node,
        }
    }

    /// A release is about to be sent.
    pub(super) fn releasing(self: &Arc<Self>, node: usize) -> Releasing {
        self.votes[node].releasing.fetch_add(1, Ordering::AcqRel);
        Releasing {
            ballot: Arc::clone(self),
            node,
        }
    }

    pub(super) fn is_being_released(&self, node: usize) -> bool {
        self.votes[node].releasing.load(Ordering::Acquire) > 0
    }

    /// Whether a release of this owner freed something there.
    pub(super) fn freed(&self, node: usize) -> bool {
        self.votes[node].freed.load(Ordering::Acquire)
    }

    /// Whether nothing of this owner is there, nor can be any more by what was asked so far.
    pub(super) fn is_clean(&self, node: usize) -> bool {
        let vote = &self.votes[node];
        // In this order: what is answered meanwhile shows in one or the other.
        if vote.asking.load(Ordering::Acquire) > 0 {
            return false;
        }
        let open_until = vote.requests.open_until();
        let held_at = vote.held_at.load(Ordering::Acquire);
        let released_at = vote.released_at.load(Ordering::Acquire);
        // Within a microsecond it cannot be told which came first.
        (held_at == 0 || held_at < released_at) && (open_until == 0 || open_until < released_at)
    }

    pub(super) fn is_all_clean(&self) -> bool {
        (0..self.votes.len()).all(|node| self.is_clean(node))
    }

    /// The outcome of an attempt is known: fewer than half granted it.
    pub(super) fn was_refused(&self) {
        self.counted.store(false, Ordering::Release);
    }

    /// A majority grants it, or may.
    pub(super) fn may_count(&self) {
        self.counted.store(true, Ordering::Release);
    }

    pub(super) fn is_counted(&self) -> bool {
        self.counted.load(Ordering::Acquire)
    }

    /// From now on nothing is given to this owner any more.
    pub(super) fn give_up(&self) {
        self.released.store(true, Ordering::Release);
        self.given_up.notify_waiters();
    }

    /// Ends when nothing is given to this owner any more.
    pub(super) async fn given_up(&self) {
        let mut given_up = pin!(self.given_up.notified());
        given_up.as_mut().enable();
        if !self.is_given_up() {
            given_up.await;
        }
    }

    pub(super) fn is_given_up(&self) -> bool {
        self.released.load(Ordering::Acquire)
    }

    pub(super) fn tokens(&self) -> Option<Arc<[u64]>> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Fixes the tokens of the hold; tells those that count, which are the ones that were first.
    pub(super) fn fix_tokens(&self, tokens: Arc<[u64]>) -> Arc<[u64]> {
        let mut fixed = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(fixed.get_or_insert(tokens))
    }

    /// Told at the next answer to a release.
    pub(super) fn answers(&self) -> &Notify {
        &self.answered
    }
}

/// A request for a record of one node, from before it is sent until it is over.
pub(super) struct Asking {
    ballot: Arc<Ballot>,
    node: usize,
}

impl Drop for Asking {
    fn drop(&mut self) {
        self.ballot.votes[self.node].asking.fetch_sub(1, Ordering::AcqRel);
    }
}

/// A release on its way to one node.
pub(super) struct Releasing {
    ballot: Arc<Ballot>,
    node: usize,
}

impl Releasing {
    pub(super) fn answered(self, freed: bool, server_time: u64) {
        let vote = &self.ballot.votes[self.node];
        if freed {
            vote.freed.store(true, Ordering::Release);
        }
        vote.released_at.fetch_max(server_time, Ordering::AcqRel);
    }
}

impl Drop for Releasing {
    fn drop(&mut self) {
        self.ballot.votes[self.node].releasing.fetch_sub(1, Ordering::AcqRel);
        self.ballot.answered.notify_waiters();
    }
}

/// The ballots of all owners that may still have something somewhere.
#[derive(Debug, Default)]
pub(super) struct Ballots(Mutex<Register>);

#[derive(Debug, Default)]
struct Register {
    ballots: HashMap<Owner, Arc<Ballot>>,
    sweep_at: usize,
}

/// Below this many it is not worth looking for those of which nobody asks any more.
const SMALLEST_SWEEP: usize = 256;

impl Ballots {
    fn lock(&self) -> std::sync::MutexGuard<'_, Register> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The ballot of an owner, whose steps carry these copies.
    pub(super) fn of(&self, owner: &Owner, requests: &Arc<InFlightRequests>, nodes: usize) -> Arc<Ballot> {
        let mut register = self.lock();
        if let Some(ballot) = register.ballots.get(owner) {
            return Arc::clone(ballot);
        }
        if register.ballots.len() >= register.sweep_at.max(SMALLEST_SWEEP) {
            // Whoever gave up an owner text for good has let its copies go.
            register.ballots.retain(|_, ballot| ballot.step.strong_count() > 0);
            register.sweep_at = register.ballots.len() * 2;
        }
        let ballot = Arc::new(Ballot::new(nodes, Arc::downgrade(requests)));
        register.ballots.insert(owner.clone(), Arc::clone(&ballot));
        ballot
    }

    /// The ballot of an owner that is to be released. One of which nothing is known may have something anywhere.
    pub(super) fn known(&self, owner: &Owner) -> Option<Arc<Ballot>> {
        self.lock().ballots.get(owner).cloned()
    }

    /// Lets go of an owner that has nothing anywhere.
    pub(super) fn forget(&self, owner: &Owner) {
        self.lock().ballots.remove(owner);
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.lock().ballots.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::Moment;

    fn ballot() -> Arc<Ballot> {
        Arc::new(Ballot::new(3, Weak::new()))
    }

    #[test]
    fn a_node_is_clean_when_a_release_came_after_all_that_could_give_something() {
        let ballot = ballot();
        assert!(ballot.is_all_clean());
        drop(ballot.requests(1).sending(Moment::from_nanos(1), 500));
        assert!(!ballot.is_clean(1) && ballot.is_clean(0));
        // A copy may still come: "not there" only means "not yet".
        ballot.releasing(1).answered(false, 500);
        assert!(!ballot.is_clean(1));
        ballot.releasing(1).answered(false, 501);
        assert!(ballot.is_clean(1) && !ballot.freed(1));
    }

    #[test]
    fn a_node_is_not_clean_while_it_is_asked() {
        let ballot = ballot();
        let asking = ballot.asking(1);
        ballot.releasing(1).answered(false, 500);
        assert!(!ballot.is_clean(1) && ballot.is_clean(0));
        drop(asking);
        assert!(ballot.is_all_clean());
    }

    #[test]
    fn a_grant_that_is_told_after_a_later_release_changes_nothing() {
        let ballot = ballot();
        ballot.releasing(2).answered(true, 900);
        ballot.held(2, 800);
        assert!(ballot.is_clean(2) && ballot.freed(2));
        ballot.held(2, 901);
        assert!(!ballot.is_clean(2));
    }

    #[test]
    fn the_first_tokens_stay() {
        let ballot = ballot();
        assert_eq!(*ballot.fix_tokens([7].into()), [7]);
        assert_eq!(*ballot.fix_tokens([9].into()), [7]);
    }

    #[test]
    fn owners_of_whom_nobody_asks_any_more_are_let_go() {
        let ballots = Ballots::default();
        let kept = Arc::new(InFlightRequests::new());
        ballots.of(&Owner::from_text("kept:1"), &kept, 3);
        for number in 0..10_000 {
            ballots.of(
                &Owner::from_text(&format!("gone:{number}")),
                &Arc::new(InFlightRequests::new()),
                3,
            );
        }
        assert!(ballots.count() <= 2 * SMALLEST_SWEEP, "{}", ballots.count());
        assert!(ballots.known(&Owner::from_text("kept:1")).is_some());
    }
}
