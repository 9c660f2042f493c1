//! A sentinel: it pings the other nodes, replaces a master that is down, and repairs the servers' roles.
//!
//! The sentinels hold no election. One that finds a majority in agreement leads the failover.

mod replies;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::address::{NodeId, PORT};
use crate::deployment::ReplicaKind;
use crate::fault::{Host, Path};
use crate::resp::Reply;
use crate::world::{BEAT, World};

/// The name under which the sentinels know their master.
pub(crate) const MASTER_NAME: &str = "main";

/// How many sentinels must take the master for down. It is also their majority.
const QUORUM: usize = 2;

/// How often a sentinel reads the `INFO` of a healthy server.
const INFO_PERIOD: Duration = Duration::from_secs(10);

/// For how long a server must have had the wrong role before a sentinel changes it.
const REPAIR_DELAY: Duration = Duration::from_secs(8);

/// How long a sentinel takes to connect to the nodes that it has just learnt of.
const CONNECT_DELAY: Duration = Duration::from_millis(100);

pub(crate) struct Sentinel {
    master: NodeId,
    epoch: u64,
    /// What it knows of every other node.
    contacts: BTreeMap<NodeId, Contact>,
    /// The flag `o_down`.
    has_quorum_for_down: bool,
    failover: Option<Failover>,
    /// Before this time it starts no failover, because it has voted for one that has not succeeded.
    next_failover: Duration,
}

/// The failover that a sentinel leads.
#[derive(Clone, Copy)]
enum Failover {
    Begun,
    /// The sentinel has seen this replica become a master, and already names it.
    Promoted(NodeId),
}

struct Contact {
    /// Empty until the first `INFO`.
    run_id: String,
    replied: Duration,
    unanswered_since: Option<Duration>,
    is_disconnected: bool,
    info_read: Option<Duration>,
    /// For how long a replica had been without its master at the last `INFO`.
    link_down_for: Duration,
    wrong_role_since: Option<Duration>,
}

impl Contact {
    /// A sentinel counts its own start as a reply, and as an unanswered ping.
    const fn new(now: Duration) -> Self {
        Self {
            run_id: String::new(),
            replied: now,
            unanswered_since: Some(now),
            is_disconnected: true,
            info_read: None,
            link_down_for: Duration::ZERO,
            wrong_role_since: None,
        }
    }
}

impl World {
    pub(crate) fn start_sentinel(&mut self, id: NodeId) {
        let others = self.deployment.nodes().filter(|other| *other != id);
        self.nodes[id].sentinel = Some(Sentinel {
            master: 0,
            epoch: 0,
            contacts: others.map(|other| (other, Contact::new(self.now))).collect(),
            has_quorum_for_down: false,
            failover: None,
            next_failover: Duration::ZERO,
        });
        self.ping_contacts(id);
    }

    /// The sentinel's configuration file has its master and its epoch.
    pub(crate) fn restart_sentinel(&mut self, id: NodeId) {
        let master = self.named_by(id);
        self.reset_sentinel(id, master, self.deployment.nodes());
    }

    /// The master that a sentinel names to clients.
    pub(crate) fn named_by(&self, id: NodeId) -> NodeId {
        match self.sentinel(id).failover {
            Some(Failover::Promoted(promoted)) => promoted,
            _ => self.sentinel(id).master,
        }
    }

    /// The master of the latest failover that any sentinel knows of.
    pub(crate) fn latest_named_master(&self) -> NodeId {
        let latest = self.deployment.sentinels().max_by_key(|id| self.sentinel(*id).epoch);
        self.named_by(latest.expect("there are sentinels"))
    }

    /// When all sentinels may start a failover again.
    pub(crate) fn next_failover(&self) -> Duration {
        let times = self.deployment.sentinels().map(|id| self.sentinel(id).next_failover);
        times.max().unwrap_or_default()
    }

    fn is_tool(&self, node: NodeId) -> bool {
        self.deployment.kind_of(node) == ReplicaKind::Tool
    }

    /// A tool accepts no connections.
    fn can_command(&self, id: NodeId, other: NodeId) -> bool {
        self.can_talk(id, other) && !self.is_tool(other)
    }

