//! The record of what has really happened, by which a test judges what the clients have seen.
//!
//! All times count from the start of the world.

use std::time::Duration;

use crate::address::{NodeId, ProcessId};
use crate::data::Change;
use crate::fault::{DataKept, Fault};
use crate::resp::Reply;
use crate::world::World;

/// Each list is in the order of time.
#[derive(Debug, Default)]
pub struct History {
    /// Every fault, including those that still last.
    pub faults: Vec<FaultRecord>,
    /// Every command that a node has answered.
    pub requests: Vec<Request>,
    /// Every command or script that has changed keys.
    pub writes: Vec<Write>,
    /// Every restart.
    pub runs: Vec<Run>,
    /// Every server that was made the master.
    pub promotions: Vec<Promotion>,
    /// Every move of a slot.
    pub slot_moves: Vec<SlotMove>,
    /// When replicas were missing, and masters out of touch.
    pub spells: Vec<Spell>,
    /// The servers at which the host name has pointed, and from when.
    pub name_records: Vec<(Duration, Vec<NodeId>)>,
    /// What the servers and the operator have done, in words.
    pub notes: Vec<(Duration, String)>,
}

/// A fault, and its time.
#[derive(Debug)]
pub struct FaultRecord {
    /// What was wrong.
    pub fault: Fault,
    /// Its start.
    pub began: Duration,
    /// Its end, unless it still lasts.
    pub ended: Option<Duration>,
}

/// A command of a client, and its reply.
#[derive(Clone, Debug)]
pub struct Request {
    /// When the node replied.
    pub time: Duration,
    /// The client.
    pub process: ProcessId,
    /// The number of the connection.
    pub connection: usize,
    /// The node.
    pub node: NodeId,
    /// The command and its arguments.
    pub words: Vec<Vec<u8>>,
    /// The reply, which may never have arrived.
    pub reply: Reply,
}

/// What one command or script has changed on a master.
#[derive(Debug)]
pub struct Write {
    /// When it ran.
    pub time: Duration,
    /// The master.
    pub node: NodeId,
    /// The client that has sent it.
    pub process: ProcessId,
    pub(crate) changes: Vec<Change>,
}

/// The start of a node's process after a crash.
#[derive(Debug)]
pub struct Run {
    /// The node.
    pub node: NodeId,
    /// When it accepted connections again.
    pub started: Duration,
    /// When it had loaded its data.
    pub loaded: Duration,
    /// The least that it has kept in any crash since its previous run.
    pub data: DataKept,
    /// Whether it has a new address.
    pub has_moved: bool,
    /// Whether a replica has returned as a master.
    pub has_forgotten_master: bool,
}

/// A server that was made the master of its shard.
#[derive(Debug)]
pub struct Promotion {
    /// When it began to accept writes.
    pub time: Duration,
    /// The server.
    pub node: NodeId,
    /// Whether its statistics show that this run has been a replica.
    pub has_followed: bool,
}

/// The move of a slot from one master of a cluster to another.
#[derive(Debug)]
pub struct SlotMove {
    /// The slot.
    pub slot: u16,
    /// The master that gives the slot up.
    pub source: NodeId,
    /// The master that gets it.
    pub target: NodeId,
    /// When the slot was marked as migrating.
    pub began: Duration,
    /// When the target owned it, or a far later time while the move goes on.
    pub ended: Duration,
}

/// A state of a server that is worked out from several faults and events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// It would not promptly confirm a write of its shard's latest master. That includes being a master itself.
    Missing,
    /// It is receiving a full copy of its master's data.
    Synchronizing,
    /// It is out of touch with most sentinels, or with most masters of its cluster.
    Isolated,
    /// Its process is up, and calls itself a master.
    Master,
}

/// A time in which a server was in some condition.
#[derive(Clone, Copy, Debug)]
pub struct Spell {
    /// The server.
    pub node: NodeId,
    /// Its condition.
    pub condition: Condition,
    /// The start.
    pub began: Duration,
    /// The end, or [`Duration::MAX`] while it lasts.
    pub ended: Duration,
}

impl FaultRecord {
    /// Whether the fault has lasted at any moment from `start` to `end`.
    #[must_use]
    pub fn overlaps(&self, start: Duration, end: Duration) -> bool {
        self.began <= end && self.ended.is_none_or(|ended| ended >= start)
    }
}

