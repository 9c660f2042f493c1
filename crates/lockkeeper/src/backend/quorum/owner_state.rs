//! What one owner id may still hold on each node.
//!
//! Each node has its own clock, so each has its own [`InFlightRequests`]. A node is *clean* once it has run a release
//! later than every request that could still grant to this owner.
//! A release is final when all nodes are clean.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use tokio::sync::Notify;

use crate::base::lock;
use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::engine::InFlightRequests;

/// A smaller table is not swept for abandoned owner ids.
const MIN_SWEEP_SIZE: usize = 256;

/// The state of one owner id on all nodes.
#[derive(Default)]
pub(super) struct OwnerState {
    pub(super) nodes: Vec<NodeState>,
    /// The token of the hold, once a majority has granted it. A repeated request gets the same token.
    pub(super) token: OnceLock<u64>,
    /// The last attempt is known to have no majority, so its records were never part of a hold.
    pub(super) refused: AtomicBool,
    revoked: AtomicBool,
    /// Notified when the owner id is revoked and when a request ends.
    changed: Notify,
    /// The services' requests for this owner id. They are dropped when the id is abandoned.
    in_use: Weak<InFlightRequests>,
}

/// The state of one owner id on one node. Times are microseconds on the node's clock.
pub(super) struct NodeState {
    pub(super) requests: Arc<InFlightRequests>,
    /// The last time at which the node had a record of the owner.
    held_at: AtomicU64,
    /// The last time at which the node ran a release.
    released_at: AtomicU64,
    freed: AtomicBool,
    has_refused: AtomicBool,
    /// Unfinished acquire requests. Unlike `requests`, this includes those that still wait for a connection.
    acquiring: AtomicU32,
    /// Unfinished release requests.
    releasing: AtomicU32,
}

impl OwnerState {
    pub(super) fn new(nodes: usize, in_use: Weak<InFlightRequests>) -> Arc<Self> {
        let node = |_| NodeState {
            requests: Arc::new(InFlightRequests::new()),
            held_at: AtomicU64::new(0),
            released_at: AtomicU64::new(0),
            freed: AtomicBool::new(false),
            has_refused: AtomicBool::new(false),
            acquiring: AtomicU32::new(0),
            releasing: AtomicU32::new(0),
        };
        Arc::new(Self {
            nodes: (0..nodes).map(node).collect(),
            in_use,
            ..Self::default()
        })
    }

    /// Counts an acquire request while the guard lives. The request may be sent after its step has returned.
    pub(super) fn acquiring(self: &Arc<Self>, node: usize) -> CountedRequest {
        self.count_request(node, |node| &node.acquiring)
    }

    /// Counts a release request while the guard lives.
    pub(super) fn releasing(self: &Arc<Self>, node: usize) -> CountedRequest {
        self.count_request(node, |node| &node.releasing)
    }

    fn count_request(self: &Arc<Self>, node: usize, counter: fn(&NodeState) -> &AtomicU32) -> CountedRequest {
        counter(&self.nodes[node]).fetch_add(1, Ordering::SeqCst);
        let state = Arc::clone(self);
        CountedRequest { state, node, counter }
    }

    pub(super) fn is_releasing(&self) -> bool {
        self.nodes.iter().any(|node| node.releasing.load(Ordering::Acquire) > 0)
    }

    pub(super) fn is_clean(&self) -> bool {
        self.nodes.iter().all(NodeState::is_clean)
    }

    /// How many nodes have shown by a reply that they have no record of the owner. A dead node is clean without one.
    pub(super) fn vacated_nodes(&self) -> usize {
        let has_vacated = |node: &&NodeState| {
            node.released_at.load(Ordering::Acquire) > 0
                || (node.has_refused.load(Ordering::Acquire) && node.is_clean())
        };
        self.nodes.iter().filter(has_vacated).count()
    }

    /// Stops all acquire requests of this owner id that have not been sent yet.
    ///
    /// A request that starts at the same time either sees this, or keeps its node from being clean.
    pub(super) fn revoke(&self) {
        self.revoked.store(true, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.revoked.load(Ordering::SeqCst)
    }

    /// Waits for a condition that depends on revocation or on the end of requests.
    pub(super) async fn wait_until(&self, condition: fn(&Self) -> bool) {
        loop {
            // Created before the check, so that it receives every later `notify_waiters`.
            let changed = self.changed.notified();
            if condition(self) {
                return;
            }
            changed.await;
        }
    }
}

impl NodeState {
    pub(super) fn note_held(&self, server_time: u64) {
        self.held_at.fetch_max(server_time, Ordering::AcqRel);
    }

    /// The last time at which the node had a record of the owner.
    pub(super) fn held_at(&self) -> u64 {
        self.held_at.load(Ordering::Acquire)
    }

    /// Like [`held_at`](Self::held_at), but `None` while a request may still run.
    pub(super) fn held_at_if_settled(&self) -> Option<u64> {
        let is_settled = self.acquiring.load(Ordering::SeqCst) == 0 && self.requests.open_until() == 0;
        is_settled.then(|| self.held_at())
    }

