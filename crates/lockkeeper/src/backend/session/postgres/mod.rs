//! Sessions, entries and watches on PostgreSQL 14 and later, for the [session engine](crate::backend::session).
//!
//! The server's half is the SQL in [`crate::postgres`]. Each request calls its one procedure, and keeps no state on the
//! connection, so it also works through a pooler.

mod calls;
mod config;
mod connection;
mod database;
pub(crate) mod error;
mod listen;
mod rows;
mod session;
mod transaction;
mod watch;

use std::sync::Arc;
use std::sync::atomic::Ordering;

#[cfg(all(test, repository))]
pub(crate) use self::config::OWN_PARAMETERS;
pub(crate) use self::config::PostgresConfig;
use self::database::PostgresDatabase;
use self::session::PostgresSession;
use crate::backend::session::config::SessionConfig;
use crate::backend::session::store::{Ensemble, NameAccess, Session, SessionFuture};
use crate::base::clock::Clock;

/// The hosts in a URL, of which one is the primary.
#[derive(Debug)]
pub(crate) struct PostgresServers {
    database: Arc<PostgresDatabase>,
    clock: Arc<dyn Clock>,
}

impl PostgresServers {
    /// `session` replaces that part of `config`, because the builder has completed it.
    pub(crate) fn new(mut config: PostgresConfig, session: &SessionConfig, clock: Arc<dyn Clock>) -> Self {
        config.session = session.clone();
        Self {
            database: Arc::new(PostgresDatabase::new(config)),
            clock,
        }
    }
}

impl Ensemble for PostgresServers {
    fn open(self: Arc<Self>, _timeout: std::time::Duration) -> SessionFuture<'static, Arc<dyn Session>> {
        let opening = PostgresSession::open(Arc::clone(&self.database), Arc::clone(&self.clock));
        Box::pin(async { Ok(Arc::new(opening.await?) as _) })
    }

    fn without_session(&self) -> SessionFuture<'_, Option<Arc<dyn NameAccess>>> {
        Box::pin(async {
            self.database.reach().await?;
            Ok(Some(Arc::clone(&self.database) as _))
        })
    }

    fn round_trips(&self) -> u64 {
        self.database.search.round_trips.load(Ordering::Relaxed)
    }
}

#[cfg(feature = "doctor")]
impl PostgresServers {
    pub(crate) fn config(&self) -> &PostgresConfig {
        &self.database.search.config
    }

    /// Runs a query on one host, which may be a standby. The query takes the schema's name, and returns one text.
    pub(crate) async fn query(&self, host: &(String, u16), sql: &str) -> Result<String, crate::engine::StepError> {
        let (config, host) = (
            &self.database.search.config,
            crate::connect::HostSearch::of(std::slice::from_ref(host)),
        );
        let connection = connection::PostgresConnection::open(config, host, None, false).await?;
        let row = connection
            .query(sql, &[(&config.schema, tokio_postgres::types::Type::TEXT)])
            .await?;
        connection::column(&row, 0)
    }

    /// Whether `LISTEN` succeeds and delivers nothing, as through a pooler.
    pub(crate) async fn drops_notifications(&self) -> bool {
        matches!(
            listen::listen(&self.database, calls::random_id(), Arc::new(|_| {})).await,
            Ok(None)
        )
    }
}
