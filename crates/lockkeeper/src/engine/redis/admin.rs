//! Connections for tools that work without a keeper: the diagnosis and script loading.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Value};
use tokio::time::Instant;

use super::config::RedisConfig;
use super::connecting_error;
use super::connection::Connection;
use super::server::Server;
use crate::base::clock::SystemClock;
use crate::error::Error;

/// Opens a connection that writes nothing by itself.
pub(super) async fn connect(mut config: RedisConfig) -> Result<Connection, Error> {
    // With a quarantine configured, connecting could start one on the server.
    config.quarantine = None;
    let server = Arc::new(Server::new(config, Arc::new(SystemClock))?);
    Connection::open(&server).await.map_err(connecting_error)
}

/// Sends one command, and waits at most `limit` for the reply.
pub(super) async fn request(connection: &Connection, command: &Cmd, limit: Duration) -> Result<Value, Error> {
    let reply = connection.request(command, Instant::now() + limit).await;
    reply.map_err(connecting_error)
}
