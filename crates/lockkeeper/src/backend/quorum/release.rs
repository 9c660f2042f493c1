//! Releases a mutex on the nodes of a quorum, which are independent Redis masters.
//!
//! A *record* is the mutex's key with the owner id on one node. A node is *clean* if it has no record, and no request
//! on its way can still create one. An owner id is *tracked* if the engine has an [`OwnerState`] for it, which says
//! which nodes are clean.
//!
//! A release has two jobs. It must tell the caller quickly whether the hold was released, for which a majority is
//! enough. And it must remove the owner's record from every node, because a leftover would block that node until it
//! expires. So a release returns early, and reports whether it is *final*, which means that no node needs another
//! release. The services retry it until it is.
//!
//! The same step also cleans up after an attempt that got only a minority of the nodes.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, timeout_at};

use super::QuorumCall;
use super::broadcast::Broadcast;
use super::owner_state::OwnerState;
use super::tally::NodeTally;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::engine::{ForceRelease, Release, Released, Reply, StepError, TypedStep};
use crate::error::NodeOutcome;

/// How long a release waits for unfinished earlier releases of the same owner id, whose results may save it requests.
const EARLIER_RELEASE_WAIT: Duration = Duration::from_millis(50);

/// The shortest wait for slow nodes in a forced release, once a majority has replied.
const FORCE_RELEASE_GRACE: Duration = Duration::from_millis(50);

/// Releases on every node that may have a record of the owner. Returns the outcome, and whether the release is final.
///
/// The outcome is:
///
/// - `Freed` if a majority has removed a record. Earlier releases of the same owner id count too.
/// - `NotThere` if a majority had no record.
/// - `Unclear` if a majority has replied, but with mixed results, and the other nodes do not decide it in a short time.
///   The lock is then already free on a majority, so the next caller must not wait for a slow or dead node.
///
/// After an attempt that found the lock busy, there is no hold to report on. Any majority of replies is then enough.
pub(super) async fn release(call: &QuorumCall, step: &Release) -> Result<(Released, bool), StepError> {
    let quorum = &call.quorum;
    let tracked = quorum.owners.get(&step.owner);
    let is_tracked = tracked.is_some();
    // An untracked owner id gets a temporary state, only for this step.
    let state = tracked.unwrap_or_else(|| OwnerState::new(quorum.nodes.len(), Weak::new()));
    // Stop the acquires of this owner id that have not been sent yet.
    state.revoke();
    if state.is_releasing() {
        let earlier_releases = state.wait_until(|state| !state.is_releasing()).boxed();
        let _ = timeout_at(call.until.min(Instant::now() + EARLIER_RELEASE_WAIT), earlier_releases).await;
    }

    let was_busy = || state.was_busy.load(Ordering::Acquire);
    let mut step = Release {
        is_uncontended: step.is_uncontended && is_tracked,
        ..Release::new(&step.target, &step.owner)
    };
    if was_busy() {
        // The attempt never held the lock, and another owner probably does. So this clean-up must not wake the waiters.
        step.target = Arc::new(step.target.without_signal());
    }
    let mut broadcast = Broadcast::new();
    let mut tally = NodeTally::new(quorum);
    for (node, node_state) in state.nodes.iter().enumerate() {
        // An untracked owner id may have a record on any node.
        if is_tracked && node_state.is_clean() {
            tally.set(node, NodeOutcome::NotThere);
        } else {
            let request = release_on_node(call.clone(), node, step.clone(), Arc::clone(&state));
            broadcast.send(node, request);
        }
        if node_state.was_freed() {
            tally.set(node, NodeOutcome::Done);
        }
    }
    // All nodes are clean already, so nothing is sent.
    if broadcast.pending() == 0 {
        quorum.owners.remove(&step.owner);
        let (receivers, is_final) = (0, true);
        return Ok((freed_if(tally.has_majority(), receivers), is_final));
    }

    // The largest number of subscribers that any node has signalled.
    let mut most_receivers = 0;
    // Whether any node has replied. The nodes that were clean without a request must not decide the outcome alone.
    let mut has_reply = false;
    // The number of nodes that had no record, but where an earlier request with a lost reply may have removed it.
    let mut unclear = 0;
    // `None` if too few nodes have replied.
    let outcome = loop {
        let freed = tally.count(&NodeOutcome::Done);
        // Whether a majority agrees: it has either removed a record, or had none.
        let is_certain = tally.has_majority() || tally.is_gone();
        // Whether a majority is free of this owner, in one way or another, so that others can acquire the lock.
        let is_available = freed + tally.count(&NodeOutcome::NotThere) + unclear >= quorum.majority;
        if is_available && was_busy() {
            break Some(freed_if(freed > 0, most_receivers));
        }
        // For an untracked owner id, only the results of all nodes make the release final.
        if is_certain && has_reply && is_tracked {
            break Some(freed_if(tally.has_majority(), most_receivers));
        }
        // The remaining nodes get only a short time to make the outcome certain.
        if is_available {
            broadcast.limit_wait(NO_REPLY_AFTER);
        }
        let (node, reply) = match broadcast.next().await {
            Some((node, reply)) => (node, reply.and_then(Release::reply)),
            None if is_certain => break Some(freed_if(tally.has_majority(), most_receivers)),
            None => break is_available.then_some(Released::Unclear),
        };
        has_reply |= reply.is_ok();
        match reply {
            Ok(Released::Freed { receivers }) => {
                most_receivers = most_receivers.max(receivers);
                tally.set(node, NodeOutcome::Done);
            }
            // A node that an earlier release freed still counts as freed.
            Ok(_) if state.nodes[node].was_freed() => {}
            Ok(Released::Unclear) => unclear += 1,
            Ok(_) => tally.set(node, NodeOutcome::NotThere),
            Err(error) => tally.failed(node, &error),
        }
    };
    let is_clean = is_tracked && state.is_clean();
    if is_clean {
        quorum.owners.remove(&step.owner);
    }
    let is_final = is_clean || (!is_tracked && broadcast.pending() == 0);
    Ok((outcome.ok_or_else(|| tally.no_quorum_with_effect())?, is_final))
}

const fn freed_if(freed: bool, receivers: u64) -> Released {
    if freed {
        Released::Freed { receivers }
    } else {
        Released::NotThere
    }
}

/// Releases on one node, and notes the result in the owner state.
async fn release_on_node(
    call: QuorumCall,
    node: usize,
    mut step: Release,
    state: Arc<OwnerState>,
) -> Result<Reply, StepError> {
    let _releasing = state.releasing(node);
    // The cheap release of an uncontended mutex reports no server time, so it cannot prove that it came after all other
    // requests. It is allowed only if none of them can still run. It is then known to be later than `held_at`, the last
    // time at which the node was seen to have the record, and is dated just after that.
    let follows = state.nodes[node].held_at_if_settled();
    step.is_uncontended &= follows.is_some();
    let answer = call.on_node(node, step.into()).await?;
    let freed = matches!(answer.reply, Reply::Released(Released::Freed { .. }));
    let earliest = follows.map_or(0, |held_at| held_at + 1);
    state.nodes[node].note_released(freed, answer.stamp.max(earliest));
    Ok(answer.reply)
}

/// Frees the lock on every node, regardless of its holder. Returns whether any node held it. A majority must reply.
pub(super) async fn force_release(call: &QuorumCall, step: ForceRelease) -> Result<bool, StepError> {
    let replies = call.on_all_nodes(step.into(), FORCE_RELEASE_GRACE).await?;
    let was_held = |reply: &_| matches!(reply, Some(Reply::ForceReleased(true)));
    Ok(replies.iter().any(was_held))
}
