//! Tracks on which nodes an owner id may still have a key, to decide when its release is final.
//!
//! A step on a quorum returns once a majority has replied. An acquire may then still be on its way to another node, and
//! arrive there after the release. Its key would block that node until the lease expires. So the client keeps releasing
//! until every node is *clean*, which means one of two things:
//!
//! - The node never had a key with this owner id, and no request that could create one is still on its way.
//! - The node has run a release later than every request that has created such a key, or could still create one.
//!
//! An unanswered request can run until its use-by, so the release must be later than that. A use-by is a time on the
//! node's own clock. Each node therefore has its own [`InFlightRequests`], which tracks the use-bys of its requests.

use std::sync::{Arc, Mutex, OnceLock, Weak};

use tokio::sync::Notify;

use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::base::task::notified_until;
use crate::base::{Locked, lock};
use crate::engine::{InFlightRequests, UseBy};

/// The smallest size at which the table is searched for *abandoned* owner ids, which no further step will use.
const MIN_SWEEP_SIZE: usize = 256;

/// The state of one owner id on all nodes.
pub(super) struct OwnerState {
    progress: Mutex<OwnerProgress>,
    /// The fencing token of the hold, once a majority has granted it. A retried acquire returns this token again.
    pub(super) token: OnceLock<u64>,
    /// Notified when the owner id is revoked and when a request ends.
    changed: Notify,
    /// Alive for as long as the services use this owner id.
    in_use: Weak<InFlightRequests>,
}

#[derive(Default)]
pub(super) struct OwnerProgress {
    pub(super) nodes: Vec<NodeState>,
    /// Whether the last attempt found the lock busy. It may still have left keys on a minority of the nodes.
    pub(super) was_busy: bool,
    is_revoked: bool,
}

/// The state of one owner id on one node. Times are microseconds on the node's clock.
#[derive(Default)]
pub(super) struct NodeState {
    requests: Arc<InFlightRequests>,
    /// The latest time at which the node is known to have had the owner's key.
    pub(super) held_at: Option<u64>,
    released_at: Option<u64>,
    /// Whether any release has removed the owner's key here.
    pub(super) was_freed: bool,
    pub(super) has_replied_busy: bool,
    /// The number of unfinished acquires. Unlike `requests`, this includes those that still wait for a connection.
    acquiring: u32,
    releasing: u32,
}

impl OwnerState {
    pub(super) fn new(nodes: usize, in_use: Weak<InFlightRequests>) -> Arc<Self> {
        Arc::new(Self {
            progress: Mutex::new(OwnerProgress {
                nodes: (0..nodes).map(|_| NodeState::default()).collect(),
                ..OwnerProgress::default()
            }),
            token: OnceLock::new(),
            changed: Notify::new(),
            in_use,
        })
    }

    pub(super) fn lock(&self) -> Locked<'_, OwnerProgress> {
        lock(&self.progress)
    }

    pub(super) fn requests_to(&self, node: usize) -> Arc<InFlightRequests> {
        Arc::clone(&self.lock().nodes[node].requests)
    }

    /// Counts an acquire on one node as unfinished, until the returned guard is dropped.
    ///
    /// Call this before checking `is_revoked`. A concurrent release then either stops the acquire, or finds its node
    /// not clean.
    pub(super) fn acquiring(self: &Arc<Self>, node: usize) -> CountedRequest {
        self.count_request(node, |node| &mut node.acquiring)
    }

    pub(super) fn releasing(self: &Arc<Self>, node: usize) -> CountedRequest {
        self.count_request(node, |node| &mut node.releasing)
    }

    fn count_request(self: &Arc<Self>, node: usize, counter: fn(&mut NodeState) -> &mut u32) -> CountedRequest {
        *counter(&mut self.lock().nodes[node]) += 1;
        let state = Arc::clone(self);
        CountedRequest { state, node, counter }
    }

    pub(super) fn is_releasing(&self) -> bool {
        self.lock().nodes.iter().any(|node| node.releasing > 0)
    }

    pub(super) fn is_clean(&self) -> bool {
        self.lock().nodes.iter().all(NodeState::is_clean)
    }

    /// The number of nodes that have shown by a reply that they do not have the owner's key, so that the next acquire
    /// can succeed on them.
    ///
    /// Counting the clean nodes would not show that. A dead node is clean if no request was sent to it, but it cannot
    /// grant the lock.
    pub(super) fn vacated_nodes(&self) -> usize {
        let has_vacated = |node: &&NodeState| node.released_at.is_some() || (node.has_replied_busy && node.is_clean());
        self.lock().nodes.iter().filter(has_vacated).count()
    }

    /// Stops all acquires of this owner id that have not been sent yet.
    pub(super) fn revoke(&self) {
        self.lock().is_revoked = true;
        self.changed.notify_waiters();
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.lock().is_revoked
    }

    pub(super) async fn wait_until(&self, condition: fn(&Self) -> bool) {
        notified_until(&self.changed, || condition(self)).await;
    }
}

