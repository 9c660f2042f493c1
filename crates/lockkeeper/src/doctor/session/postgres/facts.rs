//! What the catalog of one server says.

use serde::Deserialize;

use crate::backend::session::postgres::PostgresServers;
use crate::backend::session::postgres::error::malformed_reply;
use crate::engine::StepError;

#[derive(Deserialize)]
pub(super) struct PostgresFacts {
    pub(super) version: String,
    pub(super) is_standby: bool,
    pub(super) is_read_only: bool,
    pub(super) syncs: bool,
    pub(super) vacuums: bool,
    pub(super) is_synchronous: bool,
    /// Whether a synchronous standby is connected, as far as this role can see.
    pub(super) is_confirmed: bool,
    pub(super) standbys: usize,
    /// What keeps the snapshot, and its age in transactions.
    pub(super) oldest_snapshot: Option<(String, u64)>,
    /// Each limit's name, how many connections it allows, and how many other clients use.
    pub(super) connection_limits: Vec<(String, i64, i64)>,
    /// The settings that log every statement.
    pub(super) logging: Vec<String>,
    pub(super) schema: String,
    /// The schema's version and that of its oldest client, if it is installed.
    pub(super) schema_versions: Option<(u32, u32)>,
    /// Up to ten other schemas in which Lockkeeper is installed.
    pub(super) other_schemas: Vec<String>,
    /// Who else can change the schema's code, if it is every role, or if this login has rights beyond its grants.
    pub(super) risk: Option<String>,
    /// The lock tables that have row security.
    pub(super) row_security: Vec<String>,
    /// Whether a subscriber is not connected. One that lacks a table connects only to fail again.
    pub(super) has_absent_subscriber: bool,
    /// The publications that include a lock table, or would once it exists.
    pub(super) publications: Vec<String>,
    pub(super) missing_rights: Vec<String>,
    pub(super) may_fence: Option<bool>,
    /// A table that this role may write, and that is not Lockkeeper's.
    pub(super) application_table: Option<String>,
}

pub(super) async fn survey(servers: &PostgresServers, host: &(String, u16)) -> Result<PostgresFacts, StepError> {
    serde_json::from_str(&servers.query(host, include_str!("facts.sql")).await?).map_err(malformed_reply)
}