    pub(crate) fn sentinel_beat(&mut self, id: NodeId) {
        self.ping_contacts(id);
        self.learn_from_peers(id);

        let agreeing = self.sentinels_that_agree(id);
        let now = self.now;
        let sentinel = self.sentinel_mut(id);
        sentinel.has_quorum_for_down = agreeing.len() >= QUORUM && agreeing.contains(&id);
        if !sentinel.has_quorum_for_down {
            self.repair_roles(id);
        } else if agreeing.iter().all(|voter| self.sentinel(*voter).next_failover <= now) {
            for voter in agreeing {
                self.sentinel_mut(voter).next_failover = now + 2 * self.deployment.failover_timeout;
            }
            self.begin_failover(id);
        }
    }

    /// Starts a failover, as `SENTINEL FAILOVER` does, unless there is no replica to promote.
    pub(crate) fn begin_failover(&mut self, id: NodeId) {
        let sentinel = self.sentinel(id);
        let candidates = self.deployment.servers().filter(|server| *server != sentinel.master);
        let candidates = candidates.filter(|server| self.can_command(id, *server) && !self.is_loading(*server));
        let rank = |server: &NodeId| (!self.is_master(*server), self.nodes[*server].replication.offset);
        let Some(chosen) = candidates.max_by_key(rank).filter(|_| sentinel.failover.is_none()) else {
            return;
        };

        self.note(format!("sentinel {id} begins a failover to node {chosen}"));
        self.sentinel_mut(id).failover = Some(Failover::Begun);
        self.epoch += 1;
        let epoch = self.epoch;

        let delay = self.some_ms(50..=300);
        self.continue_failover(id, chosen, delay, move |world| {
            world.promote(chosen);
            world.close_connections(chosen, |_| true);

            let delay = world.some_ms(10..=1_000);
            world.continue_failover(id, chosen, delay, move |world| {
                world.confirm_promotion(id, chosen, epoch);
            });
        });
    }

    /// Takes the failover's next step after `delay`, or gives it up if the sentinel has lost touch with the replica.
    fn continue_failover(
        &mut self,
        id: NodeId,
        chosen: NodeId,
        delay: Duration,
        step: impl FnOnce(&mut Self) + Send + 'static,
    ) {
        self.after(delay, move |world| {
            if world.sentinel(id).failover.is_some() && world.can_talk(id, chosen) {
                step(world);
            } else {
                world.sentinel_mut(id).failover = None;
            }
        });
    }

    fn confirm_promotion(&mut self, id: NodeId, promoted: NodeId, epoch: u64) {
        let sentinel = self.sentinel_mut(id);
        sentinel.failover = Some(Failover::Promoted(promoted));
        sentinel.epoch = epoch;
        let old_master = sentinel.master;

        for replica in self.deployment.servers() {
            if replica != promoted && replica != old_master && self.can_command(id, replica) {
                self.reconfigure(replica, promoted);
            }
        }
        self.after(BEAT, move |world| {
            if matches!(world.sentinel(id).failover, Some(Failover::Promoted(_))) {
                world.switch_master(id, promoted);
            }
        });
    }

    fn learn_from_peers(&mut self, id: NodeId) {
        let peers = self.deployment.sentinels().filter(|peer| self.can_talk(*peer, id));
        let latest = peers.max_by_key(|peer| self.sentinel(*peer).epoch).unwrap_or(id);
        let epoch = self.sentinel(latest).epoch;
        if epoch > self.sentinel(id).epoch {
            self.sentinel_mut(id).epoch = epoch;
            self.switch_master(id, self.named_by(latest));
        }
    }

    fn switch_master(&mut self, id: NodeId, master: NodeId) {
        self.note(format!("sentinel {id} switches to node {master}"));
        let old = self.nodes[self.sentinel(id).master].host;
        let new = self.nodes[master].host;
        self.reset_sentinel(id, master, self.deployment.servers());

        for connection in self.connections_of(id, |session| session.is_subscriber()) {
            let ip = |host| crate::address::ip_of(self.connections[&connection].process, host);
            let message = format!("{MASTER_NAME} {} {PORT} {} {PORT}", ip(old), ip(new));
            let push = ["message", "+switch-master", &message].map(Reply::bulk);
            self.send_to_client(connection, &Reply::Push(push.into()));
        }
    }

