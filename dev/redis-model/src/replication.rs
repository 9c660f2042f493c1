//! Copies a master's writes to its replicas, and brings their acknowledgements back.
//!
//! Each end has its own record of a link. So a master goes on listing a replica whose end it cannot hear of.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::address::NodeId;
use crate::data::Change;
use crate::fault::{Fault, Host, Path};
use crate::history::Promotion;
use crate::world::{Step, World};

/// The `repl-timeout`, after which either end gives up on a silent link.
const LINK_TIMEOUT: Duration = Duration::from_mins(1);

/// How long a write takes to reach a replica that does not lag, and an acknowledgement to come back.
const LINK_LATENCY: Duration = Duration::from_millis(1);

/// A replica that lags by this much does not confirm within a keeper's brief `WAIT`.
const NOTICEABLE_LAG: Duration = Duration::from_millis(190);

/// One server's part in replication.
pub(crate) struct Replication {
    /// The `master_replid`.
    pub(crate) history_id: String,
    /// The `master_replid2`, and the offset up to which both histories agree.
    pub(crate) former: Option<(String, u64)>,
    /// Counts the writes in this history. It is never 0, which stands for a replica that has not acknowledged yet.
    pub(crate) offset: u64,
    /// A master has it from its first replica on.
    pub(crate) backlog: Option<Backlog>,
    /// Set on a replica.
    pub(crate) upstream: Option<Upstream>,
    pub(crate) feeds: BTreeMap<NodeId, Feed>,
    /// Whether a master has sent anything since the start of this run, or since the statistics were reset.
    pub(crate) has_input: bool,
}

/// The writes that a server keeps for replicas which reconnect. In the model it fills only on demand.
#[derive(Clone, Copy)]
pub(crate) struct Backlog {
    pub(crate) first_offset: u64,
    /// When the server last had a replica, or was one.
    last_used: Duration,
}

/// What a snapshot says about replication: the `master_replid` and the offset.
pub(crate) type Position = (String, u64);

/// A replica's end of its link.
pub(crate) struct Upstream {
    pub(crate) master: NodeId,
    /// The number of the link, while this end takes it for open.
    pub(crate) link: Option<u64>,
    /// When the master was last heard, or the link was found to be closed.
    pub(crate) heard: Duration,
}

/// A master's end of a link.
pub(crate) struct Feed {
    link: u64,
    /// The last part of the replica's address.
    pub(crate) host: u8,
    /// Whether the replica has its full copy.
    pub(crate) is_online: bool,
    pub(crate) acknowledged: u64,
    pub(crate) heard: Duration,
    /// The messages on their way, and when each arrives.
    in_flight: VecDeque<(Duration, Message)>,
}

enum Message {
    /// A write, and the offset after it.
    Write(Vec<Change>, u64),
    /// `REPLCONF GETACK`.
    Acknowledge,
}

impl Replication {
    pub(crate) const fn new(history_id: String) -> Self {
        Self {
            history_id,
            former: None,
            offset: 1,
            backlog: None,
            upstream: None,
            feeds: BTreeMap::new(),
            has_input: false,
        }
    }

    /// How many replicas have acknowledged this offset.
    pub(crate) fn replicas_with(&self, offset: u64) -> usize {
        let has_it = |feed: &&Feed| feed.is_online && feed.acknowledged >= offset;
        self.feeds.values().filter(has_it).count()
    }

    pub(crate) fn drop_links(&mut self, now: Duration) {
        self.feeds.clear();
        if let Some(upstream) = &mut self.upstream {
            upstream.link = None;
            upstream.heard = now;
        }
    }

    /// `None` without a backlog, because a snapshot then says nothing.
    pub(crate) fn position(&self) -> Option<Position> {
        self.backlog.map(|_| (self.history_id.clone(), self.offset))
    }

    /// An append-only file has no position, so a server that restarts from one needs a full copy, as do its replicas.
    pub(crate) fn restart(&mut self, new_id: String, snapshot: Option<Position>, now: Duration) {
        self.forget_history(new_id);
        self.offset = 1;
        self.has_input = false;
        if let Some((id, offset)) = snapshot {
            self.offset = offset;
            self.begin_backlog(now);
            match self.upstream {
                Some(_) => self.history_id = id,
                None => self.former = Some((id, offset)),
            }
        }
    }

    /// Drops the start of the backlog, as a few megabytes of writes do on a master without replicas.
    pub(crate) fn overflow_backlog(&mut self) {
        if let Some(backlog) = &mut self.backlog
            && self.upstream.is_none()
            && self.feeds.is_empty()
        {
            self.offset += 1_000;
            backlog.first_offset = self.offset;
        }
    }

    fn forget_history(&mut self, new_id: String) {
        self.history_id = new_id;
        self.former = None;
        self.backlog = None;
    }

