//! Checks Lockkeeper's schema before a call, and installs or upgrades it when a session is opened.
//!
//! The check covers the schema's version, and whether this login can safely run the schema's procedures.
//!
//! A procedure runs with the rights of its caller. So a role that can change the procedure can act with the rights of
//! every caller, and could make itself a superuser through a superuser's call. Therefore a superuser's login runs no
//! code that another role can have written. Any other login may lock, and the doctor (the check of a deployment's
//! settings) warns if that is a risk for it.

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
    /// A read without a session. It fails with [`MUST_COPY`] if the schema is not current, if this login lacks the
    /// right to lock, or if running the schema's code would be a risk for it. The caller then reads the tables with
    /// `COPY`, which runs no code from the schema.
    Look,
    /// A call that concerns existing sessions or entries.
    Change,
    /// Opening a session.
    Install,
}

/// What the catalog says about the schema and this login: the result of `survey.sql`.
#[derive(Debug, Deserialize)]
pub(super) struct SchemaFacts {
    /// The values of `VERSION` whose clients the schema serves, in ascending order. Empty if it is not installed.
    pub(super) versions: Vec<usize>,
    /// Set if this login is a superuser's and another role can change the schema's code. It has the error message.
    pub(super) distrust: Option<String>,
    /// Describes another role that can change the schema's code, if that is a risk. It is a risk if every role can
    /// change the code, or if this login has special rights that could be abused, such as `CREATEROLE`.
    risk: Option<String>,
    /// Whether this login may update the table of entries, which it needs in order to lock.
    pub(super) may_write: bool,
}

impl SchemaFacts {
    /// Runs the survey. Fails if the schema has retired this client's version.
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
        // The installation needs no flush of its own. Opening the session flushes next, which covers this commit too.
        let settings = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '1500ms'; \
            SET LOCAL synchronous_commit = off";
        let statements = format!("{settings};\n{statement}");
        within(timeout, &connection.server, connection.execute(&statements)).await?;
        facts = read().await?;
    }
    allow(known.insert(facts))
}
