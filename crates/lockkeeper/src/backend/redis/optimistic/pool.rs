//! The connections of optimistic updates.
//!
//! `WATCH` applies to all commands on its connection. So each update takes a connection for itself, and puts it back
//! afterwards.

use std::fmt;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::backend::keeper_ended;
use crate::backend::redis::connection::Connection;
use crate::backend::redis::server::Server;
use crate::base::task::spawn;
use crate::connect::{ConnectPace, IdleConnections, Reusable};
use crate::engine::StepError;

/// Connections that are used by one caller at a time.
pub(super) struct Pool {
    pub(super) server: Arc<Server>,
    /// The runtime on the keeper's thread, which drives the connections, because it outlives those of the callers.
    pub(super) keeper: Handle,
    pub(super) idle: Arc<IdleConnections<Connection>>,
}

impl Reusable for Connection {
    fn is_closed(&self) -> bool {
        self.is_closed()
    }
}

impl Pool {
    pub(super) fn new(server: &Arc<Server>, keeper: &Handle, max_idle: usize) -> Self {
        Self {
            server: Arc::clone(server),
            keeper: keeper.clone(),
            idle: IdleConnections::new(max_idle),
        }
    }

    /// Opens a connection at once.
    ///
    /// The attempt outlives this future, and its connection then serves a later caller. It keeps `permit` until then,
    /// or callers that give up and come back could open any number of connections.
    pub(super) async fn open(&self, permit: Arc<OwnedSemaphorePermit>) -> Result<Connection, StepError> {
        let (caller, opened) = oneshot::channel();
        let server = Arc::clone(&self.server);
        let idle = Arc::clone(&self.idle);
        spawn(&self.keeper, async move {
            let opened = Connection::open(&server, &ConnectPace::default()).await;
            if let Err(Ok(unwanted)) = caller.send(opened) {
                idle.put(unwanted);
            }
            drop(permit);
        });

        // The outer error means that the keeper's runtime has shut down. No step was sent, so it had no effect.
        opened.await.map_err(|_| StepError::none(keeper_ended().cause))?
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&self.server.config).finish()
    }
}
