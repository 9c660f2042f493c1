//! The ACL permissions that each object and each kind of deployment needs.
//!
//! One test compares these tables with the guide's security chapter. Another runs all steps of each object as a user
//! with exactly these permissions.

use std::sync::LazyLock;

use super::inspect::INSPECT;
use crate::backend::recipes::calls_of;
use crate::backend::recipes::script::Script;
use crate::base::kind::ObjectKind;
use crate::engine::all_specs;

/// Commands with a common purpose, needed regardless of the object.
pub(crate) struct CommandGroup {
    pub(crate) purpose: &'static str,
    pub(crate) commands: &'static [&'static str],
}

/// Needed on every deployment.
pub(crate) const BASE: [CommandGroup; 4] = [
    CommandGroup {
        purpose: "connecting and every step",
        commands: &["evalsha", "time"],
    },
    CommandGroup {
        purpose: "loading scripts, unless they are preloaded",
        commands: &["script|load"],
    },
    CommandGroup {
        purpose: "being woken by signals",
        commands: &["ping", "subscribe", "unsubscribe"],
    },
    CommandGroup {
        purpose: "naming connections in CLIENT LIST",
        commands: &["client|setname"],
    },
];

/// Needed on a cluster.
pub(crate) const CLUSTER: [CommandGroup; 3] = [
    CommandGroup {
        purpose: "finding the masters of a cluster",
        commands: &["cluster|slots"],
    },
    CommandGroup {
        purpose: "detecting sharded pub/sub",
        commands: &["pubsub|shardnumsub"],
    },
    CommandGroup {
        purpose: "migrating slots",
        commands: &["asking"],
    },
];

/// Needed if replicas must confirm grants.
pub(crate) const CONFIRMING: CommandGroup = CommandGroup {
    purpose: "confirmation by replicas",
    commands: &["wait"],
};

/// Needed with a quarantine.
pub(crate) const QUARANTINE: CommandGroup = CommandGroup {
    purpose: "detecting data loss",
    commands: &["info", "getex"],
};

/// The prefix of the one further key that a quorum needs: the channel on which it cleans up a refused attempt.
pub(crate) const QUORUM_KEY_PREFIX: &str = "lockkeeper_quiet:{";

/// The table row that only operators need. `SCAN` reveals all key names, regardless of the user's key patterns.
pub(crate) const LISTING: &str = "listing names";

/// The commands that one object needs in addition to [`BASE`].
pub(crate) struct ObjectCommands {
    pub(crate) object: String,
    pub(crate) commands: Vec<&'static str>,
}

/// The commands of each object, derived from its scripts.
pub(crate) static OBJECT_NEEDS: LazyLock<Vec<ObjectCommands>> = LazyLock::new(|| {
    let mut all: Vec<ObjectCommands> = Vec::new();
    // A job lock needs the same commands as a mutex of its layout.
    for spec in all_specs().filter(|spec| spec.kind != ObjectKind::JobLock) {
        let commands = calls_of(spec).scripts().into_iter().flat_map(Script::commands);
        match all.iter_mut().find(|needs| needs.object == spec.to_string()) {
            Some(needs) => needs.commands.extend(commands),
            None => all.push(ObjectCommands {
                object: spec.to_string(),
                commands: commands.collect(),
            }),
        }
    }
    for (object, more) in [("inspecting a name", None), (LISTING, Some("scan"))] {
        all.push(ObjectCommands {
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
