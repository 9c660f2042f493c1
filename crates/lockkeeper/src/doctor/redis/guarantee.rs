//! Chooses the best guarantee that a Redis deployment can give, from its persistence and replication.
//!
//! The ids, such as `P1`, are the rows of the table in `guide/failover.md`. Several constants share an id if they
//! describe variants of one row.

use super::facts::ServerFacts;
use crate::backend::redis::isolation::stops_when_isolated;
use crate::doctor::report::Guarantee;

/// All ids, for the test that finds each of them in the guide.
#[cfg(test)]
pub(super) const IDS: [&str; 9] = [
    MEMORY_ONLY.id,
    SYNCED_PERIODICALLY.id,
    SYNCED_ALWAYS.id,
    REPLICAS.id,
    GUARDED_REPLICAS.id,
    CONFIRMED_REPLICAS.id,
    CLUSTER.id,
    QUORUM_OF_THREE.id,
    QUORUM_OF_FIVE.id,
];

const MEMORY_ONLY: Guarantee = Guarantee {
    id: "P1",
    deployment: "one server, nothing on disk",
    promise: "a lock is exclusive until the guard's deadline, as long as the server does not restart",
    breaks: "a restart of the server within a lease, a flush or an eviction",
};

const NO_APPEND_ONLY_FILE: Guarantee = Guarantee {
    deployment: "one server without an append-only file",
    ..MEMORY_ONLY
};

const SNAPSHOTS: Guarantee = Guarantee {
    deployment: "one server, snapshots on disk",
    breaks: "a restart, which loses the locks acquired since the last snapshot and restores those released since",
    ..MEMORY_ONLY
};

const NOT_REPLAYED: Guarantee = Guarantee {
    deployment: "one server that cannot replay its append-only file",
    ..MEMORY_ONLY
};

const SYNCED_PERIODICALLY: Guarantee = Guarantee {
    id: "P2",
    deployment: "one server, an append-only file that is synced periodically",
    promise: "a lock is exclusive until the guard's deadline, even across a clean restart",
    breaks: "a crash or a power cut, which loses the latest grants, or a restart with a full disk or with a user \
        default that lacks rights",
};

const SYNCED_ALWAYS: Guarantee = Guarantee {
    id: "P2s",
    deployment: "one server, an append-only file that is synced with each write",
    promise: "a lock is exclusive until the guard's deadline, across any crash of the server",
    breaks: "a disk that loses synced writes, a restart with a user default that lacks rights, or a second restart \
        after a crash, unless BGREWRITEAOF has run in between",
};

const REPLICAS: Guarantee = Guarantee {
    id: "P3",
    deployment: "a master whose replicas do not confirm grants",
    promise: "a lock is exclusive until the guard's deadline, as long as there is no failover",
    breaks: "a failover: an unreplicated lock can be granted again, and the old master may keep granting",
};

const GUARDED_REPLICAS: Guarantee = Guarantee {
    id: "P4",
    deployment: "a master that refuses writes without its replicas",
    promise: "as on one server while there is no failover; an old master stops granting soon after losing all \
        its replicas, unless it is frozen",
    breaks: "a failover to a replica that missed a grant",
};

const CONFIRMED_REPLICAS: Guarantee = Guarantee {
    id: "P5",
    deployment: "a master whose replicas all confirm each grant",
    promise: "a lock is exclusive until the guard's deadline, even across a failover to any of these replicas",
    breaks: "a restart of a node that does not sync every write, or whose user default lacks rights; a replica added \
        without raising replicas=; or node clocks that differ",
};

const WATCHED_REPLICAS: Guarantee = Guarantee {
    deployment: "a master whose replicas confirm each grant, unless the sentinels excuse one",
    promise: "a lock is exclusive until the guard's deadline, even across a failover while all replicas confirm",
    breaks: "a failover while a replica is excused or has just returned; a restart of a node that does not sync every \
        write, or whose user default lacks rights; or node clocks that differ",
    ..CONFIRMED_REPLICAS
};

/// A keeper whose questions are refused may not know of a replica that is disconnected.
const UNEXCUSED_REPLICAS: Guarantee = Guarantee {
    deployment: "a master whose replicas confirm each grant, and cannot be excused",
    breaks: "a failover to a replica that is disconnected or has just returned; a restart of a node that does not sync \
        every write, or whose user default lacks rights; or node clocks that differ",
    ..WATCHED_REPLICAS
};

const UNWATCHED_REPLICAS: Guarantee = Guarantee {
    deployment: "a master whose replicas confirm each grant, unless one is missing",
    promise: "a lock is exclusive until the guard's deadline, even across a failover while all replicas confirm, if \
        the old master is down or loses its clients",
    breaks: "an old master that keeps its clients; a failover while a replica is excused or has just returned; a \
        restart of a node that does not sync every write, or whose user default lacks rights; or node clocks that \
        differ",
    ..CONFIRMED_REPLICAS
};

const QUORUM_NODE: Guarantee = Guarantee {
    id: "P7",
    deployment: "one of several independent masters",
    promise: "none by itself: the node only counts towards a majority",
    breaks: "a promoted replica, or data loss within a lease while the node still counts, as when a durable node \
        restarts with a user default that lacks rights",
};

