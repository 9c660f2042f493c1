//! The slot map of a Redis Cluster, and the redirects that correct it.
//!
//! The slot map says which master serves each slot. The client reads it with `CLUSTER SLOTS`. When the map is out of
//! date, a node replies with a `MOVED` or `ASK` error that names the right node. This file parses both, and `shards.rs`
//! acts on them.

use std::collections::BTreeSet;

use redis::{Value, cmd};

use super::not_ready;
use crate::backend::redis::connection::admin::AdminConnection;
use crate::backend::redis::master::membership::{ClusterNodes, ListedNode};
use crate::backend::redis::reply::{HostAndPort, number};
use crate::backend::redis::{RedisConfig, connecting_error};
use crate::engine::{Cause, StepError};
use crate::error::Error;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SlotRange {
    first: u16,
    last: u16,
    master: HostAndPort,
}

/// The slot ranges as one node reported them, in ascending order.
#[derive(Debug, Default)]
pub(crate) struct SlotMap {
    ranges: Vec<SlotRange>,
    pub(super) nodes: ClusterNodes,
}

/// Maps are equal if they route alike. Nodes often disagree about replicas.
impl PartialEq for SlotMap {
    fn eq(&self, other: &Self) -> bool {
        self.ranges == other.ranges
    }
}

impl SlotMap {
    /// Reads the map from one node, on a connection of its own, whichever cluster that node belongs to.
    pub(crate) async fn read(node: &RedisConfig) -> Result<Self, Error> {
        let reply = AdminConnection::open(node)
            .await?
            .request(cmd("CLUSTER").arg("SLOTS"))
            .await?;
        Self::parse(&reply, node).map_err(connecting_error)
    }

    /// Returns a configuration for connecting to each master.
    ///
    /// The map has only addresses. The other settings, such as the login and TLS, are copied from `seed`, a node that
    /// the user's URL lists.
    pub(crate) fn masters_like(&self, seed: &RedisConfig) -> Vec<RedisConfig> {
        self.masters().iter().map(|(host, port)| seed.at(host, *port)).collect()
    }

    /// Parses the reply of the node `source` to `CLUSTER SLOTS`.
    pub(super) fn parse(reply: &Value, source: &RedisConfig) -> Result<Self, StepError> {
        let mut ranges: Vec<_> = reply
            .as_sequence()
            .and_then(|ranges| ranges.iter().map(|range| parse_range(range, source)).collect())
            .ok_or_else(|| StepError::none(Cause::Unreachable("unexpected reply to CLUSTER SLOTS".to_owned())))?;

        // A node that was removed, or has not joined yet, would make the client forget all masters.
        if ranges.is_empty() {
            let node = source.server();
            return Err(not_ready(format!(
                "{node} knows no slots; list nodes that are members of the cluster"
            )));
        }

        ranges.sort_unstable();
        let nodes = ClusterNodes::parse(reply, source);
        Ok(Self { ranges, nodes })
    }

    /// The index of the range that contains a slot.
    fn range_of(&self, slot: u16) -> Option<usize> {
        let index = self
            .ranges
            .partition_point(|range| range.first <= slot)
            .checked_sub(1)?;
        (slot <= self.ranges[index].last).then_some(index)
    }

    pub(crate) fn master_of(&self, slot: u16) -> Option<&HostAndPort> {
        Some(&self.ranges[self.range_of(slot)?].master)
    }

    /// The masters, sorted and without duplicates.
    pub(crate) fn masters(&self) -> Vec<HostAndPort> {
        let mut masters: Vec<_> = self.ranges.iter().map(|range| range.master.clone()).collect();
        masters.sort_unstable();
        masters.dedup();
        masters
    }

    pub(super) fn names_any(&self, masters: &BTreeSet<HostAndPort>) -> bool {
        self.ranges.iter().any(|range| masters.contains(&range.master))
    }

    /// Assigns one slot to another master, splitting its range.
    pub(super) fn move_slot(&mut self, slot: u16, to: HostAndPort) {
        if let Some(index) = self.range_of(slot) {
            let SlotRange { first, last, master } = self.ranges.remove(index);
            if first < slot {
                self.ranges.push(SlotRange {
                    first,
                    last: slot - 1,
                    master: master.clone(),
                });
            }
            if slot < last {
                self.ranges.push(SlotRange {
                    first: slot + 1,
                    last,
                    master,
                });
            }
        }

        self.ranges.push(SlotRange {
            first: slot,
            last: slot,
            master: to,
        });
        self.ranges.sort_unstable();
    }
}

/// Parses one range of the reply, `[first slot, last slot, master, replicas..]`.
fn parse_range(range: &Value, source: &RedisConfig) -> Option<SlotRange> {
    let [first, last, master] = range.as_sequence()?.first_chunk()?;
    let as_u16 = |value| u16::try_from(number(value)?).ok();
    Some(SlotRange {
        first: as_u16(first)?,
        last: as_u16(last)?,
        master: ListedNode::parse(master, source)?.address,
    })
}

/// A node's instruction to send a request to another node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Redirect {
    /// The slot has a new master.
    Moved { slot: u16, to: HostAndPort },
    /// The slot is being migrated to the node at this address. Only the redirected request goes there, and the map
    /// stays as it is.
    Ask(HostAndPort),
}

impl Redirect {
    /// Parses an error such as `MOVED 3999 127.0.0.1:6381`. An empty host means `source_host`, the host of the node
    /// that sent the error.
    pub(super) fn parse(error: &str, source_host: &str) -> Option<Self> {
        let mut words = error.split(' ');
        let kind = words.next()?;
        let slot = words.next()?.parse().ok()?;
        let (host, port) = words.next()?.rsplit_once(':')?;
        let host = if host.is_empty() { source_host } else { host };
        let to = (host.to_owned(), port.parse().ok()?);

        match kind {
            "MOVED" => Some(Self::Moved { slot, to }),
            "ASK" => Some(Self::Ask(to)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn at(port: u16) -> HostAndPort {
        ("h".to_owned(), port)
    }

    #[test]
    fn a_slot_that_moved_is_taken_out_of_its_range() {
        let range = |first, last, master| SlotRange { first, last, master };
        let mut map = SlotMap {
            ranges: vec![range(0, 99, at(1)), range(100, 199, at(2))],
            ..SlotMap::default()
        };
        map.move_slot(50, at(2));
        map.move_slot(100, at(1));
        let master = |slot| map.master_of(slot).unwrap().1;
        assert_eq!([0, 49, 50, 51, 99, 100, 101, 199].map(master), [1, 1, 2, 1, 1, 1, 2, 2]);
        assert_eq!(map.master_of(200), None);
        assert_eq!(map.masters(), [at(1), at(2)]);
    }

    #[test]
    fn redirects_are_parsed() {
        assert_eq!(
            Redirect::parse("MOVED 3999 h:6381", "source"),
            Some(Redirect::Moved {
                slot: 3999,
                to: at(6381)
            })
        );
        assert_eq!(
            Redirect::parse("ASK 3999 h:6381", "source"),
            Some(Redirect::Ask(at(6381)))
        );
        assert_matches!(Redirect::parse("MOVED 3999 :6381", "source"),
            Some(Redirect::Moved { to, .. }) if to.0 == "source");
        assert_eq!(Redirect::parse("CROSSSLOT Keys in request", "source"), None);
    }
}