impl Request {
    /// Whether the request begins with these words, such as `SENTINEL MASTER`.
    #[must_use]
    pub fn is(&self, command: &str) -> bool {
        begins_with(&self.words, command)
    }

    /// The first key of a script's call.
    #[must_use]
    pub fn script_key(&self) -> Option<&[u8]> {
        let key = self.words.get(3).filter(|_| self.is("EVALSHA") || self.is("EVAL"))?;
        Some(key)
    }
}

pub(crate) fn begins_with(words: &[Vec<u8>], command: &str) -> bool {
    let mut words = words.iter();
    let is_next = |wanted: &str| {
        words
            .next()
            .is_some_and(|word| word.eq_ignore_ascii_case(wanted.as_bytes()))
    };
    command.split(' ').all(is_next)
}

impl Write {
    /// Whether a key was written that has this text in its name.
    #[must_use]
    pub fn changes(&self, name: &str) -> bool {
        (self.changes.iter()).any(|(key, _)| String::from_utf8_lossy(key).contains(name))
    }

    /// Whether a key that was written has this owner id afterwards, in its value, a field or a member.
    #[must_use]
    pub fn stores(&self, id: &str) -> bool {
        let mut entries = self.changes.iter().filter_map(|(_, entry)| entry.as_ref());
        entries.any(|entry| entry.mentions(id.as_bytes()))
    }
}

impl History {
    /// The servers that a process's resolver has listed for the host name at some time.
    #[must_use]
    pub fn answer_of_resolver(&self, process: ProcessId, time: Duration) -> &[NodeId] {
        let is_active = |record: &&FaultRecord| record.began <= time && record.ended.is_none_or(|ended| ended > time);
        let wrong = self
            .faults
            .iter()
            .rev()
            .filter(is_active)
            .find_map(|record| match &record.fault {
                Fault::ResolverSays(misled, nodes) if *misled == process => Some(&nodes[..]),
                _ => None,
            });
        wrong.unwrap_or_else(|| self.name_record(time))
    }

    /// The servers at which the host name has pointed at some time.
    #[must_use]
    pub fn name_record(&self, time: Duration) -> &[NodeId] {
        let later = self.name_records.partition_point(|(since, _)| *since <= time);
        &self.name_records[later - 1].1
    }

    /// The spells of one server in one condition.
    pub fn spells_of(&self, node: NodeId, condition: Condition) -> impl Iterator<Item = &Spell> {
        (self.spells.iter()).filter(move |spell| spell.node == node && spell.condition == condition)
    }
}

impl World {
    /// Begins and ends spells. Every change of a fault, a link or a role calls it.
    pub(crate) fn note_conditions(&mut self) {
        for node in self.deployment.servers() {
            let is_late = !self.confirms_promptly(node) || self.awaits_delayed_writes(node);
            let is_missing = is_late || self.follows_former_master(node);
            self.note_condition(node, Condition::Missing, is_missing);
            self.note_condition(node, Condition::Synchronizing, self.is_synchronizing(node));
            self.note_condition(node, Condition::Isolated, self.is_isolated(node));
            self.note_condition(node, Condition::Master, self.is_master(node) && !self.is_down(node));
        }
    }

    fn note_condition(&mut self, node: NodeId, condition: Condition, holds: bool) {
        let spells = &mut self.history.spells;
        let is_open =
            |spell: &&mut Spell| (spell.node, spell.condition, spell.ended) == (node, condition, Duration::MAX);
        match spells.iter_mut().rev().find(is_open) {
            Some(spell) if !holds => spell.ended = self.now,
            None if holds => spells.push(Spell {
                node,
                condition,
                began: self.now,
                ended: Duration::MAX,
            }),
            _ => {}
        }
    }

    fn follows_former_master(&self, replica: NodeId) -> bool {
        let shard = self.deployment.shard_of(replica);
        let mut promotions = self.history.promotions.iter();
        let latest = promotions.rfind(|promotion| self.deployment.shard_of(promotion.node) == shard);
        latest.is_some_and(|latest| self.master_of(replica) != Some(latest.node))
    }

    fn is_isolated(&self, node: NodeId) -> bool {
        let voters = match self.nodes[node].member.as_ref() {
            Some(member) => member.masters(),
            None => self.deployment.sentinels().collect(),
        };
        let in_touch = voters.iter().filter(|voter| self.can_talk(**voter, node)).count();
        2 * in_touch < voters.len()
    }
}
