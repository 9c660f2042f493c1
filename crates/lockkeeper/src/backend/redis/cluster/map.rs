//! The slot map of a Redis Cluster, and the redirects that correct it.
//!
//! The slot map says which master serves each slot. The client reads it with `CLUSTER SLOTS`. When the map is out of
//! date, a node replies with a `MOVED` or `ASK` error that names the right node. This file parses both, and `shards.rs`
//! acts on them.

use redis::{Value, cmd};

use super::not_ready;
use crate::backend::redis::connection::admin::AdminConnection;
use crate::backend::redis::reply::{HostAndPort, number, text};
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
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotMap(Vec<SlotRange>);

impl SlotMap {
    /// Reads the map from one node, on a connection of its own. This is for code that runs outside a keeper's engine,
    /// such as the checks in `doctor/`.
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
        Ok(Self(ranges))
    }

    /// The index of the range that contains a slot.
    fn range_of(&self, slot: u16) -> Option<usize> {
        let index = self.0.partition_point(|range| range.first <= slot).checked_sub(1)?;
        (slot <= self.0[index].last).then_some(index)
    }

    pub(crate) fn master_of(&self, slot: u16) -> Option<&HostAndPort> {
        Some(&self.0[self.range_of(slot)?].master)
    }

    /// The masters, sorted and without duplicates.
    pub(crate) fn masters(&self) -> Vec<HostAndPort> {
        let mut masters: Vec<_> = self.0.iter().map(|range| range.master.clone()).collect();
        masters.sort_unstable();
        masters.dedup();
        masters
    }

    /// Assigns one slot to another master, splitting its range.
    pub(super) fn move_slot(&mut self, slot: u16, to: HostAndPort) {
        if let Some(index) = self.range_of(slot) {
            let SlotRange { first, last, master } = self.0.remove(index);
            if first < slot {
                self.0.push(SlotRange {
                    first,
                    last: slot - 1,
                    master: master.clone(),
                });
            }
            if slot < last {
                self.0.push(SlotRange {
                    first: slot + 1,
                    last,
                    master,
                });
            }
        }

        self.0.push(SlotRange {
            first: slot,
            last: slot,
            master: to,
        });
        self.0.sort_unstable();
    }
}

/// Parses one range of the reply, `[first slot, last slot, [host, port, ..], replicas..]`.
///
/// The master's host may be missing, empty or `?` (unknown). The host of `source`, the node that replied, is then used.
fn parse_range(range: &Value, source: &RedisConfig) -> Option<SlotRange> {
    let [first, last, master] = range.as_sequence()?.first_chunk()?;
    let [host, port] = master.as_sequence()?.first_chunk()?;
    let as_u16 = |value| u16::try_from(number(value)?).ok();
    let host = text(host).filter(|host| !matches!(*host, "" | "?"));
    let address = (host.unwrap_or(host_of(source)).to_owned(), as_u16(port)?);
    Some(SlotRange {
        first: as_u16(first)?,
        last: as_u16(last)?,
        master: address,
    })
}

/// The host of a node. It is used where a reply of that node leaves out a host.
pub(super) fn host_of(node: &RedisConfig) -> &str {
    node.host_and_port().map_or("", |(host, _)| host)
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
    use super::*;

    fn at(port: u16) -> HostAndPort {
        ("h".to_owned(), port)
    }

    #[test]
    fn a_slot_that_moved_is_taken_out_of_its_range() {
        let range = |first, last, master| SlotRange { first, last, master };
        let mut map = SlotMap(vec![range(0, 99, at(1)), range(100, 199, at(2))]);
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
        assert!(matches!(
            Redirect::parse("MOVED 3999 :6381", "source"),
            Some(Redirect::Moved { to, .. }) if to.0 == "source"
        ));
        assert_eq!(Redirect::parse("CROSSSLOT Keys in request", "source"), None);
    }
}
