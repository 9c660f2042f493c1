//! The requests that the doctor (`doctor/session/postgres/`) sends to PostgreSQL, to check the servers' setup.

use std::sync::Arc;

use serde_json::Value;

use super::connection::{PostgresConnection, ServerMode};
use super::error::{rights_advice, within};
use super::listen::open_listener;
use super::schema::{SchemaFacts, SchemaUse};
use super::{PostgresConfig, PostgresServers};
use crate::connect::HostSearch;
use crate::engine::StepError;
use crate::error::Refusal;
use crate::postgres::survey;

impl PostgresServers {
    pub(crate) fn config(&self) -> &PostgresConfig {
        &self.database.pool.search.config
    }

    /// Runs a query on one host, which may be a standby, and returns its result as JSON.
    ///
    /// In `sql`, `$1` is replaced by the schema's name, and `{survey}` by the query in `survey.sql`, which reports the
    /// schema's versions and who can change its code.
    pub(crate) async fn query(&self, host: &(String, u16), sql: &str) -> Result<String, StepError> {
        let options = &self.config().session.options;
        let name = &self.config().schema;
        let connection = self.connect(std::slice::from_ref(host), ServerMode::Standby).await?;

        let sql = sql
            .replace("$1", &format!("'{name}'::text"))
            .replace("{survey}", &survey(name));
        let found = within(
            options.response_timeout,
            &connection.server,
            connection.query::<Value>(&sql),
        )
        .await;
        found.map(|value| value.to_string())
    }

    /// Returns the error that keeps this role from opening a session, or `None` if it can open one.
    ///
    /// The check changes nothing on the server, so a schema that must first be installed or upgraded counts as an
    /// obstacle.
    pub(crate) async fn obstacle(&self) -> Option<StepError> {
        let session = &self.config().session;
        let checked = async {
            let connection = self.connect(&session.members, ServerMode::Writable).await?;
            let facts = within(
                session.options.response_timeout,
                &connection.server,
                SchemaFacts::read(&connection),
            );
            let facts = facts.await?;

            // `distrust` is set if this login is a superuser's and another role can change the schema's code. `allow`
            // reports that case. Otherwise, a missing or outdated schema and a missing right to write get the same
            // advice.
            if facts.distrust.is_none() && !(facts.is_current() && facts.may_write) {
                let detail = format!("{}: {}", connection.server, rights_advice(self.config()));
                return Err(StepError::refused(Refusal::Permission, detail));
            }
            facts.allow(SchemaUse::Change, &connection.server)
        };
        checked.await.err()
    }

    /// Opens a connection outside the pool, which receives no notifications, to the first host that allows `mode`.
    async fn connect(&self, hosts: &[(String, u16)], mode: ServerMode) -> Result<PostgresConnection, StepError> {
        let search = HostSearch {
            timeout: Some(self.config().session.options.connect_timeout),
            ..HostSearch::of(hosts)
        };
        self.database.pool.search.open(search, None, mode).await
    }

    /// Whether `LISTEN` succeeds but no notification arrives, as happens through a pooler.
    pub(crate) async fn drops_notifications(&self) -> bool {
        matches!(open_listener(&self.database.pool, Arc::new(|_| {})).await, Ok(None))
    }
}
