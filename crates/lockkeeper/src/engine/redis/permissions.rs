//! What a user must be allowed on the server, object by object.
//!
//! The guide's chapter on security has the same tables, and a test compares them. Another test runs all steps of each object as a
//! user with exactly this.

use std::sync::LazyLock;

use super::inspect::INSPECT;
use crate::base::kind::ObjectKind;
use crate::engine::object::all_specs;
use crate::engine::object::calls_of;
use crate::engine::script::Script;

/// Commands that are needed whatever the object is.
pub(crate) struct Base {
    /// What they are for.
    pub(crate) purpose: &'static str,
    pub(crate) commands: &'static [&'static str],
}

pub(crate) const BASE: [Base; 4] = [
    Base {
        purpose: "connecting and every step",
        commands: &["evalsha", "time"],
    },
    Base {
        purpose: "loading scripts, unless they are preloaded",
        commands: &["script|load"],
    },
    Base {
        purpose: "being woken by signals",
        commands: &["ping", "subscribe", "unsubscribe"],
    },
    Base {
        purpose: "having a name in the server's list of clients",
        commands: &["client|setname"],
    },
];

/// Commands that are needed by how the servers are deployed, whatever the object is.
pub(crate) const CLUSTER: [Base; 3] = [
    Base {
        purpose: "finding the masters of a cluster",
        commands: &["cluster|slots"],
    },
    Base {
        purpose: "signals that stay within their shard",
        commands: &["pubsub|shardnumsub"],
    },
    Base {
        purpose: "slots that are on their way to another master",
        commands: &["asking"],
    },
];

/// The same for replicas that confirm.
pub(crate) const CONFIRMING: Base = Base {
    purpose: "waiting for replicas that confirm",
    commands: &["wait"],
};

/// The same for a quarantine.
pub(crate) const QUARANTINE: Base = Base {
    purpose: "noticing a loss of data",
    commands: &["info", "getex"],
};

/// What a command is on a cluster whose messages stay within their shard.
pub(crate) fn sharded(command: &'static str) -> &'static str {
    match command {
        "publish" => "spublish",
        "subscribe" => "ssubscribe",
        "unsubscribe" => "sunsubscribe",
        other => other,
    }
}

/// The row of what only an operator needs: `scan` tells the names of all keys, whatever the user's patterns are.
pub(crate) const LISTING: &str = "listing names";

/// What one object needs beside the base.
pub(crate) struct Needs {
    pub(crate) object: String,
    pub(crate) commands: Vec<&'static str>,
}

/// What each object needs, as its scripts tell.
pub(crate) static OBJECT_NEEDS: LazyLock<Vec<Needs>> = LazyLock::new(|| {
    let mut all: Vec<Needs> = Vec::new();
    // A job lock needs what a mutex of its layout needs.
    for spec in all_specs().filter(|spec| spec.kind != ObjectKind::JobLock) {
        let commands = calls_of(spec).scripts().into_iter().flat_map(Script::commands);
        match all.iter_mut().find(|needs| needs.object == spec.to_string()) {
            Some(needs) => needs.commands.extend(commands),
            None => all.push(Needs {
                object: spec.to_string(),
                commands: commands.collect(),
            }),
        }
    }
    for (object, more) in [("looking at a name", None), (LISTING, Some("scan"))] {
        all.push(Needs {
            object: object.to_owned(),
            commands: INSPECT.commands().into_iter().chain(more).collect(),
        });
    }
    for needs in &mut all {
        needs.commands.retain(|command| !BASE[0].commands.contains(command));
        needs.commands.sort_unstable();
        needs.commands.dedup();
    }
    all
});