    const fn begin_backlog(&mut self, now: Duration) {
        self.backlog = Some(Backlog {
            first_offset: self.offset + 1,
            last_used: now,
        });
    }

    /// Whether this master has all that `replica` has, so that it need send only the rest.
    fn continues(&self, replica: &Self) -> bool {
        let current = (self.history_id.clone(), self.offset);
        let mut histories = self.former.iter().chain([&current]);
        let has_the_rest = self.backlog.is_some_and(|kept| kept.first_offset <= replica.offset + 1);
        has_the_rest && histories.any(|(id, end)| *id == replica.history_id && replica.offset <= *end)
    }
}

impl World {
    pub(crate) fn is_master(&self, node: NodeId) -> bool {
        self.nodes[node].replication.upstream.is_none()
    }

    pub(crate) fn master_of(&self, node: NodeId) -> Option<NodeId> {
        Some(self.nodes[node].replication.upstream.as_ref()?.master)
    }

    /// Makes a server a replica that has been in step with its master all along.
    pub(crate) fn attach_replica(&mut self, replica: NodeId, master: NodeId) {
        self.follow(replica, master);
        self.open_link(replica, master);
        self.bring_online(replica, master);
        for node in [replica, master] {
            self.nodes[node].replication.backlog = Some(Backlog {
                first_offset: 1,
                last_used: self.now,
            });
        }
        self.receive_acknowledgement(replica, self.nodes[master].replication.offset);
        // A first copy is taken before the master counts any write.
        self.nodes[replica].saved.1 = Some((self.nodes[master].replication.history_id.clone(), 0));
    }

    /// `REPLICAOF master`. The replica connects at its next beat.
    pub(crate) fn follow(&mut self, replica: NodeId, master: NodeId) {
        let replication = &mut self.nodes[replica].replication;
        replication.feeds.clear();
        replication.upstream = Some(Upstream {
            master,
            link: None,
            heard: self.now,
        });
        self.wake_waits(replica);
    }

    /// Like [`follow`](Self::follow), for a server of a running deployment.
    pub(crate) fn demote(&mut self, replica: NodeId, master: NodeId) {
        self.note(format!("node {replica} becomes a replica of node {master}"));
        self.follow(replica, master);
        self.apply_faults();
    }

    /// `REPLICAOF NO ONE`.
    pub(crate) fn promote(&mut self, node: NodeId) {
        self.note(format!("node {node} is promoted"));
        self.history.promotions.push(Promotion {
            time: self.now,
            node,
            has_followed: self.nodes[node].replication.has_input,
        });

        let new_id = self.new_id();
        let replication = &mut self.nodes[node].replication;
        if replication.upstream.take().is_some() {
            let former_id = std::mem::replace(&mut replication.history_id, new_id);
            replication.former = Some((former_id, replication.offset));
        }
        self.apply_faults();
    }

    /// Sends a write to the replicas, and returns its offset.
    pub(crate) fn replicate(&mut self, master: NodeId, changes: &[Change]) -> u64 {
        self.nodes[master].replication.offset += 1;
        let offset = self.nodes[master].replication.offset;
        self.send_to_replicas(master, || Message::Write(changes.to_vec(), offset));
        offset
    }

    pub(crate) fn request_acknowledgements(&mut self, master: NodeId) {
        self.send_to_replicas(master, || Message::Acknowledge);
    }

    /// A master that has had no replica for the `repl-backlog-ttl` frees its backlog, and takes a new id.
    fn expire_backlog(&mut self, node: NodeId) {
        let replication = &mut self.nodes[node].replication;
        let Some(backlog) = &mut replication.backlog else {
            return;
        };
        if replication.upstream.is_some() || !replication.feeds.is_empty() {
            backlog.last_used = self.now;
        } else if self.now - backlog.last_used > self.deployment.backlog_ttl {
            self.note(format!("node {node} frees its backlog, and takes a new id"));
            let new_id = self.new_id();
            self.nodes[node].replication.forget_history(new_id);
        }
    }

    pub(crate) fn replication_beat(&mut self, replica: NodeId) {
        self.drop_broken_links();
        self.expire_backlog(replica);
        let Some(master) = self.master_of(replica) else { return };

        if self.feed_of(replica).is_some() {
            self.receive_writes(replica);
            self.acknowledge(replica);
        } else if self.can_connect(replica, master) {
            self.connect_replica(replica, master);
        }
    }

    /// Delivers what a fault has held up.
    pub(crate) fn resume_replication(&mut self) {
        for replica in self.deployment.servers() {
            if self.feed_of(replica).is_some() {
                self.after(LINK_LATENCY, move |world| world.receive_writes(replica));
            }
        }
    }

