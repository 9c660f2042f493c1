//! The promise table: what a deployment can promise at best.

use super::facts::{Facts, Role};
use super::rules::{forgets_while_rewriting, setting};
use super::topology::stops_alone;

/// One row of the promise table. What it promises holds as long as clocks run alike and are not set, and the holder stops by its
/// deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Guarantee {
    /// Its sign in the guide's table.
    pub id: &'static str,
    /// What the deployment is.
    pub deployment: &'static str,
    /// What it promises.
    pub promise: &'static str,
    /// What breaks it.
    pub breaks: &'static str,
}

/// The signs of all rows.
#[cfg(test)]
pub(super) const IDS: [&str; 10] = [
    MEMORY.id,
    EACH_SECOND.id,
    ALWAYS.id,
    REPLICAS.id,
    GUARDED_REPLICAS.id,
    CONFIRMED_REPLICAS.id,
    QUARANTINED.id,
    CLUSTER.id,
    THREE.id,
    FIVE.id,
];

const MEMORY: Guarantee = Guarantee {
    id: "P1",
    deployment: "one server, nothing on disk",
    promise: "nobody else holds a lock until the guard's deadline, as long as the server does not restart",
    breaks: "a restart of the server within a lease, a flush, an eviction",
};

const NO_FILE: Guarantee = Guarantee {
    deployment: "one server without an append-only file",
    ..MEMORY
};

const SNAPSHOTS: Guarantee = Guarantee {
    id: "P1",
    deployment: "one server, snapshots on disk",
    promise: "nobody else holds a lock until the guard's deadline, as long as the server does not restart",
    breaks: "a restart of the server, which forgets what was taken since the last snapshot and brings back what was freed",
};

const EACH_SECOND: Guarantee = Guarantee {
    id: "P2",
    deployment: "one server, an append-only file that is synced now and then",
    promise: "nobody else holds a lock until the guard's deadline, also over a crash of the server's process",
    breaks: "a loss of power, for what was taken in the last second or two",
};

const ALWAYS: Guarantee = Guarantee {
    id: "P2s",
    deployment: "one server, an append-only file that is synced with each write",
    promise: "nobody else holds a lock until the guard's deadline, over any crash of the server",
    breaks: "a disk that does not keep what it says it has written",
};

const REPLICAS: Guarantee = Guarantee {
    id: "P3",
    deployment: "a master with replicas, which need not confirm",
    promise: "nobody else holds a lock until the guard's deadline, as long as no replica takes over",
    breaks: "a failover: what the new master had not heard of is granted again, and the old one may go on granting",
};

const GUARDED_REPLICAS: Guarantee = Guarantee {
    id: "P4",
    deployment: "a master that stops without its replicas",
    promise: "as without replicas while none takes over; an old master stops granting soon after it lost its replicas",
    breaks: "a failover to a replica that had not heard of a grant",
};

const CONFIRMED_REPLICAS: Guarantee = Guarantee {
    id: "P5",
    deployment: "a master all of whose replicas confirm each grant",
    promise: "nobody else holds a lock until the guard's deadline, over failovers to any of these replicas too",
    breaks: "a replica that is added and not counted, or restarts empty; clocks of the nodes that differ",
};

const QUARANTINED: Guarantee = Guarantee {
    id: "PQ",
    deployment: "one server or a master with replicas, with a quarantine",
    promise: "nobody else holds a lock until the guard's deadline, after a loss of data and a failover too",
    breaks: "a client without the quarantine or with a longer lease, and an old master that still has clients",
};

const MEMBER: Guarantee = Guarantee {
    id: "P7",
    deployment: "one of several independent masters",
    promise: "its vote, and nothing by itself",
    breaks: "a replica that takes its place, or the loss of its data within a lease while it counts",
};

const THREE: Guarantee = Guarantee {
    id: "P7",
    deployment: "three independent masters, of which two decide",
    promise: "nobody else holds a lock until the guard's deadline, with one of them down or late, and tokens rise",
    breaks: "a node that forgets what it granted within a lease and counts all the same, or whose clock is set",
};

const FIVE: Guarantee = Guarantee {
    id: "P8",
    deployment: "five or more independent masters, of which more than half decide",
    promise: "nobody else holds a lock until the guard's deadline, with less than half of them down or late, and tokens rise",
    breaks: "as many nodes as the holder has beyond half that forget what they granted within a lease, or whose clocks are set",
};

/// So many independent masters together.
pub(super) const fn of_quorum(nodes: usize) -> Guarantee {
    if nodes < 5 { THREE } else { FIVE }
}

const CLUSTER: Guarantee = Guarantee {
    id: "P6",
    deployment: "a cluster",
    promise: "for each lock what a master with replicas promises, on its shard",
    breaks: "a failover of the lock's shard: what the new master had not heard of is granted again",
};

const CONFIRMED_CLUSTER: Guarantee = Guarantee {
    deployment: "a cluster, all of whose replicas confirm each grant",
    promise: "nobody else holds a lock until the guard's deadline, over failovers of its shard too",
    breaks: CONFIRMED_REPLICAS.breaks,
    ..CLUSTER
};

const SHARD: Guarantee = Guarantee {
    deployment: "a node of a cluster",
    ..CLUSTER
};

const CONFIRMED_SHARD: Guarantee = Guarantee {
    deployment: "a node of a cluster, all of whose replicas confirm each grant",
    ..CONFIRMED_CLUSTER
};

/// All masters of a cluster together, of which some were seen.
pub(super) fn of_cluster(seen: &[Facts], masters: usize) -> Guarantee {
    if seen.len() == masters && seen.iter().all(is_confirmed) {
        CONFIRMED_CLUSTER
    } else {
        CLUSTER
    }
}

/// Whether all replicas that are known confirm each grant.
fn is_confirmed(facts: &Facts) -> bool {
    facts.confirming > 0 && facts.confirming >= facts.known_replicas()
}

/// `None` if the server does not tell enough.
pub(super) fn of(facts: &Facts) -> Option<Guarantee> {
    if facts.is_cluster {
        return Some(if is_confirmed(facts) { CONFIRMED_SHARD } else { SHARD });
    }
    if facts.role? == Role::Replica {
        return None;
    }
    if facts.member.is_some() {
        return Some(MEMBER);
    }
    if is_confirmed(facts) {
        return Some(CONFIRMED_REPLICAS);
    }
    if facts.quarantine.is_some() {
        return Some(QUARANTINED);
    }
    if facts.known_replicas() > 0 {
        let is_guarded = facts.settings.as_ref().is_some_and(stops_alone);
        return Some(if is_guarded { GUARDED_REPLICAS } else { REPLICAS });
    }
    let setting = |name| setting(facts, name);
    match (facts.is_append_only?, setting("appendfsync"), setting("save")) {
        (true, Some("always"), _) if !forgets_while_rewriting(facts) => Some(ALWAYS),
        (true, ..) => Some(EACH_SECOND),
        (false, _, Some("")) => Some(MEMORY),
        (false, _, Some(_)) => Some(SNAPSHOTS),
        (false, _, None) => Some(NO_FILE),
    }
}
