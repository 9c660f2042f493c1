//! Lists the Redis ACL permissions that Lockkeeper needs, for each object and each kind of deployment.
//!
//! The doctor uses the lists twice. It prints an ACL rule that confines a user to one prefix. And `access.rs` finds the
//! commands that the current user lacks.
//!
//! An object's commands are derived from its Lua scripts, and its key patterns from the names of its keys. One test
//! compares these tables with the guide's security chapter. Another runs all steps of each object as a user with
//! exactly these permissions.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use crate::backend::recipes::calls_of;
use crate::backend::recipes::script::{PubSubKind, Script};
use crate::backend::redis::inspect::INSPECT;
use crate::backend::redis::probe_key::PROBE_PREFIX;
use crate::backend::redis::process::PROCESS_RECORD_PREFIX;
use crate::backend::redis::slot::clock_key_with;
use crate::backend::redis::{Confirmation, RedisConfig};
use crate::base::version::VersionNumbers;
use crate::engine::{Target, all_specs};

/// An older server allows all channels to every user, and rejects an ACL rule about them.
pub(super) const CHANNEL_RULES_SINCE: VersionNumbers = (6, 2, 0);

/// The commands that every deployment needs, by their purpose.
pub(crate) const BASE: [(&str, &[&str]); 6] = [
    ("connecting and every step", &["evalsha", "time"]),
    ("connecting to Redis 6", &["hello"]),
    ("loading scripts, unless they are preloaded", &["script|load"]),
    ("being woken by signals", &["ping", "subscribe", "unsubscribe"]),
    ("naming connections in CLIENT LIST", &["client|setname"]),
    (
        "noticing restarts and new masters, and keeping a job's mark from eviction",
        &["info"],
    ),
];

/// A condition on a server's configuration, and the commands that it adds.
type DeploymentCommands = (fn(&RedisConfig) -> bool, &'static [&'static str]);

/// The commands that only some deployments need.
pub(crate) const BY_DEPLOYMENT: [DeploymentCommands; 4] = [
    (|node| node.database != 0, &["select"]),
    (
        |node| node.of_cluster,
        &["cluster|slots", "asking", "pubsub|shardnumsub"],
    ),
    (RedisConfig::has_sentinels, &["role"]),
    (|node| node.replicas.strict_count() > 0, &["wait"]),
];

/// The commands with which a keeper waits for replicas by default.
///
/// Without the first two it locks as with `replicas=0`. Without `INFO` it takes longer to excuse a silent replica.
pub(crate) const CONFIRMING: &[&str] = &["role", "wait", "info"];

/// What a cluster adds to [`CONFIRMING`]. Without them a keeper still waits for replicas, but excuses none.
pub(crate) const ASKING_A_CLUSTER: &[&str] = &["cluster|myid", "cluster|nodes", "cluster|replicas"];

/// What the user on the sentinels needs for the same purpose.
pub(crate) const ASKING_SENTINELS: &[&str] = &["sentinel|master", "sentinel|replicas", "sentinel|sentinels"];

/// The commands that have another name in sharded pub/sub, such as `spublish` for `publish`.
const UNSHARDED: [&str; 3] = ["publish", "subscribe", "unsubscribe"];

/// The label of the row in [`OBJECT_NEEDS`] that only operators need.
///
/// A service's user should not get that row, because `SCAN` reveals all key names, regardless of the user's key
/// patterns.
pub(crate) const LISTING: &str = "listing names";

/// The commands that one object needs in addition to [`BASE`].
pub(crate) struct ObjectCommands {
    pub(crate) object: String,
    pub(crate) commands: Vec<String>,
}

/// The commands of each object, derived from its scripts. Two more rows are for inspecting and for listing names.
pub(crate) static OBJECT_NEEDS: LazyLock<Vec<ObjectCommands>> = LazyLock::new(|| {
    let mut all: Vec<ObjectCommands> = Vec::new();
    for spec in all_specs() {
        let commands = calls_of(spec).scripts().into_iter().flat_map(Script::commands);

        // Specs with the same display name share a row, as the reader and the writer of a read-write lock do.
        match all.iter_mut().find(|needs| needs.object == spec.to_string()) {
            Some(needs) => needs.commands.extend(commands),
            None => all.push(ObjectCommands {
                object: spec.to_string(),
                commands: commands.collect(),
            }),
        }
    }

    for (object, more) in [("inspecting a name", None), (LISTING, Some("scan".to_owned()))] {
        all.push(ObjectCommands {
            object: object.to_owned(),
            commands: INSPECT.commands().into_iter().chain(more).collect(),
        });
    }

    for needs in &mut all {
        needs.commands.retain(|command| !is_in_base(command));
        needs.commands.sort_unstable();
        needs.commands.dedup();
    }
    all
});

