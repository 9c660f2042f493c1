//! A sentinel's replies to `SENTINEL`. The entries have only the fields that a keeper could use.

use super::{Failover, QUORUM};
use crate::address::{NodeId, PORT, ip_of};
use crate::deployment::ReplicaKind;
use crate::resp::Reply;
use crate::server::Caller;
use crate::world::World;

impl World {
    pub(crate) fn answer_as_sentinel(&self, caller: Caller, question: &str) -> Reply {
        let id = caller.node;
        let master = self.sentinel(id).master;
        let is_listed = |server: &NodeId| *server != master && self.deployment.kind_of(*server) != ReplicaKind::Hidden;
        let replicas = self.deployment.servers().filter(is_listed);
        let peers = self.deployment.sentinels().filter(|peer| *peer != id);

        match question {
            "MASTER" => self.entry(caller, master),
            "REPLICAS" => Reply::Array(replicas.map(|replica| self.entry(caller, replica)).collect()),
            "SENTINELS" => Reply::Array(peers.map(|peer| self.entry(caller, peer)).collect()),
            "GET-MASTER-ADDR-BY-NAME" => {
                let ip = ip_of(caller.process, self.nodes[self.named_by(id)].host);
                Reply::Array(vec![Reply::bulk(ip), Reply::bulk(PORT)])
            }
            "CKQUORUM" => match 1 + peers.filter(|peer| !self.takes_for_down(id, *peer)).count() {
                usable @ QUORUM.. => Reply::Status(format!("OK {usable} usable Sentinels.")),
                usable => Reply::error(format!("NOQUORUM {usable} usable Sentinels.")),
            },
            _ => panic!("the model lacks SENTINEL {question}"),
        }
    }

    fn entry(&self, caller: Caller, other: NodeId) -> Reply {
        let sentinel = self.sentinel(caller.node);
        let contact = &sentinel.contacts[&other];
        let age = |since| Reply::bulk((self.now.saturating_sub(since)).as_millis());

        let mut fields = vec![
            ("ip", Reply::bulk(ip_of(caller.process, self.nodes[other].host))),
            ("port", Reply::bulk(PORT)),
            ("runid", Reply::bulk(&contact.run_id)),
            ("flags", Reply::bulk(self.flags(caller.node, other))),
            ("last-ping-sent", age(contact.unanswered_since.unwrap_or(self.now))),
            ("last-ok-ping-reply", age(contact.replied)),
        ];
        if other == sentinel.master {
            fields.push(("config-epoch", Reply::bulk(sentinel.epoch)));
            fields.push(("num-slaves", Reply::bulk(self.deployment.replicas)));
        } else if self.nodes[other].sentinel.is_none() {
            fields.push(("master-link-down-time", Reply::bulk(contact.link_down_for.as_millis())));
        }
        Reply::Map(fields)
    }

    fn flags(&self, id: NodeId, other: NodeId) -> String {
        let sentinel = self.sentinel(id);
        let is_master = other == sentinel.master;
        let is_peer = self.nodes[other].sentinel.is_some();
        let flags = [
            ("s_down", self.takes_for_down(id, other)),
            ("o_down", is_master && sentinel.has_quorum_for_down),
            ("master", is_master),
            ("slave", !is_master && !is_peer),
            ("sentinel", is_peer),
            ("disconnected", sentinel.contacts[&other].is_disconnected),
            ("failover_in_progress", is_master && sentinel.failover.is_some()),
            (
                "promoted",
                matches!(sentinel.failover, Some(Failover::Promoted(node)) if node == other),
            ),
        ];

        let set: Vec<_> = flags
            .iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(flag, _)| *flag)
            .collect();
        set.join(",")
    }
}
