//! What the oldest supported servers lack, and only some tests need.

use super::version::{ServerKind, ServerVersion, default_binary};
use crate::lanes::{before_a_server_starts, skip};

/// Something that only some versions of Redis have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RedisFeature {
    /// An ACL can forbid channels.
    ChannelRules,
    /// Sentinels have ACL users.
    SentinelUsers,
    /// Sentinels can announce host names.
    SentinelHostNames,
    /// The setting `replica-announced`.
    HiddenReplicas,
    /// `SENTINEL DEBUG`, which changes a sentinel's periods.
    SentinelPeriods,
    /// `CLIENT PAUSE .. WRITE` and `CLIENT UNPAUSE`.
    PausingWrites,
    /// `CLIENT LIST` shows to which port a client has connected.
    ClientPorts,
    /// The setting `cluster-allow-replica-migration`.
    ReplicaMigrationSetting,
    /// Scripts obey `min-replicas-to-write`.
    MinReplicasInScripts,
    /// An ACL can forbid a single subcommand, and its log and the statistics name subcommands.
    SubcommandRules,
    /// A script can ask for its permissions, instead of trying each command.
    PermissionQueries,
    /// `CLIENT LIST` shows which protocol a client speaks.
    ClientProtocols,
    /// Cluster nodes can announce host names.
    ClusterHostNames,
    /// `SSUBSCRIBE` and `SPUBLISH`.
    ShardedChannels,
    /// An ACL can forbid databases. Only Valkey has that.
    DatabaseRules,
    /// A bug: the append-only file is replayed with the rights of the user `default`. Redis 8.6 has fixed it.
    ReplayAsDefault,
}

impl RedisFeature {
    /// Whether the server program of the tests has this feature.
    ///
    /// # Panics
    ///
    /// If there is no such program.
    #[must_use]
    pub fn exists(self) -> bool {
        let version = ServerVersion::of_binary(&default_binary()).expect("a Redis server is installed");
        let since = match self {
            Self::ChannelRules | Self::SentinelUsers | Self::PausingWrites | Self::ClientPorts => (6, 2, 0),
            Self::SentinelHostNames => (6, 2, 0),
            Self::ReplicaMigrationSetting | Self::HiddenReplicas => (6, 2, 2),
            Self::MinReplicasInScripts if version.at_least(6, 2) => (6, 2, 7),
            Self::MinReplicasInScripts => (6, 0, 20),
            Self::ReplayAsDefault if version.kind == ServerKind::Redis && version.at_least(8, 6) => return false,
            Self::ReplayAsDefault => (7, 0, 0),
            Self::DatabaseRules if version.kind == ServerKind::Redis => return false,
            Self::DatabaseRules => (9, 1, 0),
            Self::SubcommandRules
            | Self::SentinelPeriods
            | Self::PermissionQueries
            | Self::ClientProtocols
            | Self::ClusterHostNames
            | Self::ShardedChannels => (7, 0, 0),
        };
        (version.major, version.minor, version.patch) >= since
    }

    /// Ends the running test as skipped unless the feature exists. That is so in `.ci/run` too, which runs an old
    /// server on purpose.
    pub fn require(self) {
        if !self.exists() {
            skip(format!("this Redis does not have {self:?}"));
            before_a_server_starts(|| false);
        }
    }
}

/// Splits ACL rules into words. Leaves out those about channels if the server has none, and so allows all channels.
#[must_use]
pub fn acl_rules(rules: &str) -> Vec<&str> {
    let mut rules: Vec<_> = rules.split_whitespace().collect();
    if !RedisFeature::ChannelRules.exists() {
        rules.retain(|rule| !rule.starts_with('&') && *rule != "resetchannels");
    }
    rules
}
