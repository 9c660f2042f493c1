//! Merges the signals of a quorum's nodes into one channel.
//!
//! Each node that releases a lock publishes its own signal, so one release arrives several times. The waiters should
//! wake only once. So they listen on a merged `Channel`, which a `relay` task feeds. That task subscribes on all nodes,
//! and passes on one signal for each release, even if only one node has reported it.
//!
//! A release runs on a majority of the nodes, and any two majorities share a node. So while the subscriptions on a
//! majority work, the merged channel misses no release. It then counts as *live*, which tells waiters to rely on it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::select_all;
use tokio::time::{Instant, timeout_at};

use super::Quorum;
use crate::engine::{Channel, Subscription};

/// How long the relay waits, after the first signal of a release, for a majority of the nodes to signal too.
///
/// The release reaches the nodes at slightly different times. A waiter that retried at the first signal could still
/// find the lock busy on most nodes. After this time, the signal is relayed even without a majority.
const MAJORITY_SIGNAL_WAIT: Duration = Duration::from_millis(2);

/// How long after a relayed signal the slower nodes may still report the same release.
///
/// The first signal of each such node within this time is ignored, or it would wake the waiters a second time.
const SIGNAL_DEDUP_WINDOW: Duration = Duration::from_millis(20);

/// The subscription to a channel on one node.
struct NodeSubscription {
    subscription: Subscription,
    /// The count of signals that this node's channel had at the last `update`.
    signals_seen: u64,
    is_live: bool,
    /// How many of the node's signals are not relayed yet.
    unrelayed: u64,
    /// Until this time, the node's next signal is ignored, because it belongs to a release that was already relayed.
    duplicate_until: Option<Instant>,
}

impl NodeSubscription {
    /// Checks whether the node has sent a new signal, and whether its subscription is live.
    fn update(&mut self) {
        let channel = self.subscription.channel();
        let count = channel.count();
        let is_live = channel.is_live();

        // The count rises with each message, but also by one when the subscription becomes live or stops being live.
        // Only a rise beyond that one shows a release.
        let releases = (count - self.signals_seen).saturating_sub(u64::from(is_live != self.is_live));
        if releases > 0 {
            let has_duplicate = self.duplicate_until.take().is_some_and(|until| Instant::now() < until);
            self.unrelayed += releases - u64::from(has_duplicate);
        }

        self.signals_seen = count;
        self.is_live = is_live;
    }
}

/// Relays the nodes' signals to `channel` until the task is aborted.
pub(super) async fn relay(quorum: Weak<Quorum>, channel: Arc<Channel>) {
    let Some(quorum) = quorum.upgrade() else { return };
    let mut nodes: Vec<_> = quorum
        .nodes
        .iter()
        .map(|node| NodeSubscription {
            subscription: node.engine.listen(channel.name()),
            signals_seen: 0,
            is_live: false,
            unrelayed: 0,
            duplicate_until: None,
        })
        .collect();
    let majority = quorum.majority;

    // This task must not keep the quorum alive.
    drop(quorum);

    loop {
        while update_all(&mut nodes, &channel, majority) == 0 {
            any_changed(&nodes).await;
        }

        let until = Instant::now() + MAJORITY_SIGNAL_WAIT;
        while update_all(&mut nodes, &channel, majority) < majority {
            if timeout_at(until, any_changed(&nodes).boxed()).await.is_err() {
                break;
            }
        }

        // Waiters with a ticket count the signals, so releases that have arrived together are not merged.
        let releases = nodes.iter().map(|node| node.unrelayed).fold(0, u64::max);
        for _ in 0..releases {
            channel.released();
        }

        // The nodes that have not signalled this release yet may still do so.
        for node in &mut nodes {
            node.duplicate_until = (node.unrelayed == 0).then(|| Instant::now() + SIGNAL_DEDUP_WINDOW);
            node.unrelayed = 0;
        }
    }
}

/// Updates all nodes and the channel's liveness, and returns how many nodes have a signal that is not relayed yet.
fn update_all(nodes: &mut [NodeSubscription], channel: &Channel, majority: usize) -> usize {
    for node in nodes.iter_mut() {
        node.update();
    }
    channel.set_live(nodes.iter().filter(|node| node.is_live).count() >= majority);
    nodes.iter().filter(|node| node.unrelayed > 0).count()
}

/// Waits until the channel of any node has changed since its last update.
async fn any_changed(nodes: &[NodeSubscription]) {
    let nodes = nodes.iter();
    select_all(nodes.map(|node| node.subscription.channel().changed(node.signals_seen).boxed())).await;
}