fn is_in_base(command: &str) -> bool {
    BASE.iter().any(|(_, commands)| commands.contains(&command))
}

/// The ACL rules of a user who may use every object under the prefix of these servers. `None` without a prefix.
pub(crate) fn confining_rule(nodes: &[RedisConfig], pubsub: PubSubKind, version: VersionNumbers) -> Option<String> {
    let node = nodes.first().filter(|node| !node.prefix.as_str().is_empty())?;
    let mut keys = BTreeSet::new();
    let mut channels = BTreeSet::new();

    // Find the patterns by building all keys for the placeholder name `\0`. No prefix has a control character, so the
    // text before `\0` is the fixed start of a key. Names with a hash tag get differently formed helper keys, so both
    // forms are built.
    for name in ["\0", "\0{tag}"] {
        let name = node.prefix.name(name).ok()?;
        for spec in all_specs() {
            let target = Target::new(spec, name.clone());
            keys.extend(target.possible_keys());

            // The channels of the waiting processes start with the name of the queue's key.
            channels.extend([target.channel(), target.queue_key()].map(str::to_owned));

            // A quorum cleans up after a failed attempt with a release that publishes on a separate channel, so that it
            // wakes no waiter.
            if node.is_quorum_node() {
                channels.insert(target.without_signal().channel().to_owned());
            }
        }
    }

    let pattern = |key: &String| key.split('\0').next().unwrap_or_default().to_owned() + "*";
    let channels: BTreeSet<_> = channels.iter().map(pattern).collect();

    // Scripts receive channel names as keys, so each channel needs a key pattern too.
    let mut keys = &keys.iter().map(pattern).collect::<BTreeSet<_>>() | &channels;

    // Three kinds of keys belong to no name: the clock keys from which fencing tokens come, the keys with which the
    // client probes for a sharding proxy, and the process records. `????` matches the hash tag of a clock key, which
    // has four letters.
    let any_clock_key = clock_key_with("????", node.prefix.as_str());
    keys.extend([&any_clock_key, PROBE_PREFIX, PROCESS_RECORD_PREFIX].map(|start| format!("{start}*")));

    // In an ACL rule, `~` allows a key pattern, `&` a channel pattern, and `+` a command.
    let keys = rules('~', &keys);
    let channels = rules('&', &channels);
    let commands = rules('+', &(&service_commands(nodes, pubsub) | &confirming_commands(node)));
    Some(if version < CHANNEL_RULES_SINCE {
        format!("resetkeys {keys} -@all {commands}")
    } else {
        format!("resetkeys {keys} resetchannels {channels} -@all {commands}")
    })
}

fn rules(sign: char, words: &BTreeSet<String>) -> String {
    let rules: Vec<_> = words.iter().map(|word| format!("{sign}{word}")).collect();
    rules.join(" ")
}

/// The commands with which a keeper waits for this server's replicas, if its URL has no `replicas=`.
pub(super) fn confirming_commands(node: &RedisConfig) -> BTreeSet<String> {
    if node.replicas != Confirmation::Automatic {
        return BTreeSet::new();
    }

    let of_cluster = if node.of_cluster { ASKING_A_CLUSTER } else { &[] };
    CONFIRMING.iter().chain(of_cluster).map(ToString::to_string).collect()
}

/// The commands without which a service cannot use every object on these servers.
pub(super) fn service_commands(nodes: &[RedisConfig], pubsub: PubSubKind) -> BTreeSet<String> {
    let of_objects = OBJECT_NEEDS.iter().filter(|needs| needs.object != LISTING);
    let mut commands: Vec<_> = of_objects
        .flat_map(|needs| &needs.commands)
        .map(String::as_str)
        .collect();
    commands.extend(BASE.iter().flat_map(|(_, commands)| *commands));
    for (applies, more) in BY_DEPLOYMENT {
        if nodes.iter().any(applies) {
            commands.extend(more);
        }
    }
    commands.into_iter().map(|command| spelled(command, pubsub)).collect()
}

/// The name of a command on a deployment with or without sharded pub/sub.
pub(super) fn spelled(command: &str, pubsub: PubSubKind) -> String {
    let start = if pubsub == PubSubKind::Sharded && UNSHARDED.contains(&command) {
        "s"
    } else {
        ""
    };
    [start, command].concat()
}
