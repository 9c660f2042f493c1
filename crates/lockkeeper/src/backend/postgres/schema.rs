//! Checks Lockkeeper's schema before a call, and installs or upgrades it when a session is opened.
//!
//! The check covers the schema's version, and whether this login can safely run the schema's procedures.
//!
//! A procedure runs with the rights of its caller. So a role that can change the procedure can act with the rights of
//! every caller. If a superuser called it, that role could make itself a superuser. When another role can have written
//! the schema's code, the result therefore depends on the login:
//!
//! - A superuser's login runs none of that code, and so cannot lock.
//! - Any other login may lock. If it has special rights that could be abused, the doctor warns of that.

use std::time::Duration;

use serde::Deserialize;

use super::connection::PostgresConnection;
use super::error::{MUST_COPY, malformed_reply, session_gone, within};
use crate::engine::StepError;
use crate::error::Refusal;
use crate::postgres::{MIGRATIONS, schema, survey};

/// The version of the schema that this client needs.
const VERSION: usize = MIGRATIONS.len();

/// What a call needs the schema for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SchemaUse {
    /// A read without a session, such as an inspection.
    ///
    /// The check fails with [`MUST_COPY`] if the read cannot or should not call a procedure. The caller then reads the
    /// tables with `COPY`, which runs no code from the schema. There are three such cases:
    ///
    /// - The schema is missing, or needs an upgrade for this client.
    /// - This login lacks the right to lock.
    /// - Running the schema's code would be a risk for this login (`SchemaFacts::risk`).
    Look,
    /// A call that concerns existing sessions or entries.
    Change,
    /// Opening a session.
    Install,
}

/// What the catalog says about the schema and this login: the result of `survey.sql`.
#[derive(Debug, Deserialize)]
pub(super) struct SchemaFacts {
    /// The client versions that the schema serves, in ascending order. Empty if the schema is not installed.
    ///
    /// There can be several, because an upgrade keeps the procedures that older clients call.
    pub(super) versions: Vec<usize>,
    /// The error message with which this login is rejected. It is set if the login is a superuser's, and another role
    /// can change the schema's code.
    pub(super) distrust: Option<String>,
    /// Describes another role that can change the schema's code, if that is a risk. It is a risk if every role can
    /// change the code, or if this login has special rights that could be abused, such as `CREATEROLE`.
    ///
    /// By itself, this does not keep the login from locking. It makes reads without a session use `COPY`.
    risk: Option<String>,
    /// Whether this login may update the table of entries, which it needs in order to lock.
    pub(super) may_write: bool,
}

impl SchemaFacts {
    /// Runs `survey.sql`. Fails if a later migration has removed the procedures that this client calls.
    pub(super) async fn read(connection: &PostgresConnection) -> Result<Self, StepError> {
        let name = &connection.config.schema;
        let server = &connection.server;
        let facts: Self = (connection.query(&format!("SELECT to_json(s) FROM ({}) s", survey(name)))).await?;

        match facts.versions[..] {
            [oldest, ..] if oldest > VERSION => {
                let detail = format!(
                    "{server}: the schema {name} serves only clients of version {oldest} or later, and this one has \
                     version {VERSION}; upgrade Lockkeeper"
                );
                Err(StepError::refused(Refusal::Unsupported, detail))
            }
            _ => Ok(facts),
        }
    }

    /// Whether the schema serves this client's version.
    pub(super) fn is_current(&self) -> bool {
        self.versions.contains(&VERSION)
    }

    /// Fails unless a call with this purpose may run the schema's procedures.
    pub(super) fn allow(&self, purpose: SchemaUse, server: &str) -> Result<(), StepError> {
        match (purpose, &self.distrust) {
            (SchemaUse::Look, _) if self.is_current() && self.may_write && self.risk.is_none() => Ok(()),
            (SchemaUse::Look, _) => Err(MUST_COPY),
            (_, Some(why)) => Err(StepError::refused(Refusal::Permission, format!("{server}: {why}"))),
            (_, None) if self.is_current() => Ok(()),
            // Opening a session installs the schema. If it is not there for a later call, it has been dropped, and all
            // sessions with it.
            (_, None) => Err(session_gone()),
        }
    }
}

/// Checks that a call may run, and first installs or upgrades the schema if the call opens a session.
///
/// `known` caches the facts for this connection. If they allow the call, no request is needed.
pub(super) async fn admit(
    connection: &PostgresConnection,
    known: &mut Option<SchemaFacts>,
    purpose: SchemaUse,
    timeout: Duration,
) -> Result<(), StepError> {
    let allow = |facts: &SchemaFacts| facts.allow(purpose, &connection.server);
    if known.as_ref().is_some_and(|facts| allow(facts).is_ok()) {
        return Ok(());
    }

    let read = || within(timeout, &connection.server, SchemaFacts::read(connection));
    let mut facts = read().await?;
    if purpose == SchemaUse::Install && !facts.is_current() {
        let statement = schema(&connection.config.schema).map_err(malformed_reply)?;

        // Several keepers may install at once, and take turns through an advisory lock. The settings are:
        // - `READ COMMITTED`, so that a keeper whose turn has come sees what the previous one has installed.
        // - `lock_timeout`, so that it does not wait long for its turn.
        // - No wait for the disk at the commit. The session is opened next, and its flush covers this commit too.
        let settings = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '1500ms'; \
            SET LOCAL synchronous_commit = off";
        let statements = format!("{settings};\n{statement}");
        within(timeout, &connection.server, connection.execute(&statements)).await?;
        facts = read().await?;
    }

    allow(known.insert(facts))
}
