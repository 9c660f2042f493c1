//! Tells the nodes of the keeper's cluster from other servers.
//!
//! A dead node's address may be given to another server, as happens with pods. That *stranger* would grant locks that
//! are held in our cluster. So each new connection reads `CLUSTER SLOTS` in its handshake, and compares the nodes in
//! the reply with those that the keeper knows.

use std::collections::BTreeSet;
use std::sync::Mutex;

use redis::Value;

use crate::backend::redis::config::RedisConfig;
use crate::backend::redis::refusal::unless_refused;
use crate::backend::redis::reply::{HostAndPort, number, text};
use crate::base::lock;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// One node in a reply to `CLUSTER SLOTS`.
pub(in crate::backend::redis) struct ListedNode<'a> {
    pub(in crate::backend::redis) address: HostAndPort,
    /// A proxy may report none.
    id: Option<&'a str>,
}

impl<'a> ListedNode<'a> {
    /// Parses `[host, port, id, ..]`.
    ///
    /// The host may be missing, empty or `?` (unknown). The host of `source`, the node that replied, is then used.
    pub(in crate::backend::redis) fn parse(node: &'a Value, source: &RedisConfig) -> Option<Self> {
        let ([host, port], rest) = node.as_sequence()?.split_first_chunk()?;
        let host = text(host).filter(|host| !matches!(*host, "" | "?"));
        let port = u16::try_from(number(port)?).ok()?;
        Some(Self {
            address: (host.unwrap_or(host_of(source)).to_owned(), port),
            id: rest.first().and_then(text),
        })
    }
}

/// The host of a node. It is used where a reply of that node leaves out a host.
pub(in crate::backend::redis) fn host_of(node: &RedisConfig) -> &str {
    node.host_and_port().map_or("", |(host, _)| host)
}

/// The masters and replicas that a slot map names.
#[derive(Clone, Debug, Default)]
pub(in crate::backend::redis) struct ClusterNodes {
    ids: BTreeSet<Option<String>>,
    addresses: BTreeSet<HostAndPort>,
}

impl ClusterNodes {
    /// Parses a reply of `source` to `CLUSTER SLOTS`, in which each range is `[first slot, last slot, nodes..]`.
    pub(in crate::backend::redis) fn parse(reply: &Value, source: &RedisConfig) -> Self {
        let ranges = reply.as_sequence().unwrap_or_default();
        let listed = ranges
            .iter()
            .filter_map(|range| range.as_sequence()?.get(2..))
            .flatten();

        let mut nodes = Self::default();
        for node in listed.filter_map(|node| ListedNode::parse(node, source)) {
            nodes.ids.insert(node.id.map(str::to_owned));
            nodes.addresses.insert(node.address);
        }
        nodes
    }

    /// Whether the two share an id, or both lack one.
    ///
    /// Equal addresses suffice too, because a cluster may be rebuilt in place, and a proxy may make its ids up.
    pub(in crate::backend::redis) fn is_same_cluster(&self, other: &Self) -> bool {
        !self.ids.is_disjoint(&other.ids) || self.addresses == other.addresses
    }
}

/// The nodes in the keeper's latest slot map. The connections to all nodes share this.
#[derive(Default)]
pub(in crate::backend::redis) struct KnownNodes(Mutex<Membership>);

#[derive(Default)]
struct Membership {
    nodes: ClusterNodes,
    /// Whether another cluster has replied since the keeper last read a map of its own.
    has_met_other_cluster: bool,
}

impl KnownNodes {
    pub(in crate::backend::redis) fn replace(&self, nodes: &ClusterNodes) {
        let mut known = lock(&self.0);
        known.nodes.clone_from(nodes);
        known.has_met_other_cluster = false;
    }

    pub(in crate::backend::redis) fn addresses(&self) -> Vec<HostAndPort> {
        lock(&self.0).nodes.addresses.iter().cloned().collect()
    }

    pub(in crate::backend::redis) fn is_same_cluster(&self, nodes: &ClusterNodes) -> bool {
        lock(&self.0).nodes.is_same_cluster(nodes)
    }

    pub(in crate::backend::redis) fn has_met_other_cluster(&self) -> bool {
        lock(&self.0).has_met_other_cluster
    }

    /// Checks a node's reply to `CLUSTER SLOTS`. The error for a stranger is transient, as for the dead node.
    pub(in crate::backend::redis) fn admit(&self, node: &RedisConfig, slots: &Value) -> Result<(), StepError> {
        if let Err(error) = unless_refused(node, slots) {
            return Err(match error.cause {
                // These are the replies of a single server and of a sentinel.
                Cause::Refused(Refusal::Other | Refusal::Unsupported, _) => outside_the_cluster(node),
                cause => StepError::none(cause),
            });
        }

        let reported = ClusterNodes::parse(slots, node);
        if self.is_same_cluster(&reported) {
            return Ok(());
        }

        // A node that was removed, or has not joined yet, reports no cluster at all.
        lock(&self.0).has_met_other_cluster |= !reported.addresses.is_empty();
        Err(outside_the_cluster(node))
    }
}

fn outside_the_cluster(node: &RedisConfig) -> StepError {
    let detail = format!("{} now leads to a server outside this cluster", node.server());
    StepError::refused(Refusal::NotReady, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The port and the id of a master and of its replicas.
    type Shard<'a> = &'a [(i64, Option<&'a str>)];

    fn reply_with(shard: Shard<'_>) -> Value {
        let bulk = |text: &str| Value::BulkString(text.into());
        let mut range = vec![Value::Int(0), Value::Int(16_383)];
        for (port, id) in shard {
            let fields = [bulk("host"), Value::Int(*port)].into_iter().chain(id.map(bulk));
            range.push(Value::Array(fields.collect()));
        }
        Value::Array(vec![Value::Array(range)])
    }

    fn is_admitted(known: Shard<'_>, reported: Shard<'_>) -> bool {
        let node = RedisConfig::from_url("redis://host").unwrap();
        let cluster = KnownNodes::default();
        cluster.replace(&ClusterNodes::parse(&reply_with(known), &node));
        cluster.admit(&node, &reply_with(reported)).is_ok()
    }

    #[test]
    fn the_id_of_one_replica_suffices() {
        assert!(is_admitted(&[(1, Some("a")), (2, Some("b"))], &[(3, Some("b"))]));
    }

    #[test]
    fn one_shared_address_does_not_suffice() {
        let known = [(1, Some("a")), (2, Some("b"))];
        assert!(!is_admitted(&known, &[(1, Some("x")), (3, Some("y"))]));
        assert!(!is_admitted(&known, &[(1, None)]));
    }

    #[test]
    fn a_proxy_may_change_its_ids_or_have_none() {
        assert!(is_admitted(&[(1, Some("a"))], &[(1, Some("x"))]));
        assert!(is_admitted(&[(1, None)], &[(2, None)]));
    }
}
