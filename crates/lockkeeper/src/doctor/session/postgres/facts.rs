//! The facts about one PostgreSQL server, from which the doctor's checks derive their findings.
//!
//! The query in `facts.sql` reads them from the system catalog, and returns them as one JSON object. The *lock tables*
//! are the tables in Lockkeeper's schema that store sessions, entries, counters, and the state of semaphores, latches
//! and barriers.

use std::time::Duration;

use serde::Deserialize;

use crate::backend::postgres::PostgresServers;
use crate::backend::postgres::error::malformed_reply;
use crate::engine::StepError;

/// The result of `facts.sql`. The fields have the names of its JSON keys.
#[derive(Deserialize)]
pub(super) struct PostgresFacts {
    pub(super) version: String,
    pub(super) is_standby: bool,
    /// Whether `default_transaction_read_only` is on.
    pub(super) is_read_only: bool,
    /// Whether `fsync` is on.
    pub(super) syncs: bool,
    /// Whether `autovacuum` is on.
    pub(super) vacuums: bool,
    /// Whether `synchronous_standby_names` is set, so that commits wait for a standby.
    pub(super) is_synchronous: bool,
    /// Whether a receiver that confirms commits is connected, as far as this role can see.
    pub(super) is_confirmed: bool,
    /// The receivers that `synchronous_standby_names` lets confirm commits, although they cannot be promoted.
    ///
    /// These are logical subscribers, and tools that archive the log.
    pub(super) confirming_non_standbys: Vec<String>,
    /// The number of physical standbys that are connected, or of their replication slots if that is higher.
    pub(super) standbys: usize,
    pub(super) oldest_snapshot: Option<TransactionSnapshot>,
    pub(super) connection_limits: Vec<ConnectionLimit>,
    /// The settings that log every statement.
    pub(super) logging: Vec<String>,
    /// The name of the schema that the URL selects.
    pub(super) schema: String,
    pub(super) installed: Option<InstalledVersions>,
    /// Up to ten other schemas in which Lockkeeper is installed.
    pub(super) other_schemas: Vec<String>,
    /// Describes another role that can change the schema's code, which then runs with this login's rights.
    ///
    /// It is set only if that is a risk: every role can change the code, or this login has special rights such as
    /// `CREATEROLE`.
    pub(super) risk: Option<String>,
    /// A role with an expiry date that owns the schema or a lock table. Its name is quoted for SQL.
    pub(super) temporary_owner: Option<String>,
    /// This login's role, if it has an expiry date and its first lock would create the tables. It is quoted likewise.
    pub(super) temporary_creator: Option<String>,
    /// The lock tables that have row security.
    pub(super) row_security: Vec<String>,
    /// Whether a subscriber of logical replication is disconnected.
    ///
    /// A subscriber that lacks one of the published lock tables fails each time it connects. So a disconnected one can
    /// be a sign of that problem.
    pub(super) has_absent_subscriber: bool,
    /// The publications that include a lock table, or would once it exists.
    pub(super) publications: Vec<String>,
    /// An enabled subscription that writes to a lock table.
    pub(super) subscription: Option<String>,
    /// The privileges that this role needs for locking, but lacks.
    pub(super) missing_rights: Vec<String>,
    /// Whether this role may call the function `fence`, which checks a fencing token inside a transaction. `None` if
    /// that function is not installed.
    pub(super) may_fence: Option<bool>,
    /// A table that this role may write, and that is not Lockkeeper's. It suggests that the application uses the same
    /// role, and would therefore share a pooler's connections with the keeper.
    pub(super) application_table: Option<String>,
}

/// A snapshot of PostgreSQL, which keeps vacuum from removing dead rows.
#[derive(Deserialize)]
pub(super) struct TransactionSnapshot {
    pub(super) owner: String,
    /// The age in transactions.
    pub(super) age: u64,
}

#[derive(Deserialize)]
pub(super) struct ConnectionLimit {
    pub(super) setting: String,
    pub(super) allowed: i64,
    /// The connections of other clients.
    pub(super) used: i64,
}

/// The schema's version, and the oldest client version that it still serves.
#[derive(Deserialize)]
pub(super) struct InstalledVersions {
    pub(super) current: u32,
    pub(super) oldest_client: u32,
}

/// Reads the facts of one host, which may be a standby.
pub(super) async fn survey(servers: &PostgresServers, host: &(String, u16)) -> Result<PostgresFacts, StepError> {
    serde_json::from_str(&servers.query(host, include_str!("facts.sql")).await?).map_err(malformed_reply)
}

/// How far the fencing tokens are ahead of the server's clock, if that is more than a busy lock explains.
///
/// This reads one of the schema's tables. So call it only if this role may lock, and therefore trusts the schema.
pub(super) async fn token_lead(servers: &PostgresServers, host: &(String, u16), schema: &str) -> Option<Duration> {
    let seconds = "max(last) / 1000000.0 - extract(epoch FROM clock_timestamp())";
    let query = format!(r#"SELECT to_json(floor({seconds}))::text FROM "{schema}".counter"#);

    let seconds = servers.query(host, &query).await.ok()?.parse().ok()?;
    (seconds > 0).then(|| Duration::from_secs(seconds))
}