    /// Lets a sentinel watch this master, and forget what it knows of some nodes.
    fn reset_sentinel(&mut self, id: NodeId, master: NodeId, forgotten: std::ops::Range<NodeId>) {
        let now = self.now;
        let sentinel = self.sentinel_mut(id);
        sentinel.master = master;
        sentinel.failover = None;
        sentinel.next_failover = Duration::ZERO;
        sentinel.has_quorum_for_down = false;
        for (_, contact) in sentinel.contacts.range_mut(forgotten) {
            *contact = Contact::new(now);
        }

        self.after(CONNECT_DELAY, move |world| world.ping_contacts(id));
    }

    fn ping_contacts(&mut self, id: NodeId) {
        if !self.is_running(id) {
            return;
        }

        let now = self.now;
        for other in self.deployment.nodes().filter(|other| *other != id) {
            let has_replied = self.can_command(id, other);
            let is_refused = self.is_tool(other) || self.round_trip(Host::Node(id), other) == Path::Resets;
            let contact = self.contact_mut(id, other);
            if has_replied {
                contact.replied = now;
                contact.unanswered_since = None;
                self.read_info(id, other);
            } else {
                contact.unanswered_since.get_or_insert(now);
                contact.is_disconnected |= is_refused;
            }
        }
    }

    fn read_info(&mut self, id: NodeId, other: NodeId) {
        let now = self.now;
        let master = self.named_by(id);
        let has_right_role = self.master_of(other) == Some(master).filter(|master| *master != other);
        let run_id = self.nodes[other].run_id.clone();
        let upstream = self.nodes[other].replication.upstream.as_ref();
        let link_down_for = upstream
            .filter(|end| end.link.is_none())
            .map_or(0, |end| now.as_secs() - end.heard.as_secs());

        let contact = self.contact_mut(id, other);
        let is_due = contact.info_read.is_none_or(|read| now - read >= INFO_PERIOD);
        if std::mem::take(&mut contact.is_disconnected) || is_due || !contact.link_down_for.is_zero() {
            contact.info_read = Some(now);
            contact.run_id = run_id;
            contact.link_down_for = Duration::from_secs(link_down_for);
        }
        contact.wrong_role_since = (!has_right_role).then(|| contact.wrong_role_since.unwrap_or(now));
    }

    /// The flag `s_down`. A master that keeps calling itself a replica counts as down too.
    fn takes_for_down(&self, id: NodeId, other: NodeId) -> bool {
        let sentinel = self.sentinel(id);
        let contact = &sentinel.contacts[&other];
        let has_lasted = |since: Option<Duration>, length| since.is_some_and(|since| self.now - since > length);
        let down_after = self.deployment.down_after;
        has_lasted(contact.unanswered_since, down_after)
            || (other == sentinel.master && has_lasted(contact.wrong_role_since, down_after + 2 * INFO_PERIOD))
    }

    /// The sentinels within reach that take this one's master for down.
    fn sentinels_that_agree(&self, id: NodeId) -> Vec<NodeId> {
        let master = self.sentinel(id).master;
        let agrees = |peer: &NodeId| self.named_by(*peer) == master && self.takes_for_down(*peer, master);
        let peers = self.deployment.sentinels().filter(|peer| self.can_talk(id, *peer));
        peers.filter(agrees).collect()
    }

    fn repair_roles(&mut self, id: NodeId) {
        let Sentinel { master, failover, .. } = *self.sentinel(id);
        if failover.is_some() || !self.is_master(master) || !self.can_talk(id, master) {
            return;
        }

        for server in self.deployment.servers().filter(|server| *server != master) {
            let since = self.sentinel(id).contacts[&server].wrong_role_since;
            let is_wrong = self.master_of(server) != Some(master);
            if is_wrong && since.is_some_and(|since| self.now - since >= REPAIR_DELAY) && self.can_command(id, server) {
                self.reconfigure(server, master);
            }
        }
    }

    /// A sentinel closes the clients' connections to each server whose role it changes.
    fn reconfigure(&mut self, server: NodeId, master: NodeId) {
        self.demote(server, master);
        self.close_connections(server, |_| true);
    }

    fn sentinel(&self, id: NodeId) -> &Sentinel {
        self.nodes[id].sentinel.as_ref().expect("a sentinel")
    }

    fn sentinel_mut(&mut self, id: NodeId) -> &mut Sentinel {
        self.nodes[id].sentinel.as_mut().expect("a sentinel")
    }

    fn contact_mut(&mut self, id: NodeId, other: NodeId) -> &mut Contact {
        self.sentinel_mut(id).contacts.get_mut(&other).expect("another node")
    }
}
