//! Connections for tools that work without a keeper: the diagnosis and script loading.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redis::{Cmd, Value, cmd};
use tokio::time::Instant;

use super::config::{RedisConfig, TrialLog};
use super::connecting_error;
use super::connection::Connection;
use super::server::Server;
use crate::base::clock::SystemClock;
use crate::error::{Error, Refusal};

/// Opens a connection that writes nothing by itself.
pub(super) async fn connect(mut config: RedisConfig) -> Result<Connection, Error> {
    // With a quarantine configured, connecting could start one on the server.
    config.quarantine = None;
    let server = Arc::new(Server::new(config, Arc::new(SystemClock)));
    Connection::open(&server).await.map_err(connecting_error)
}

/// Sends one command, and waits at most `limit` for the reply.
pub(super) async fn request(connection: &Connection, command: &Cmd, limit: Duration) -> Result<Value, Error> {
    let reply = connection.request(command, Instant::now() + limit).await;
    reply.map_err(connecting_error)
}

/// Deletes the keys of a trial, each on the server that it was sent to. Returns the first error.
pub(crate) async fn delete_keys(log: &TrialLog) -> Result<(), Error> {
    let deletions = log.take_keys().map(|(config, keys)| delete_on(config, keys));
    join_all(deletions).await.into_iter().collect()
}

async fn delete_on(config: RedisConfig, keys: BTreeSet<Vec<u8>>) -> Result<(), Error> {
    let limit = config.options.response_limit;
    let connection = &connect(config).await?;
    let delete = |key: Vec<u8>| async move {
        match request(connection, cmd("EXISTS").arg(&key), limit).await {
            // The script was refused for the same reason.
            Err(Error::Refused {
                refusal: Refusal::Permission | Refusal::Slot,
                ..
            })
            | Ok(Value::Int(0)) => return Ok(()),
            found => found?,
        };
        // Each object needs the permission for one of these two commands.
        if request(connection, cmd("UNLINK").arg(&key), limit).await.is_err() {
            request(connection, cmd("DEL").arg(&key), limit).await?;
        }
        Ok(())
    };
    join_all(keys.into_iter().map(delete)).await.into_iter().collect()
}
