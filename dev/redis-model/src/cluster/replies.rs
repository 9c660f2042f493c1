//! The redirects of a cluster's node, and its replies to `CLUSTER`.

use std::time::Duration;

use super::{Claim, SLOTS, slot_of};
use crate::address::{NodeId, PORT, ip_of};
use crate::data::Bytes;
use crate::history::begins_with;
use crate::resp::Reply;
use crate::server::{Caller, count};
use crate::world::{UNIX_START, World};

const TRY_AGAIN: &str = "TRYAGAIN Multiple keys request during rehashing of slot";

/// What a command is routed by.
enum Route<'a> {
    Keys(&'a [Bytes]),
    Channel(&'a [u8]),
}

impl<'a> Route<'a> {
    fn of(words: &'a [Bytes]) -> Option<Self> {
        Some(match &words[0][..] {
            b"EVAL" | b"EVALSHA" => Self::Keys(&words[3..3 + count(&words[2])]),
            b"EXISTS" => Self::Keys(&words[1..]),
            b"SET" | b"GETRANGE" | b"HDEL" | b"PTTL" => Self::Keys(&words[1..2]),
            b"SPUBLISH" | b"SSUBSCRIBE" => Self::Channel(&words[1]),
            _ => return None,
        })
    }
}

impl World {
    /// The error of a cluster's node that does not serve this request.
    pub(crate) fn redirect(&self, caller: Caller, words: &[Bytes], is_asking: bool) -> Option<String> {
        let id = caller.node;
        let member = self.nodes[id].member.as_ref()?;
        let (slot, keys) = match Route::of(words)? {
            Route::Keys(keys) => (slot_of(keys.first()?), keys),
            Route::Channel(channel) => (slot_of(channel), &[][..]),
        };
        if keys.iter().any(|key| slot_of(key) != slot) {
            return Some("CROSSSLOT Keys in request don't hash to the same slot".to_owned());
        }
        let has_failed = |claim: &Claim| member.peers[claim.owner].has_failed;
        let lacks_coverage = self.deployment.requires_full_coverage && member.claims.values().any(has_failed);
        if lacks_coverage || (self.is_master(id) && self.now < member.down_until) {
            return Some("CLUSTERDOWN The cluster is down".to_owned());
        }

        let owner = member.claim_to(slot).owner;
        let present = keys.iter().filter(|key| self.nodes[id].database.exists(key)).count();
        let lacks_keys = present < keys.len();
        let to = |kind, node: NodeId| format!("{kind} {slot} {}:{PORT}", ip_of(caller.process, self.host_of(id, node)));
        match member
            .migrating
            .filter(|(migrating, _)| *migrating == slot && owner == id)
        {
            Some(_) if lacks_keys && present > 0 => Some(TRY_AGAIN.to_owned()),
            Some((_, target)) if lacks_keys => Some(to("ASK", target)),
            _ if owner == id => None,
            _ if is_asking && member.importing == Some(slot) => {
                (lacks_keys && keys.len() > 1).then(|| TRY_AGAIN.to_owned())
            }
            _ if begins_with(words, "SSUBSCRIBE") && self.master_of(id) == Some(owner) => None,
            _ => Some(to("MOVED", owner)),
        }
    }

    pub(crate) fn answer_as_member(&self, caller: Caller, question: &str, argument: &str) -> Reply {
        let Some(member) = &self.nodes[caller.node].member else {
            return Reply::error("ERR This instance has cluster support disabled");
        };
        let line = |other| self.line_of(caller, other);

        match question {
            "MYID" => Reply::bulk(&member.id),
            "NODES" => Reply::Text(self.deployment.servers().map(|other| line(other) + "\n").collect()),
            "REPLICAS" => {
                let master = self
                    .deployment
                    .servers()
                    .find(|other| self.member(*other).id == argument);
                let master = master.expect("a node's id");
                if self.master_in_view(caller.node, master).is_some() {
                    return Reply::error("ERR The specified node is not a master");
                }
                let replicas = self.replicas_in_view(caller.node, master);
                Reply::Array(replicas.map(|replica| Reply::bulk(line(replica))).collect())
            }
            "SLOTS" => Reply::Array(
                self.ranges(caller.node)
                    .map(|range| self.slots_entry(caller, range))
                    .collect(),
            ),
            _ => panic!("the model lacks CLUSTER {question}"),
        }
    }

    /// The first and the last slot of each range in a node's view, and its owner.
    fn ranges(&self, id: NodeId) -> impl Iterator<Item = (u16, u16, NodeId)> {
        let mut starts: Vec<_> = self
            .member(id)
            .claims
            .iter()
            .map(|(first, claim)| (*first, claim.owner))
            .collect();
        starts.dedup_by_key(|(_, owner)| *owner);
        let ends: Vec<_> = starts.iter().skip(1).map(|(next, _)| *next).chain([SLOTS]).collect();
        starts
            .into_iter()
            .zip(ends)
            .map(|((first, owner), end)| (first, end - 1, owner))
    }

    fn slots_entry(&self, caller: Caller, (first, last, owner): (u16, u16, NodeId)) -> Reply {
        let id = caller.node;
        let replicas = self.replicas_in_view(id, owner);
        let healthy = replicas.filter(|replica| !self.member(id).peers[*replica].has_failed);

        let mut entry = vec![Reply::integer(first), Reply::integer(last)];
        for node in [owner].into_iter().chain(healthy) {
            let ip = Reply::bulk(ip_of(caller.process, self.host_of(id, node)));
            let node_id = Reply::bulk(&self.member(node).id);
            entry.push(Reply::Array(vec![
                ip,
                Reply::integer(PORT),
                node_id,
                Reply::Map(Vec::new()),
            ]));
        }
        Reply::Array(entry)
    }

    /// One line of `CLUSTER NODES`.
    fn line_of(&self, caller: Caller, other: NodeId) -> String {
        let id = caller.node;
        let member = self.member(id);
        let peer = &member.peers[other];
        let master = self.master_in_view(id, other);
        let unix_ms = |time: Duration| (UNIX_START + time).as_millis();

        let myself = if other == id { "myself," } else { "" };
        let role = if master.is_some() { "slave" } else { "master" };
        let failure = match peer.has_failed {
            true => ",fail",
            false if self.suspects(id, other) => ",fail?",
            false => "",
        };
        let mut words = vec![
            self.member(other).id.clone(),
            format!("{}:{PORT}@1{PORT}", ip_of(caller.process, self.host_of(id, other))),
            format!("{myself}{role}{failure}"),
            master.map_or_else(|| "-".to_owned(), |master| self.member(master).id.clone()),
            peer.unanswered_since.map_or(0, unix_ms).to_string(),
            unix_ms(peer.replied).to_string(),
            member.epoch_of(master.unwrap_or(other)).to_string(),
            if peer.is_connected { "connected" } else { "disconnected" }.to_owned(),
        ];

        for (first, last, _) in self.ranges(id).filter(|(_, _, owner)| *owner == other) {
            words.push(if first == last {
                first.to_string()
            } else {
                format!("{first}-{last}")
            });
        }
        words.join(" ")
    }

    fn host_of(&self, id: NodeId, other: NodeId) -> u8 {
        if other == id {
            self.nodes[id].host
        } else {
            self.member(id).peers[other].host
        }
    }

    fn master_in_view(&self, id: NodeId, other: NodeId) -> Option<NodeId> {
        if other == id {
            self.master_of(id)
        } else {
            self.member(id).peers[other].master
        }
    }

    fn replicas_in_view(&self, id: NodeId, master: NodeId) -> impl Iterator<Item = NodeId> {
        (self.deployment.servers()).filter(move |other| self.master_in_view(id, *other) == Some(master))
    }
}
