//! Sessions, entries and watches on PostgreSQL 14 and later, for the [session engine](crate::backend::session).
//!
//! The server's half is the SQL in [`crate::postgres`]. Each request calls a procedure, and keeps no state on the
//! connection, so it also works through a pooler.

mod calls;
mod config;
mod connection;
mod copy;
mod database;
mod diagnosis;
pub(crate) mod error;
mod listen;
mod pool;
mod primary;
mod procedure;
mod removals;
mod rows;
mod schema;
mod session;
mod transaction;
mod watch;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;

pub(crate) use self::config::PostgresConfig;
#[cfg(test)]
pub(crate) use self::config::parameters::OWN_PARAMETERS;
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
    fn open(self: Arc<Self>, timeout: Duration) -> SessionFuture<'static, Arc<dyn Session>> {
        let opening = PostgresSession::open(Arc::clone(&self.database), Arc::clone(&self.clock), timeout);
        Box::pin(async { Ok(Arc::new(opening.await?) as _) })
    }

    fn without_session(&self) -> SessionFuture<'_, Option<Arc<dyn NameAccess>>> {
        Box::pin(async {
            self.database.reach().await?;
            Ok(Some(Arc::clone(&self.database) as _))
        })
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.database.pool.close())
    }

    fn round_trips(&self) -> u64 {
        self.database.pool.search.round_trips.load(Ordering::Relaxed)
    }
}