    /// Closes each end of a link that was reset, has timed out, or has learnt that the other end is closed.
    pub(crate) fn drop_broken_links(&mut self) {
        for node in self.deployment.servers() {
            let replication = &self.nodes[node].replication;
            let broken_feeds = (replication.feeds.iter()).filter(|(replica, feed)| {
                let other_end = self.nodes[**replica].replication.upstream.as_ref();
                let is_open_there = other_end.is_some_and(|upstream| upstream.link == Some(feed.link));
                self.is_broken(node, **replica, is_open_there, feed.heard)
            });
            let broken_feeds: Vec<_> = broken_feeds.map(|(replica, _)| *replica).collect();
            let has_lost_master = replication.upstream.as_ref().is_some_and(|upstream| {
                let is_open_there = self.feed_of(node).is_some();
                upstream.link.is_some() && self.is_broken(node, upstream.master, is_open_there, upstream.heard)
            });

            let replication = &mut self.nodes[node].replication;
            replication.feeds.retain(|replica, _| !broken_feeds.contains(replica));
            if has_lost_master {
                replication.drop_links(self.now);
            }
        }
    }

    /// Lets a replica have all of its master's writes at once.
    pub(crate) fn catch_up(&mut self, replica: NodeId, master: NodeId) {
        let [master_node, replica_node] = self.nodes.get_disjoint_mut([master, replica]).expect("two nodes");
        replica_node.database.keys.clone_from(&master_node.database.keys);
        replica_node
            .replication
            .history_id
            .clone_from(&master_node.replication.history_id);
        replica_node.replication.offset = master_node.replication.offset;
    }

    /// Whether a replica would confirm a write of its master at once.
    pub(crate) fn confirms_promptly(&self, replica: NodeId) -> bool {
        let is_reachable = self
            .master_of(replica)
            .is_some_and(|master| self.is_linked(master, replica));
        let is_in_step = self.feed_of(replica).is_some_and(|feed| feed.acknowledged > 0);
        is_reachable && is_in_step && self.is_running(replica) && self.lag_of(replica) < NOTICEABLE_LAG
    }

    /// Whether a lag still delays a replica. The fault may be over, but later writes cannot overtake the delayed ones.
    pub(crate) fn awaits_delayed_writes(&self, replica: NodeId) -> bool {
        let mut in_flight = self.feed_of(replica).into_iter().flat_map(|feed| &feed.in_flight);
        in_flight.any(|(arrives, _)| *arrives >= self.now + NOTICEABLE_LAG)
    }

    pub(crate) fn is_synchronizing(&self, replica: NodeId) -> bool {
        self.feed_of(replica).is_some_and(|feed| !feed.is_online)
    }

    fn is_linked(&self, one: NodeId, other: NodeId) -> bool {
        self.round_trip(Host::Node(one), other) == Path::Open
    }

    fn is_broken(&self, node: NodeId, peer: NodeId, is_open_there: bool, heard: Duration) -> bool {
        match self.round_trip(Host::Node(node), peer) {
            Path::Resets => true,
            Path::Open if !is_open_there => true,
            _ => self.now - heard > LINK_TIMEOUT,
        }
    }

    fn lag_of(&self, replica: NodeId) -> Duration {
        let lags = self.faults().filter_map(|fault| match *fault {
            Fault::Lags(lagging, lag) if lagging == replica => Some(lag),
            _ => None,
        });
        lags.max().unwrap_or(LINK_LATENCY)
    }

    /// The master's end of a replica's link, if both ends are open.
    fn feed_of(&self, replica: NodeId) -> Option<&Feed> {
        let upstream = self.nodes[replica].replication.upstream.as_ref()?;
        let feed = self.nodes[upstream.master].replication.feeds.get(&replica)?;
        (upstream.link == Some(feed.link)).then_some(feed)
    }

    fn feed_mut(&mut self, replica: NodeId) -> Option<&mut Feed> {
        self.feed_of(replica)?;
        let master = self.master_of(replica)?;
        self.nodes[master].replication.feeds.get_mut(&replica)
    }

    fn can_connect(&self, replica: NodeId, master: NodeId) -> bool {
        let has_link = (self.nodes[replica].replication.upstream.as_ref()).is_some_and(|end| end.link.is_some());
        let is_ready = self.is_master(master) && !self.is_loading(master) && !self.is_loading(replica);
        !has_link && is_ready && self.can_talk(replica, master)
    }

