//! A node of a cluster: it pings the others, learns who owns which slots, and takes over from a failed master.
//!
//! Each node has its own view, which is only as recent as its last contacts.

mod migration;
mod replies;

use std::collections::BTreeMap;
use std::time::Duration;

use crc::{CRC_16_XMODEM, Crc};

use crate::address::NodeId;
use crate::fault::{Host, Path};
use crate::world::World;

const SLOTS: u16 = 16_384;

/// For how long a master refuses keys after its start.
const STARTUP_DELAY: Duration = Duration::from_secs(2);

/// The most for which a master refuses keys after it has been in a minority.
const MAX_REJOIN_DELAY: Duration = Duration::from_secs(5);

/// The slot of a key or a sharded channel.
#[must_use]
pub fn slot_of(key: &[u8]) -> u16 {
    const CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
    let after_brace = key.iter().position(|byte| *byte == b'{').map(|at| &key[at + 1..]);
    let tag = after_brace.and_then(|rest| Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]));
    CRC.checksum(tag.filter(|tag| !tag.is_empty()).unwrap_or(key)) % SLOTS
}

pub(crate) struct Member {
    id: String,
    /// The owner of each range of slots, by its first slot. All nodes divide the slots alike.
    claims: BTreeMap<u16, Claim>,
    /// What it knows of each node, including itself.
    peers: Vec<Peer>,
    /// Until when it replies `CLUSTERDOWN`.
    down_until: Duration,
    /// The slot that it is giving away, and the node that gets it.
    migrating: Option<(u16, NodeId)>,
    importing: Option<u16>,
}

/// Of two claims to a slot, that with the higher epoch wins.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Claim {
    owner: NodeId,
    epoch: u64,
}

#[derive(Clone)]
struct Peer {
    host: u8,
    master: Option<NodeId>,
    unanswered_since: Option<Duration>,
    replied: Duration,
    is_connected: bool,
    /// Whether most masters have taken it for down.
    has_failed: bool,
}

impl Member {
    /// The nodes that own slots.
    pub(crate) fn masters(&self) -> Vec<NodeId> {
        let mut masters: Vec<_> = self.claims.values().map(|claim| claim.owner).collect();
        masters.sort_unstable();
        masters.dedup();
        masters
    }

    fn claim_to(&self, slot: u16) -> Claim {
        *self
            .claims
            .range(..=slot)
            .next_back()
            .expect("each slot has an owner")
            .1
    }

    fn epoch_of(&self, master: NodeId) -> u64 {
        let claims = self.claims.values().filter(|claim| claim.owner == master);
        claims.map(|claim| claim.epoch).max().unwrap_or(0)
    }
}

impl World {
    pub(crate) fn form_cluster(&mut self) {
        let masters = self.deployment.masters();
        let share = SLOTS.div_ceil(u16::try_from(masters.len()).expect("few masters"));
        let claims = masters.zip(1..).map(|(owner, epoch)| Claim { owner, epoch });
        let claims: BTreeMap<_, _> = (0..SLOTS).step_by(share.into()).zip(claims).collect();
        self.epoch = claims.len() as u64;

        let peer = |id: NodeId| Peer {
            host: self.nodes[id].host,
            master: self.master_of(id),
            unanswered_since: None,
            replied: self.now,
            is_connected: true,
            has_failed: false,
        };
        let peers: Vec<_> = self.deployment.servers().map(peer).collect();

        for id in self.deployment.servers() {
            self.nodes[id].member = Some(Member {
                id: self.new_id(),
                claims: claims.clone(),
                peers: peers.clone(),
                down_until: Duration::ZERO,
                migrating: None,
                importing: None,
            });
        }
    }

    /// A restarted node has its id and its view from its configuration file.
    pub(crate) fn rejoin_cluster(&mut self, id: NodeId) {
        let now = self.now;
        let loaded = self.nodes[id].loading_until;
        let member = self.member_mut(id);
        member.down_until = loaded + STARTUP_DELAY;
        for peer in &mut member.peers {
            peer.unanswered_since = None;
            peer.replied = now;
        }

        self.after(loaded - now, move |world| world.broadcast(id));
    }

    /// The master of a slot, by the latest claim that any node knows of.
    pub(crate) fn latest_owner(&self, slot: u16) -> NodeId {
        let claims = self.deployment.servers().map(|id| self.member(id).claim_to(slot));
        claims.max_by_key(|claim| claim.epoch).expect("there are nodes").owner
    }

    pub(crate) fn cluster_beat(&mut self, id: NodeId) {
        if self.is_loading(id) {
            return;
        }

        // Each second a node pings the peer that it has not heard from for longest, and all that are overdue. A real one
        // chooses among a random sample, so it soon pings a failed peer too, however fresh the gossip about it is.
        let peers = self.member(id).peers.clone();
        let others = self.deployment.servers().filter(|other| *other != id);
        let answering = others.clone().filter(|other| peers[*other].unanswered_since.is_none());
        let quietest = answering.min_by_key(|other| peers[*other].replied);
        for other in others {
            let is_overdue = self.now - peers[other].replied > self.deployment.down_after / 2;
            let is_broken = self.round_trip(Host::Node(id), other) == Path::Resets;
            let is_doubted = peers[other].has_failed || peers[other].unanswered_since.is_some();
            if is_overdue || is_broken || is_doubted || quietest == Some(other) {
                self.ping(id, other);
            }
        }

        self.declare_failures(id);
        self.notice_minority(id);
        if self.may_take_over(id) {
            let delay = self.some_ms(500..=999);
            self.after(delay, move |world| {
                if world.may_take_over(id) {
                    world.take_over(id);
                }
            });
        }
    }