impl NodeState {
    pub(super) fn note_held(&mut self, server_time: Option<u64>) {
        self.held_at = self.held_at.max(server_time);
    }

    pub(super) fn note_released(&mut self, server_time: Option<u64>) {
        self.released_at = self.released_at.max(server_time);
    }

    /// A time that is later than all requests so far, unless one of them may still run.
    pub(super) fn time_after_all_requests(&self) -> Option<u64> {
        let is_idle = self.acquiring == 0 && self.requests.open_until().is_none();
        is_idle.then(|| self.held_at.unwrap_or_default() + 1)
    }

    pub(super) fn is_clean(&self) -> bool {
        // The release must be strictly later, because the order of two requests within one microsecond is unknown.
        let is_released_after = |time| self.released_at > Some(time);
        let is_past = |use_by| matches!(use_by, UseBy::At(time) if is_released_after(time));
        self.acquiring == 0
            && self.held_at.is_none_or(is_released_after)
            && self.requests.open_until().is_none_or(is_past)
    }
}

/// Counts a request to one node as unfinished, from before it is sent until it ends.
pub(super) struct CountedRequest {
    state: Arc<OwnerState>,
    node: usize,
    counter: fn(&mut NodeState) -> &mut u32,
}

impl Drop for CountedRequest {
    fn drop(&mut self) {
        *(self.counter)(&mut self.state.lock().nodes[self.node]) -= 1;
        self.state.changed.notify_waiters();
    }
}

/// The states of all owner ids that may still have a key on a node.
#[derive(Default)]
pub(super) struct OwnerStates(Mutex<OwnerTable>);

#[derive(Default)]
struct OwnerTable {
    states: HashMap<Owner, Arc<OwnerState>>,
    /// The size at which abandoned owner ids are removed next. It is twice the size after the previous removal, so that
    /// only few insertions pay for a pass over the table.
    sweep_at: usize,
}

impl OwnerStates {
    /// Returns the state of an owner id, and creates it if necessary.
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

    /// The state of an owner id, or `None` if it is not tracked. An untracked owner id may have a key on any node.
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
        assert!(state.is_clean());

        drop(state.requests_to(1).sending_until(Moment::from_nanos(1), 500));
        let nodes = &mut state.lock().nodes;
        assert!(!nodes[1].is_clean() && nodes[0].is_clean());

        // The unanswered request may still run at its use-by.
        nodes[1].note_released(Some(500));
        assert!(!nodes[1].is_clean());

        nodes[1].note_released(Some(501));
        assert!(nodes[1].is_clean() && !nodes[1].was_freed);
    }

    #[test]
    fn a_node_is_not_clean_during_an_acquire_request() {
        let state = OwnerState::new(3, Weak::new());
        let acquiring = state.acquiring(1);
        state.lock().nodes[1].note_released(Some(500));
        assert!(!state.lock().nodes[1].is_clean());
        assert!(state.lock().nodes[0].is_clean());

        drop(acquiring);
        assert!(state.is_clean());
    }

    #[test]
    fn a_late_reply_to_a_released_grant_changes_nothing() {
        let mut node = NodeState {
            was_freed: true,
            ..NodeState::default()
        };
        node.note_released(Some(900));
        node.note_held(Some(800));
        assert!(node.is_clean() && node.was_freed);

        node.note_held(Some(901));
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
