//! Tracks on which nodes an owner id may still have a record, to decide when its release is final.
//!
//! The *nodes* are the Redis masters of a quorum, and a *record* is the mutex's key with this owner id on one of them.
//!
//! A step on a quorum returns once a majority has replied. The requests to the other nodes may then still be on their
//! way, and can create a record after the release has passed there. Such a leftover would block that node until its
//! lease expires. So the client keeps releasing until every node is *clean*. A node is clean if it never got a record
//! of this owner id, or has run a release later than every request that could create one.
//!
//! That is decided by comparing the time of the release with the use-bys of those requests. These times are on the
//! node's own clock, so each node has its own [`InFlightRequests`].

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use tokio::sync::Notify;

use crate::base::lock;
use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::engine::InFlightRequests;

/// Abandoned owner ids are removed from the table only once it has this many entries.
const MIN_SWEEP_SIZE: usize = 256;

/// The state of one owner id on all nodes.
#[derive(Default)]
pub(super) struct OwnerState {
    pub(super) nodes: Vec<NodeState>,
    /// The token of the hold, once a majority has granted it. A retry gets the same token.
    pub(super) token: OnceLock<u64>,
    /// Whether the last attempt found the lock busy. Its records on a minority of the nodes were then never part of a
    /// hold.
    pub(super) was_busy: AtomicBool,
    /// Whether a release has begun, after which no further acquire may be sent.
    revoked: AtomicBool,
    /// Notified when the owner id is revoked and when a request ends.
    changed: Notify,
    /// The services' own summary of this owner id's requests. Once they have dropped it, the owner id is *abandoned*:
    /// no further step will use it.
    in_use: Weak<InFlightRequests>,
}

/// The state of one owner id on one node. Times are microseconds on the node's clock.
pub(super) struct NodeState {
    pub(super) requests: Arc<InFlightRequests>,
    /// The latest time at which the node is known to have had a record of the owner. 0 if it never had one.
    held_at: AtomicU64,
    /// The latest time at which the node ran a release. 0 if it never did.
    released_at: AtomicU64,
    /// Whether any release has removed a record here.
    freed: AtomicBool,
    /// Whether the node has replied busy to any acquire.
    has_replied_busy: AtomicBool,
    /// The number of unfinished acquires. Unlike `requests`, this includes those that still wait for a connection.
    acquiring: AtomicU32,
    /// The number of unfinished releases.
    releasing: AtomicU32,
}

impl OwnerState {
    pub(super) fn new(nodes: usize, in_use: Weak<InFlightRequests>) -> Arc<Self> {
        let node = |_| NodeState {
            requests: Arc::new(InFlightRequests::new()),
            held_at: AtomicU64::new(0),
            released_at: AtomicU64::new(0),
            freed: AtomicBool::new(false),
            has_replied_busy: AtomicBool::new(false),
            acquiring: AtomicU32::new(0),
            releasing: AtomicU32::new(0),
        };
        Arc::new(Self {
            nodes: (0..nodes).map(node).collect(),
            in_use,
            ..Self::default()
        })
    }

    /// Counts an acquire on one node as unfinished, until the returned guard is dropped.
    ///
    /// The node is not clean meanwhile, because the request may still be sent after its step has returned.
    pub(super) fn acquiring(self: &Arc<Self>, node: usize) -> CountedRequest {
        self.count_request(node, |node| &node.acquiring)
    }

    /// Counts a release on one node as unfinished, until the returned guard is dropped.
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

    /// The number of nodes that have shown by a reply that they have no record of the owner.
    ///
    /// If they are a majority, another client can acquire the lock. For that, being clean is not enough. A dead node is
    /// clean if no request was sent to it, but no other client can acquire there.
    pub(super) fn vacated_nodes(&self) -> usize {
        let has_vacated = |node: &&NodeState| {
            node.released_at.load(Ordering::Acquire) > 0
                || (node.has_replied_busy.load(Ordering::Acquire) && node.is_clean())
        };
        self.nodes.iter().filter(has_vacated).count()
    }

    /// Stops all acquires of this owner id that have not been sent yet.
    ///
    /// An acquire may start on another thread at the same time. It counts itself before it checks this flag. So either
    /// it sees the flag and is not sent, or the release sees that its node is not clean.
    pub(super) fn revoke(&self) {
        self.revoked.store(true, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.revoked.load(Ordering::SeqCst)
    }

    /// Waits until `condition` holds. It is checked again after a revocation, and whenever a request ends.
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
    /// Notes that the node had a record of the owner at this time, as a grant or a renewal has shown.
    pub(super) fn note_held(&self, server_time: u64) {
        self.held_at.fetch_max(server_time, Ordering::AcqRel);
    }

    /// The latest time at which the node is known to have had a record of the owner.
    pub(super) fn held_at(&self) -> u64 {
        self.held_at.load(Ordering::Acquire)
    }

    /// Like [`held_at`](Self::held_at), but `None` while any request to the node may still run.
    pub(super) fn held_at_if_settled(&self) -> Option<u64> {
        // `open_until` is the latest use-by of the requests, or 0 if all were answered.
        let is_settled = self.acquiring.load(Ordering::SeqCst) == 0 && self.requests.open_until() == 0;
        is_settled.then(|| self.held_at())
    }

    pub(super) fn note_busy(&self) {
        self.has_replied_busy.store(true, Ordering::Release);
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
        // The order of the loads matters. A request notes its result before it stops being counted, so one that ends
        // meanwhile shows in at least one of them.
        if self.acquiring.load(Ordering::SeqCst) > 0 {
            return false;
        }
        let open_until = self.requests.open_until();
        // The latest time at which a record existed or can still be created. 0 if neither is the case.
        let latest = open_until.max(self.held_at.load(Ordering::Acquire));
        // The release must be strictly later, because the order of two requests within one microsecond is unknown.
        latest == 0 || latest < self.released_at.load(Ordering::Acquire)
    }
}

/// A guard that counts a request to one node as unfinished, from before it is sent until it ends.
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
    /// Returns the state of an owner id, and creates it if necessary.
    ///
    /// The state is not removed as abandoned while `requests` is alive.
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

    /// The state of an owner id, or `None` if it is not tracked. An untracked owner id may have a record on any node.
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
