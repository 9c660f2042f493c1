use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::runtime::Handle;

use super::connection::Connection;
use super::server::Server;
use crate::engine::{Cause, StepError};

/// Connections that one caller at a time has for itself.
pub(super) struct Pool {
    server: Arc<Server>,
    keeper: Handle,
    idle: Mutex<Vec<Connection>>,
    /// How many are kept for the next caller.
    most_idle: usize,
}

impl Pool {
    pub(super) fn new(server: &Arc<Server>, keeper: &Handle, most_idle: usize) -> Self {
        Self {
            server: Arc::clone(server),
            keeper: keeper.clone(),
            idle: Mutex::default(),
            most_idle,
        }
    }

    pub(super) fn server(&self) -> &Arc<Server> {
        &self.server
    }

    /// One that was kept. It may have been cut in the meantime.
    pub(super) fn take(&self) -> Option<Connection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|connection| !connection.is_over());
        idle.pop()
    }

    /// Closes the idle connections.
    pub(super) fn clear(&self) {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Takes one back on which nothing is under way.
    pub(super) fn put_back(&self, connection: Connection) {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < self.most_idle && !connection.is_over() {
            idle.push(connection);
        }
    }

    pub(super) async fn open(&self) -> Result<Connection, StepError> {
        let server = Arc::clone(&self.server);
        // The connection may serve callers on any runtime: its driver must outlive theirs.
        let opening = self.keeper.spawn(async move { Connection::open(&server).await });
        opening.await.unwrap_or_else(|_| {
            Err(StepError::none(Cause::Unreachable(
                "the keeper's runtime has ended".to_owned(),
            )))
        })
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("node", &self.server)
            .finish_non_exhaustive()
    }
}
