//! A pool of connections for commands that cannot share a connection.
//!
//! `WAIT` blocks its connection, and `WATCH` applies to all commands on it. Steps that replicas must confirm use
//! `WAIT`, and optimistic updates, the API that writes keys only if they are unchanged, use `WATCH`. So each of them
//! takes a connection for itself, and puts it back afterwards.

use std::fmt;
use std::sync::{Arc, Mutex};

use tokio::runtime::Handle;

use super::connection::Connection;
use super::server::Server;
use crate::backend::keeper_ended;
use crate::base::lock;
use crate::base::task::run_on;
use crate::engine::StepError;

/// Connections that are used by one caller at a time.
pub(super) struct Pool {
    pub(super) server: Arc<Server>,
    /// The runtime on the keeper's thread, which drives the connections.
    keeper: Handle,
    idle: Mutex<Vec<Connection>>,
    max_idle: usize,
}

impl Pool {
    pub(super) fn new(server: &Arc<Server>, keeper: &Handle, max_idle: usize) -> Self {
        Self {
            server: Arc::clone(server),
            keeper: keeper.clone(),
            idle: Mutex::default(),
            max_idle,
        }
    }

    /// Takes an idle connection. It may have broken without the client noticing.
    pub(super) fn take(&self) -> Option<Connection> {
        let mut idle = lock(&self.idle);
        idle.retain(|connection| !connection.is_closed());
        idle.pop()
    }

    /// Closes the idle connections.
    pub(super) fn clear(&self) {
        lock(&self.idle).clear();
    }

    /// Returns a connection to the pool. It must have no request in flight.
    pub(super) fn put_back(&self, connection: Connection) {
        let mut idle = lock(&self.idle);
        if idle.len() < self.max_idle && !connection.is_closed() {
            idle.push(connection);
        }
    }

    pub(super) async fn open(&self) -> Result<Connection, StepError> {
        let server = Arc::clone(&self.server);
        // Later callers on any runtime may use the connection. So the keeper's runtime drives it, which outlives
        // theirs.
        let opening = run_on(&self.keeper, async move { Connection::open(&server).await });
        // The outer error means that the keeper's runtime has shut down. No step was sent, so it had no effect.
        opening.await.map_err(|_| StepError::none(keeper_ended().cause))?
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&self.server.config).finish()
    }
}