    pub(super) fn note_refused(&self) {
        self.has_refused.store(true, Ordering::Release);
    }

    pub(super) fn note_released(&self, freed: bool, server_time: u64) {
        self.freed.fetch_or(freed, Ordering::AcqRel);
        self.released_at.fetch_max(server_time, Ordering::AcqRel);
    }

    /// Whether any release of this owner id removed a record here.
    pub(super) fn was_freed(&self) -> bool {
        self.freed.load(Ordering::Acquire)
    }

    /// Whether the node has no record of the owner, and no earlier request can still create one.
    pub(super) fn is_clean(&self) -> bool {
        // The order of the loads matters: a request that ends meanwhile shows in at least one of them.
        if self.acquiring.load(Ordering::SeqCst) > 0 {
            return false;
        }
        let open_until = self.requests.open_until();
        let latest = open_until.max(self.held_at.load(Ordering::Acquire));
        // Strictly earlier, because the order within one microsecond is unknown.
        latest == 0 || latest < self.released_at.load(Ordering::Acquire)
    }
}

/// Counts a request to one node, from before it is sent until it ends.
pub(super) struct CountedRequest {
    state: Arc<OwnerState>,
    node: usize,
    counter: fn(&NodeState) -> &AtomicU32,
}

impl Drop for CountedRequest {
    fn drop(&mut self) {
        (self.counter)(&self.state.nodes[self.node]).fetch_sub(1, Ordering::AcqRel);
        self.state.changed.notify_waiters();
    }
}

/// The states of all owner ids that may still have a record on a node.
#[derive(Default)]
pub(super) struct OwnerStates(Mutex<OwnerTable>);

#[derive(Default)]
struct OwnerTable {
    states: HashMap<Owner, Arc<OwnerState>>,
    /// The size at which abandoned owner ids are removed next.
    sweep_at: usize,
}

impl OwnerStates {
    /// Returns the state of an owner id, and creates it if necessary. It is not swept while `requests` lives.
    pub(super) fn track(&self, owner: &Owner, requests: &Arc<InFlightRequests>, nodes: usize) -> Arc<OwnerState> {
        let mut table = lock(&self.0);
        if let Some(state) = table.states.get(owner) {
            return Arc::clone(state);
        }
        if table.states.len() >= table.sweep_at.max(MIN_SWEEP_SIZE) {
            table.states.retain(|_, state| state.in_use.strong_count() > 0);
            table.sweep_at = table.states.len() * 2;
        }
        let state = OwnerState::new(nodes, Arc::downgrade(requests));
        table.states.insert(owner.clone(), Arc::clone(&state));
        state
    }

    /// The state of a tracked owner id. An untracked one may have a record on any node.
    pub(super) fn get(&self, owner: &Owner) -> Option<Arc<OwnerState>> {
        lock(&self.0).states.get(owner).cloned()
    }

    /// Stops tracking an owner id for which all nodes are clean.
    pub(super) fn remove(&self, owner: &Owner) {
        lock(&self.0).states.remove(owner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::Moment;

    #[test]
    fn a_node_is_clean_after_a_release_later_than_every_use_by() {
        let state = OwnerState::new(3, Weak::new());
        let node = &state.nodes[1];
        assert!(state.is_clean());
        drop(node.requests.sending_until(Moment::from_nanos(1), 500));
        assert!(!node.is_clean() && state.nodes[0].is_clean());
        // The unanswered request may still run at its use-by.
        node.note_released(false, 500);
        assert!(!node.is_clean());
        node.note_released(false, 501);
        assert!(node.is_clean() && !node.was_freed());
    }

    #[test]
    fn a_node_is_not_clean_during_an_acquire_request() {
        let state = OwnerState::new(3, Weak::new());
        let acquiring = state.acquiring(1);
        state.nodes[1].note_released(false, 500);
        assert!(!state.nodes[1].is_clean() && state.nodes[0].is_clean());
        drop(acquiring);
        assert!(state.is_clean());
    }

    #[test]
    fn a_late_reply_to_a_released_grant_changes_nothing() {
        let state = OwnerState::new(3, Weak::new());
        let node = &state.nodes[2];
        node.note_released(true, 900);
        node.note_held(800);
        assert!(node.is_clean() && node.was_freed());
        node.note_held(901);
        assert!(!node.is_clean());
    }

    #[test]
    fn abandoned_owner_ids_are_swept() {
        let owners = OwnerStates::default();
        let kept = Arc::new(InFlightRequests::new());
        owners.track(&Owner::from_text("kept:1"), &kept, 3);
        for number in 0..10_000 {
            let owner = Owner::from_text(&format!("gone:{number}"));
            owners.track(&owner, &Arc::new(InFlightRequests::new()), 3);
        }
        let size = lock(&owners.0).states.len();
        assert!(size <= 2 * MIN_SWEEP_SIZE, "{size}");
        assert!(owners.get(&Owner::from_text("kept:1")).is_some());
    }
}