const QUORUM_OF_THREE: Guarantee = Guarantee {
    id: "P7",
    deployment: "three independent masters, of which two decide",
    promise: "a lock is exclusive until the guard's deadline, even with one node down or slow",
    breaks: "a node that loses its data within a lease and still counts, or whose clock jumps; or clients that list \
        different nodes",
};

const QUORUM_OF_FIVE: Guarantee = Guarantee {
    id: "P8",
    deployment: "five or more independent masters, of which a majority decides",
    promise: "a lock is exclusive until the guard's deadline, even with a minority down or slow",
    breaks: "data loss or clock jumps within a lease, on enough nodes that the holder loses its majority; or \
        clients that list different nodes",
};

const CLUSTER: Guarantee = Guarantee {
    id: "P6",
    deployment: "a cluster",
    promise: "each shard gives the guarantee of a master with replicas",
    breaks: "a failover of the lock's shard, whose replica may lack the lock, or two slot moves at once",
};

const CONFIRMED_CLUSTER: Guarantee = Guarantee {
    deployment: "a cluster whose replicas all confirm each grant",
    promise: "a lock is exclusive until the guard's deadline, even across a failover of its shard",
    breaks: "a restart of a node that does not sync every write, or whose user default lacks rights; a replica added \
        without raising replicas=; node clocks that differ; two slot moves at once; or a failover during a move",
    ..CLUSTER
};

const WATCHED_CLUSTER: Guarantee = Guarantee {
    deployment: "a cluster whose replicas confirm each grant, unless the masters excuse one",
    promise: "a lock is exclusive until the guard's deadline, even across a failover of its shard while all replicas \
        confirm",
    breaks: "a failover while a replica is excused or has just returned; a restart of a node that does not sync every \
        write, or whose user default lacks rights; node clocks that differ; two slot moves at once; a failover during \
        a move; or CLUSTER FAILOVER FORCE or TAKEOVER",
    ..CLUSTER
};

const UNEXCUSED_CLUSTER: Guarantee = Guarantee {
    deployment: "a cluster whose replicas confirm each grant, and cannot be excused",
    breaks: "a failover to a replica that is disconnected or has just returned; a restart of a node that does not sync \
        every write, or whose user default lacks rights; node clocks that differ; two slot moves at once; a failover \
        during a move; or CLUSTER FAILOVER FORCE or TAKEOVER",
    ..WATCHED_CLUSTER
};

pub(super) const fn of_quorum(nodes: usize) -> Guarantee {
    if nodes < 5 { QUORUM_OF_THREE } else { QUORUM_OF_FIVE }
}

/// The guarantee of a whole cluster. `reached` has the facts of those of its `masters` that replied.
/// A failover is safe only if all have replied, and the replicas of each confirm its grants.
pub(super) fn of_cluster(reached: &[ServerFacts], masters: usize) -> Guarantee {
    if reached.len() < masters {
        CLUSTER
    } else if reached.iter().all(all_replicas_confirm) {
        CONFIRMED_CLUSTER
    } else if !reached.iter().all(confirms_as_a_shard) {
        CLUSTER
    } else if reached.iter().any(ServerFacts::can_excuse) {
        WATCHED_CLUSTER
    } else {
        UNEXCUSED_CLUSTER
    }
}

/// Only a keeper with a cluster's URL asks the other masters before it excuses a replica.
fn confirms_as_a_shard(facts: &ServerFacts) -> bool {
    facts.config.of_cluster && facts.confirms_by_default()
}

/// Whether the URL's `replicas=N` makes each grant wait for all known replicas, and for at least one.
fn all_replicas_confirm(facts: &ServerFacts) -> bool {
    u64::from(facts.config.replicas.strict_count()) >= facts.known_replicas().max(1)
}

/// The guarantee of one server, or `None` for a replica outside a cluster, or for a server that reveals too little.
pub(super) fn of_server(facts: &ServerFacts) -> Option<Guarantee> {
    Some(if facts.is_cluster {
        of_cluster(std::slice::from_ref(facts), 1)
    } else if !facts.hello.is("role", "master") {
        return None;
    } else if facts.config.is_quorum_node() {
        QUORUM_NODE
    } else if all_replicas_confirm(facts) {
        CONFIRMED_REPLICAS
    } else if facts.confirms_by_default() && facts.can_fail_over() {
        if !facts.config.has_sentinels() {
            UNWATCHED_REPLICAS
        } else if facts.can_excuse() {
            WATCHED_REPLICAS
        } else {
            UNEXCUSED_REPLICAS
        }
    } else if facts.known_replicas() > 0 {
        let is_guarded = stops_when_isolated(facts.version(), &facts.settings.0);
        if is_guarded { GUARDED_REPLICAS } else { REPLICAS }
    } else {
        let durability = &facts.durability;

        // The setting `save` is empty if snapshots are off, and `None` if the server does not reveal it.
        match (durability.is_append_only?, facts.settings.text("save")) {
            (true, _) if durability.replay_refusal.is_some() => NOT_REPLAYED,
            (true, _) if durability.syncs_every_write == Some(true) => SYNCED_ALWAYS,
            (true, _) => SYNCED_PERIODICALLY,
            (false, Some("")) => MEMORY_ONLY,
            (false, Some(_)) => SNAPSHOTS,
            (false, None) => NO_APPEND_ONLY_FILE,
        }
    })
}
