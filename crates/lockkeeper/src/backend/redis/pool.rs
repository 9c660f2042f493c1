//! A pool of connections for commands that cannot share a connection.
//!
//! `WAIT` blocks its connection, and `WATCH` applies to all commands on it. Steps that replicas must confirm use
//! `WAIT`, and optimistic updates, the API that writes keys only if they are unchanged, use `WATCH`. So each of them
//! takes a connection for itself, and puts it back afterwards.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::connection::Connection;
use super::server::Server;
use crate::backend::keeper_ended;
use crate::base::task::spawn;
use crate::connect::{ConnectPace, ConnectUrgency, IdleConnections, Reusable};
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

    /// See [`IdleConnections::take_or_open`].
    pub(super) async fn take_or_open(
        &self,
        pace: &Arc<ConnectPace>,
        urgency: ConnectUrgency,
    ) -> Result<Connection, StepError> {
        self.idle
            .take_or_open(pace, urgency, &self.keeper, || self.opening())
            .await
    }

    /// A slow handshake extends only its own attempt, and does not delay the next. A pool closes each connection that
    /// gets no reply, so one hanging attempt would otherwise leave it with nothing for the whole overload.
    fn opening(&self) -> BoxFuture<'static, Result<Connection, StepError>> {
        let server = Arc::clone(&self.server);
        Box::pin(async move { Connection::open(&server, &ConnectPace::default()).await })
    }

    /// Opens a connection at once.
    ///
    /// The attempt outlives this future, and its connection then serves a later caller. It keeps `permit` until then,
    /// or callers that give up and come back could open any number of connections.
    pub(super) async fn open(&self, permit: Arc<OwnedSemaphorePermit>) -> Result<Connection, StepError> {
        let (caller, opened) = oneshot::channel();
        let opening = self.opening();
        let idle = Arc::clone(&self.idle);
        spawn(&self.keeper, async move {
            if let Err(Ok(unwanted)) = caller.send(opening.await) {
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
