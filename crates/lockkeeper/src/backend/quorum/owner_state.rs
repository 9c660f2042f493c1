//! Tracks on which nodes an owner id may still have a key, to decide when its release is final.
//!
//! The *nodes* are the Redis masters of a quorum. An owner *has a key* on a node while the mutex's key there contains
//! its owner id.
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

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use tokio::sync::Notify;

use crate::base::lock;
use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::engine::InFlightRequests;

/// The smallest size at which the table is searched for *abandoned* owner ids, which no further step will use.
const MIN_SWEEP_SIZE: usize = 256;

/// The state of one owner id on all nodes.
#[derive(Default)]
pub(super) struct OwnerState {
    pub(super) nodes: Vec<NodeState>,
    /// The fencing token of the hold, once a majority has granted it. A retried acquire returns this token again.
    pub(super) token: OnceLock<u64>,
    /// Whether the last attempt found the lock busy.
    ///
    /// That attempt may have left keys on a minority of the nodes, but it never held the lock. So the release that
    /// removes those keys wakes no waiters.
    pub(super) was_busy: AtomicBool,
    /// Whether a release has begun, after which no further acquire may be sent. Acquires that were already sent may
    /// still run, so this does not mean that the release is final.
    revoked: AtomicBool,
    /// Notified when the owner id is revoked and when a request ends.
    changed: Notify,
    /// Shows whether the services still use this owner id, so that the state of an abandoned one can be removed.
    ///
    /// It points to a value that the services keep for as long as they use the id. Only that value's existence matters
    /// here, not its content.
    in_use: Weak<InFlightRequests>,
}

/// The state of one owner id on one node. Times are microseconds on the node's clock.
pub(super) struct NodeState {
    /// The requests that were sent to this node, with their use-bys.
    pub(super) requests: Arc<InFlightRequests>,
    /// The latest time at which the node is known to have had the owner's key. 0 if it never had one.
    held_at: AtomicU64,
    /// The latest time at which the node ran a release. 0 if it never did.
    released_at: AtomicU64,
    /// Whether any release has removed the owner's key here.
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

    /// The number of nodes that have shown by a reply that they do not have the owner's key.
    ///
    /// Such a node has either run a release, or has replied busy and is clean. If these nodes are a majority, the next
    /// acquire can succeed on them, and need not wait until the other nodes are clean too.
    ///
    /// Counting the clean nodes would not show that. A dead node is clean if no request was sent to it, but it cannot
    /// grant the lock.
    pub(super) fn vacated_nodes(&self) -> usize {
        let has_vacated = |node: &&NodeState| {
            node.released_at.load(Ordering::Acquire) > 0
                || (node.has_replied_busy.load(Ordering::Acquire) && node.is_clean())
        };
        self.nodes.iter().filter(has_vacated).count()
    }

    /// Stops all acquires of this owner id that have not been sent yet.
    ///
    /// A release and an acquire may run on two threads at once. Each writes first, and then reads what the other
    /// writes:
    ///
    /// - The release calls `revoke`, and then checks which nodes are clean.
    /// - The acquire calls `acquiring`, and then checks `is_revoked`.
    ///
    /// So at least one sees the other: either the acquire is not sent, or the release finds its node not clean.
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
    /// Notes that the node had the owner's key at this time, as a grant or a renewal has shown.
    pub(super) fn note_held(&self, server_time: u64) {
        self.held_at.fetch_max(server_time, Ordering::AcqRel);
    }

    /// The latest time at which the node is known to have had the owner's key.
    pub(super) fn held_at(&self) -> u64 {
        self.held_at.load(Ordering::Acquire)
    }

    /// Like [`held_at`](Self::held_at), but `None` while any request to the node may still run.
    ///
    /// `is_clean` needs the time of each release, but the reply to the cheap release of an uncontended mutex has none.
    /// If no other request can still run, the release certainly comes after `held_at`. The caller then notes it as one
    /// microsecond later.
    pub(super) fn held_at_if_idle(&self) -> Option<u64> {
        // `open_until` is the latest use-by of the requests, or 0 if all were answered.
        let is_idle = self.acquiring.load(Ordering::SeqCst) == 0 && self.requests.open_until() == 0;
        is_idle.then(|| self.held_at())
    }

    pub(super) fn note_busy(&self) {
        self.has_replied_busy.store(true, Ordering::Release);
    }

    pub(super) fn note_released(&self, freed: bool, server_time: u64) {
        self.freed.fetch_or(freed, Ordering::AcqRel);
        self.released_at.fetch_max(server_time, Ordering::AcqRel);
    }

    /// Whether any release of this owner id removed its key here.
    pub(super) fn was_freed(&self) -> bool {
        self.freed.load(Ordering::Acquire)
    }

    /// Whether the node does not have the owner's key, and no earlier request can still create it.
    pub(super) fn is_clean(&self) -> bool {
        // `acquiring` must be read first. An acquire stores its result in `requests` and `held_at`, and then lowers
        // that counter. If the counter were read last, the node could wrongly seem clean:
        //
        // 1. This function reads `held_at`, which is still 0.
        // 2. An acquire is granted, sets `held_at`, and lowers the counter.
        // 3. This function reads the counter, which is 0 too.
        if self.acquiring.load(Ordering::SeqCst) > 0 {
            return false;
        }
        let open_until = self.requests.open_until();
        // The latest time at which the owner's key existed or can still be created. 0 if neither is the case.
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
    ///
    /// `requests` is the service layer's value for this owner id. While it is alive, the owner id is not abandoned, and
    /// so its state is not removed for that reason.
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
