//! Decides whether a call may run the schema's procedures, and installs them for a call that stores something.
//!
//! A procedure runs with the caller's rights, so a role that can change it gains those. One rule follows: a superuser's
//! login runs no code that another role can have written. Any other login may lock, and the doctor reports its risk.

use std::time::Duration;

use serde::Deserialize;

use super::connection::PostgresConnection;
use super::error::{MUST_COPY, malformed_reply, session_gone, within};
use crate::engine::StepError;
use crate::error::Refusal;
use crate::postgres::{MIGRATIONS, schema, survey};

/// The version of this client.
const VERSION: usize = MIGRATIONS.len();

/// What a call needs the schema for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SchemaUse {
    /// A read without a session. It fails with [`MUST_COPY`] if this login may not lock, or would take a risk.
    Look,
    /// A call that concerns existing sessions or entries.
    Change,
    /// Opening a session.
    Install,
}

/// The row of `survey.sql`.
#[derive(Debug, Deserialize)]
pub(super) struct SchemaFacts {
    /// The versions of the clients that the schema serves, in ascending order.
    pub(super) versions: Vec<usize>,
    /// Why this login, a superuser's, must not run the schema's code.
    pub(super) distrust: Option<String>,
    /// Who else can change that code, if it is every role, or if this login has rights beyond its grants.
    risk: Option<String>,
    pub(super) may_write: bool,
}

impl SchemaFacts {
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

    pub(super) fn is_current(&self) -> bool {
        self.versions.contains(&VERSION)
    }

    pub(super) fn allow(&self, purpose: SchemaUse, server: &str) -> Result<(), StepError> {
        match (purpose, &self.distrust) {
            (SchemaUse::Look, _) if self.is_current() && self.may_write && self.risk.is_none() => Ok(()),
            (SchemaUse::Look, _) => Err(MUST_COPY),
            (_, Some(why)) => Err(StepError::refused(Refusal::Permission, format!("{server}: {why}"))),
            (_, None) if self.is_current() => Ok(()),
            // The schema was dropped, and all sessions with it.
            (_, None) => Err(session_gone()),
        }
    }
}

/// Checks the schema before a call. `known` has what this connection has found before, and saves that request.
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
        // The new session's flush covers this commit too.
        let settings = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '1500ms'; \
            SET LOCAL synchronous_commit = off";
        let statements = format!("{settings};\n{statement}");
        within(timeout, &connection.server, connection.execute(&statements)).await?;
        facts = read().await?;
    }
    allow(known.insert(facts))
}