    fn connect_replica(&mut self, replica: NodeId, master: NodeId) {
        let link = self.open_link(replica, master);
        if self.nodes[master]
            .replication
            .continues(&self.nodes[replica].replication)
        {
            self.note(format!("node {replica} catches up with node {master}"));
            let new_id = self.nodes[master].replication.history_id.clone();
            let own = &mut self.nodes[replica].replication;
            if own.history_id != new_id {
                own.former = Some((own.history_id.clone(), own.offset));
            }
            self.bring_online(replica, master);
        } else {
            self.note(format!("node {replica} asks node {master} for a full copy"));
            if self.nodes[master].replication.backlog.is_none() {
                let new_id = self.new_id();
                self.nodes[master].replication.forget_history(new_id);
                self.nodes[master].replication.begin_backlog(self.now);
            }
            let length = self.some_ms(200..=5_000);
            self.after(length, move |world| world.finish_full_copy(replica, master, link));
        }
        self.note_conditions();
    }

    fn open_link(&mut self, replica: NodeId, master: NodeId) -> u64 {
        let link = self.random.u64(..);
        let feed = Feed {
            link,
            host: self.nodes[replica].host,
            is_online: false,
            acknowledged: 0,
            heard: self.now,
            in_flight: VecDeque::new(),
        };
        self.nodes[master].replication.feeds.insert(replica, feed);
        self.nodes[replica].replication.upstream = Some(Upstream {
            master,
            link: Some(link),
            heard: self.now,
        });
        link
    }

    fn finish_full_copy(&mut self, replica: NodeId, master: NodeId, link: u64) {
        if self.feed_of(replica).is_none_or(|feed| feed.link != link) {
            return;
        }

        if self.can_talk(replica, master) {
            self.note(format!("node {replica} has its full copy"));
            self.bring_online(replica, master);
            self.nodes[replica].replication.former = None;
            self.nodes[replica].replication.begin_backlog(self.now);
            self.nodes[replica].save();
            self.note_conditions();
            self.announce(Step::FullCopy);
        } else {
            let pause = self.some_ms(100..=500);
            self.after(pause, move |world| world.finish_full_copy(replica, master, link));
        }
    }

    fn bring_online(&mut self, replica: NodeId, master: NodeId) {
        self.catch_up(replica, master);
        self.nodes[replica].replication.has_input = true;

        let now = self.now;
        let feed = self.feed_mut(replica).expect("the link is open");
        feed.is_online = true;
        feed.heard = now;
    }

    fn send_to_replicas(&mut self, master: NodeId, message: impl Fn() -> Message) {
        let feeds = self.nodes[master].replication.feeds.iter();
        let online: Vec<_> = feeds.filter(|(_, feed)| feed.is_online).map(|(id, _)| *id).collect();
        for replica in online {
            let lag = self.lag_of(replica);
            let arrives = self.now + lag;
            if let Some(feed) = self.feed_mut(replica) {
                feed.in_flight.push_back((arrives, message()));
                self.after(lag, move |world| {
                    world.receive_writes(replica);
                    if lag >= NOTICEABLE_LAG {
                        world.note_conditions();
                    }
                });
            }
        }
    }

    fn receive_writes(&mut self, replica: NodeId) {
        let Some(master) = self.master_of(replica) else { return };
        if !self.is_running(replica) || self.path(Host::Node(master), Host::Node(replica)) != Path::Open {
            return;
        }

        let now = self.now;
        let is_due = |(arrives, _): &mut (Duration, Message)| *arrives <= now;
        while let Some((_, message)) = self
            .feed_mut(replica)
            .and_then(|feed| feed.in_flight.pop_front_if(is_due))
        {
            self.nodes[replica].replication.has_input = true;
            match message {
                Message::Acknowledge => self.acknowledge(replica),
                Message::Write(changes, offset) => {
                    self.nodes[replica].database.apply(&changes);
                    self.nodes[replica].replication.offset = offset;
                }
            }
        }
    }

    fn acknowledge(&mut self, replica: NodeId) {
        let Some(link) = self.feed_of(replica).map(|feed| feed.link) else {
            return;
        };
        let offset = self.nodes[replica].replication.offset;
        self.after(LINK_LATENCY, move |world| {
            let is_same_link = world.feed_of(replica).is_some_and(|feed| feed.link == link);
            if is_same_link
                && world
                    .master_of(replica)
                    .is_some_and(|master| world.is_linked(replica, master))
            {
                world.receive_acknowledgement(replica, offset);
            }
        });
    }

    fn receive_acknowledgement(&mut self, replica: NodeId, offset: u64) {
        let now = self.now;
        let upstream = self.nodes[replica].replication.upstream.as_mut().expect("a replica");
        upstream.heard = now;
        let master = upstream.master;

        let feed = self.feed_mut(replica).expect("the link is open");
        feed.heard = now;
        if feed.is_online {
            let is_first = std::mem::replace(&mut feed.acknowledged, offset) == 0;
            self.wake_waits(master);
            if is_first {
                self.note_conditions();
            }
        }
    }
}