    /// A plain `CLUSTER FAILOVER`, in which the replica first catches up. It does nothing unless that is possible.
    pub(crate) fn fail_over_gently(&mut self, replica: NodeId) {
        let Some(master) = self.master_of(replica) else { return };
        if self.confirms_promptly(replica) && self.is_running(master) && self.reaches_most_masters(replica) {
            self.catch_up(replica, master);
            self.take_over(replica);
        }
    }

    fn is_in_contact(&self, id: NodeId, other: NodeId) -> bool {
        self.can_talk(id, other) && !self.is_loading(id) && !self.is_loading(other)
    }

    fn ping(&mut self, id: NodeId, other: NodeId) {
        let now = self.now;
        if !self.is_in_contact(id, other) {
            let is_refused = self.round_trip(Host::Node(id), other) == Path::Resets;
            let peer = &mut self.member_mut(id).peers[other];
            peer.unanswered_since.get_or_insert(now);
            peer.is_connected = !is_refused;
            return;
        }

        let peer = &mut self.member_mut(id).peers[other];
        peer.unanswered_since = None;
        peer.replied = now;
        peer.is_connected = true;
        peer.has_failed = false;
        self.hear_from(other, id);
        self.hear_from(id, other);
    }

    fn broadcast(&mut self, id: NodeId) {
        for other in self.deployment.servers().filter(|other| *other != id) {
            self.ping(id, other);
        }
    }

    /// Lets a node learn what a ping or a pong of `sender` tells.
    fn hear_from(&mut self, id: NodeId, sender: NodeId) {
        let host = self.nodes[sender].host;
        let master = self.master_of(sender);
        let claims = self.member(sender).claims.clone();
        let gossip = self.member(sender).peers.clone();

        let member = self.member_mut(id);
        member.peers[sender].host = host;
        member.peers[sender].master = master;
        // A node believes that a peer has replied to others, unless it is waiting for a reply itself.
        for (peer, told) in member.peers.iter_mut().zip(gossip) {
            if peer.unanswered_since.is_none() && told.unanswered_since.is_none() {
                peer.replied = peer.replied.max(told.replied);
            }
        }

        for (slot, claim) in claims {
            if claim.epoch > self.member(id).claims[&slot].epoch {
                self.accept_claim(id, slot, claim);
            }
        }
    }

    fn accept_claim(&mut self, id: NodeId, first_slot: u16, claim: Claim) {
        let own_master = self.master_of(id).unwrap_or(id);
        let member = self.member_mut(id);
        let former = member
            .claims
            .insert(first_slot, claim)
            .expect("all divide the slots alike");
        member.peers[claim.owner].master = None;

        if former.owner == own_master && claim.owner != id && !member.masters().contains(&own_master) {
            self.demote(id, claim.owner);
        }
        self.end_foreign_subscriptions(id);
    }

    /// The flag `fail?`.
    fn suspects(&self, id: NodeId, other: NodeId) -> bool {
        let since = self.member(id).peers[other].unanswered_since;
        since.is_some_and(|since| self.now - since > self.deployment.down_after)
    }

    /// Whether `is_counted` holds for most masters in a node's view.
    fn most_masters(&self, id: NodeId, is_counted: impl Fn(NodeId) -> bool) -> bool {
        let masters = self.member(id).masters();
        2 * masters.iter().filter(|master| is_counted(**master)).count() > masters.len()
    }

    fn reaches_most_masters(&self, id: NodeId) -> bool {
        self.most_masters(id, |master| self.is_in_contact(id, master))
    }

    fn declare_failures(&mut self, id: NodeId) {
        for other in self.deployment.servers() {
            let agrees = |master| self.is_in_contact(id, master) && self.suspects(master, other);
            if !self.suspects(id, other) || !self.most_masters(id, agrees) {
                continue;
            }

            for told in self.deployment.servers().filter(|told| *told != other) {
                if self.is_in_contact(id, told) {
                    self.member_mut(told).peers[other].has_failed = true;
                }
            }
        }
    }

    fn notice_minority(&mut self, id: NodeId) {
        if !self.most_masters(id, |master| !self.suspects(id, master)) {
            let down_until = self.now + self.deployment.down_after.min(MAX_REJOIN_DELAY);
            self.member_mut(id).down_until = down_until;
        }
    }

    /// Whether most masters would vote for this replica.
    fn may_take_over(&self, id: NodeId) -> bool {
        let Some(master) = self.master_of(id) else { return false };
        let votes = |voter| {
            let view = self.member(voter);
            self.is_in_contact(id, voter) && view.peers[master].has_failed && view.masters().contains(&master)
        };
        self.member(id).peers[master].has_failed && self.most_masters(id, votes)
    }

    fn take_over(&mut self, id: NodeId) {
        let master = self.master_of(id).expect("a replica");
        self.promote(id);
        self.claim_anew(id, master);
    }

    /// Lets a node claim all slots of `owner` with a new epoch, and tell the others.
    fn claim_anew(&mut self, id: NodeId, owner: NodeId) {
        self.epoch += 1;
        let epoch = self.epoch;
        for claim in self.member_mut(id).claims.values_mut() {
            if claim.owner == owner {
                *claim = Claim { owner: id, epoch };
            }
        }
        self.broadcast(id);
    }

    fn member(&self, id: NodeId) -> &Member {
        self.nodes[id].member.as_ref().expect("a node of a cluster")
    }

    fn member_mut(&mut self, id: NodeId) -> &mut Member {
        self.nodes[id].member.as_mut().expect("a node of a cluster")
    }
}
