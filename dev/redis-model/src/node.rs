//! One server or sentinel: what its process has, what its disk has, and how it restarts.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::address::NodeId;
use crate::cluster::Member;
use crate::data::{Database, Keyspace};
use crate::fault::{DataKept, Restart};
use crate::history::Run;
use crate::replication::{Position, Replication};
use crate::sentinel::Sentinel;
use crate::world::World;

const SECONDS_BETWEEN_SNAPSHOTS: u64 = 20;

pub(crate) struct Node {
    /// The last part of its IP address.
    pub(crate) host: u8,
    pub(crate) run_id: String,
    /// The Unix time at which its process started.
    pub(crate) started: Duration,
    pub(crate) loading_until: Duration,
    pub(crate) database: Database,
    /// The hashes of the scripts in its cache.
    pub(crate) scripts: BTreeSet<String>,
    pub(crate) replication: Replication,
    pub(crate) sentinel: Option<Sentinel>,
    /// Its part in a cluster.
    pub(crate) member: Option<Member>,
    /// Its keys and its position at the last two beats, the older first.
    synced: [(Keyspace, Option<Position>); 2],
    /// The same at its last occasional snapshot.
    pub(crate) saved: (Keyspace, Option<Position>),
    /// The worst loss since it has last run.
    lost: Option<DataKept>,
}

impl Node {
    pub(crate) fn new(id: NodeId, run_id: String, history_id: String, started: Duration) -> Self {
        Self {
            host: u8::try_from(id + 1).expect("few nodes"),
            run_id,
            started,
            loading_until: Duration::ZERO,
            database: Database::default(),
            scripts: BTreeSet::new(),
            replication: Replication::new(history_id),
            sentinel: None,
            member: None,
            synced: Default::default(),
            saved: Default::default(),
            lost: None,
        }
    }

    pub(crate) fn sync_disk(&mut self, now: Duration) {
        self.synced.swap(0, 1);
        self.synced[1].0.clone_from(&self.database.keys);
        self.synced[1].1 = self.replication.position();
        if (now.as_secs() + 1).is_multiple_of(SECONDS_BETWEEN_SNAPSHOTS) {
            self.save();
        }
    }

    pub(crate) fn save(&mut self) {
        self.saved = (self.database.keys.clone(), self.replication.position());
    }
}

impl World {
    pub(crate) fn is_loading(&self, node: NodeId) -> bool {
        self.now < self.nodes[node].loading_until
    }

    pub(crate) fn crash(&mut self, id: NodeId, restart: Restart) {
        if restart.is_silent {
            self.silence_connections(id, None);
        }
        self.close_connections(id, |_| true);

        let node = &mut self.nodes[id];
        let kept = match restart.data {
            DataKept::All if node.lost.is_none() => (node.database.keys.clone(), node.replication.position()),
            DataKept::All | DataKept::Older => node.synced[0].clone(),
            DataKept::Saved => node.saved.clone(),
            DataKept::Nothing => Default::default(),
        };
        node.database.keys.clone_from(&kept.0);
        node.saved.clone_from(&kept);
        node.synced.fill(kept);
        node.lost = node.lost.max(Some(restart.data));
        node.scripts.clear();
        node.replication.drop_links(self.now);
    }

    pub(crate) fn restart(&mut self, id: NodeId, restart: Restart) {
        let run_id = self.new_id();
        let history_id = self.new_id();
        let started = self.unix_time();
        let unused_host = self.nodes.iter().map(|node| node.host).fold(0, u8::max) + 1;

        let node = &mut self.nodes[id];
        node.run_id = run_id;
        node.started = started;
        node.loading_until = self.now + restart.loading;
        let has_forgotten_master = node.replication.upstream.take_if(|_| restart.forgets_master).is_some();
        let snapshot = node.synced[1].1.clone().filter(|_| restart.has_snapshot);
        node.replication.restart(history_id, snapshot, self.now);
        if restart.moves {
            node.host = unused_host;
        }
        self.history.runs.push(Run {
            node: id,
            started: self.now,
            loaded: node.loading_until,
            data: node.lost.take().unwrap_or(restart.data),
            has_moved: restart.moves,
            has_forgotten_master,
        });

        if self.nodes[id].sentinel.is_some() {
            self.restart_sentinel(id);
        }
        if self.nodes[id].member.is_some() {
            self.rejoin_cluster(id);
        }
    }
}
