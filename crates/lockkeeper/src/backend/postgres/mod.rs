//! Sessions, entries and watches on PostgreSQL 14 and later, for the [session engine](crate::backend::session).
//!
//! The Rust files here are the client's half. The server's half is in `sql/`, which [`crate::postgres`] assembles.
//! There sessions and entries are rows. Each request calls a stored procedure, and keeps no state on the connection, so
//! it also works through a pooler such as PgBouncer.
//!
//! - `session.rs` and `database/` implement the traits through which the engine uses a store: `Session`, and
//!   `NameAccess` for the calls that need no session. This file implements `Ensemble`, which opens sessions.
//! - Their calls wait in queues (`calls.rs`), where concurrent transactions are merged (`transaction/`).
//! - The queues take connections from `pool.rs`, which finds the primary with `primary.rs`.
//! - Watches are implemented by polling (`watch/`), which notifications speed up (`listen.rs`).
//!
//! A commit is *flushed* if it waits for the disk, and for the synchronous standby if there is one.

mod calls;
mod config;
mod connection;
mod copy;
mod database;
mod diagnosis;
pub(crate) mod error;
mod listen;
mod marks;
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
use self::database::{PostgresDatabase, random_session_id};
use self::rows::RowKey;
use self::session::{PostgresSession, close_session};
use crate::backend::session::config::SessionConfig;
use crate::backend::session::snapshot::Entry;
use crate::backend::session::store::{Ensemble, NameAccess, Session, SessionFuture};
use crate::base::clock::Clock;

/// The keeper's access to the PostgreSQL hosts in its URL, of which one is the primary.
#[derive(Debug)]
pub(crate) struct PostgresServers {
    database: Arc<PostgresDatabase>,
    clock: Arc<dyn Clock>,
}

impl PostgresServers {
    /// Prepares the access, without connecting. `session` replaces `config.session`, because the keeper's builder has
    /// added settings such as credentials since the URL was parsed.
    pub(crate) fn new(mut config: PostgresConfig, session: &SessionConfig, clock: Arc<dyn Clock>) -> Self {
        config.session = session.clone();
        Self {
            database: Arc::new(PostgresDatabase::new(config)),
            clock,
        }
    }
}

impl PostgresServers {
    fn open_as(&self, id: i64, timeout: Duration) -> SessionFuture<'static, Arc<dyn Session>> {
        let opening = PostgresSession::open(Arc::clone(&self.database), Arc::clone(&self.clock), id, timeout);
        Box::pin(async { Ok(Arc::new(opening.await?) as _) })
    }
}

impl Ensemble for PostgresServers {
    fn open(self: Arc<Self>, timeout: Duration) -> SessionFuture<'static, Arc<dyn Session>> {
        self.database.pool.search.serve_session(timeout);
        self.open_as(self.database.next_session.fetch_add(1, Ordering::Relaxed), timeout)
    }

    /// Expired sessions are found by the heartbeats of those just before them in the order of ids, and by each `open`.
    /// With consecutive ids, a few unattended sessions would hide all later ones.
    fn open_unattended(self: Arc<Self>, timeout: Duration) -> SessionFuture<'static, Arc<dyn Session>> {
        self.open_as(random_session_id(), timeout)
    }

    fn without_session(&self) -> SessionFuture<'_, Option<Arc<dyn NameAccess>>> {
        Box::pin(async {
            // Fail here if no server can be reached, or if this role may not read the tables.
            self.database.reach().await?;
            Ok(Some(Arc::clone(&self.database) as _))
        })
    }

    fn close_session_of<'a>(&'a self, entry: &'a Entry) -> SessionFuture<'a, ()> {
        Box::pin(close_session(&self.database, RowKey::numbers_of(entry).session))
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        self.database.is_closed.store(true, Ordering::Relaxed);
        Box::pin(self.database.pool.close())
    }

    fn round_trips(&self) -> u64 {
        self.database.pool.search.round_trips.load(Ordering::Relaxed)
    }
}
