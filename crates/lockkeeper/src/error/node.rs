//! The per-node details of a failed quorum.

use std::fmt;
use std::time::Duration;

use super::Refusal;
use crate::base::kind::ObjectKind;

/// The outcome on one node of a request that reached no quorum.
///
/// ```
/// use lockkeeper::{Error, NodeOutcome};
///
/// /// The nodes that an operator should look at.
/// fn unreachable(error: &Error) -> Vec<&str> {
///     let Error::NoQuorum { nodes, .. } = error else { return Vec::new() };
///     let unreachable = nodes.iter().filter(|node| matches!(node.outcome, NodeOutcome::Unreachable(_)));
///     unreachable.map(|node| node.node.as_str()).collect()
/// }
/// # assert!(unreachable(&Error::Closed).is_empty());
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeReport {
    /// The node's host and port, without credentials.
    pub node: String,
    /// The outcome of the request on this node.
    pub outcome: NodeOutcome,
}

/// A node's reply, or the reason why there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeOutcome {
    /// The node performed the request.
    Done,
    /// Another owner holds the lock on this node.
    Busy,
    /// The node has no record of the hold.
    NotThere,
    /// The node had not replied yet when the other nodes decided the outcome.
    Pending,
    /// The node did not reply in time, or the connection failed.
    Unreachable(String),
    /// The node replied with an error.
    Refused(Refusal, String),
    /// The key on this node holds another kind of object.
    WrongKind(ObjectKind),
    /// The node restarted and may have lost its data, so it is in quarantine.
    Restarted {
        /// The time until the node counts towards a majority again.
        counts_in: Duration,
    },
    /// The node performed the request, but too few of its [replicas](crate::KeeperBuilder::replicas) confirmed it.
    Unconfirmed {
        /// The number of replicas that confirmed.
        confirmed: u32,
        /// The number of replicas required.
        wanted: u32,
    },
}

impl NodeOutcome {
    /// Whether a retry may have another outcome without a change to the deployment.
    pub(super) const fn is_transient(&self) -> bool {
        match self {
            Self::Refused(refusal, _) => refusal.is_transient(),
            Self::WrongKind(_) => false,
            _ => true,
        }
    }

    /// Whether the node gave no usable reply.
    pub(super) const fn is_silent(&self) -> bool {
        matches!(self, Self::Pending | Self::Unreachable(_) | Self::Restarted { .. })
    }
}

impl fmt::Display for NodeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.node)?;
        match &self.outcome {
            NodeOutcome::Done => f.write_str("agreed"),
            NodeOutcome::Busy => f.write_str("is held by another owner"),
            NodeOutcome::NotThere => f.write_str("has no record of the hold"),
            NodeOutcome::Pending => f.write_str("had not replied yet"),
            NodeOutcome::Unreachable(detail) => write!(f, "is unreachable ({detail})"),
            NodeOutcome::Refused(refusal, detail) => write!(f, "refused ({refusal}: {detail})"),
            NodeOutcome::WrongKind(found) => write!(f, "has {} under this name", super::with_article(*found)),
            NodeOutcome::Restarted { counts_in } => {
                write!(f, "restarted, and counts again in {:?}", super::rounded(*counts_in))
            }
            NodeOutcome::Unconfirmed { confirmed, wanted } => {
                write!(f, "got confirmation from only {confirmed} of {wanted} replicas")
            }
        }
    }
}

/// All reports in one line.
pub(super) fn joined(nodes: &[NodeReport]) -> String {
    let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    nodes.join("; ")
}

/// Whether `needed` nodes may agree on a retry.
pub(crate) const fn may_find_a_quorum(nodes: &[NodeReport], needed: usize) -> bool {
    let (mut usable, mut at) = (0, 0);
    while at < nodes.len() {
        if nodes[at].outcome.is_transient() {
            usable += 1;
        }
        at += 1;
    }
    usable >= needed
}

/// Whether the silent nodes alone prevent a majority.
pub(super) const fn is_quorum_unreachable(nodes: &[NodeReport], needed: usize) -> bool {
    let (mut silent, mut at) = (0, 0);
    while at < nodes.len() {
        if nodes[at].outcome.is_silent() {
            silent += 1;
        }
        at += 1;
    }
    nodes.len() - silent < needed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reports(outcome: [NodeOutcome; 3]) -> Vec<NodeReport> {
        let report = |outcome| NodeReport {
            node: "host:1".to_owned(),
            outcome,
        };
        outcome.into_iter().map(report).collect()
    }

    fn unreachable() -> NodeOutcome {
        NodeOutcome::Unreachable("no connection".to_owned())
    }

    fn full() -> NodeOutcome {
        NodeOutcome::Refused(Refusal::OutOfMemory, "OOM".to_owned())
    }

    #[test]
    fn two_silent_nodes_of_three_are_an_outage() {
        assert!(is_quorum_unreachable(
            &reports([NodeOutcome::Done, unreachable(), NodeOutcome::Pending]),
            2
        ));
        assert!(!is_quorum_unreachable(
            &reports([NodeOutcome::Done, unreachable(), full()]),
            2
        ));
    }

    #[test]
    fn a_permanent_refusal_by_a_majority_is_not_retryable() {
        assert!(may_find_a_quorum(
            &reports([NodeOutcome::Done, unreachable(), full()]),
            2
        ));
        assert!(!may_find_a_quorum(&reports([full(), NodeOutcome::Done, full()]), 2));
    }
}
