//! Connections for tools that work without a keeper: the diagnosis and script loading.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redis::{Cmd, Value, cmd};
use tokio::time::Instant;

use super::Connection;
use crate::backend::recipes::keys::CLOCK_KEY;
use crate::backend::recipes::script::keys_of;
use crate::backend::redis::config::RedisConfig;
use crate::backend::redis::connecting_error;
use crate::backend::redis::reply::{host_and_port, is_master};
use crate::backend::redis::server::Server;
use crate::base::clock::SystemClock;
use crate::engine::trial_log::{DeleteKeys, TrialLog};
use crate::error::{Error, Refusal};

/// Opens a connection of its own.
pub(in crate::backend::redis) async fn connect(config: RedisConfig) -> Result<Connection, Error> {
    let server = Arc::new(Server::new(config, Arc::new(SystemClock)));
    Connection::open(&server).await.map_err(connecting_error)
}

/// Sends one command, and waits at most `limit` for the reply.
pub(in crate::backend::redis) async fn request(
    connection: &Connection,
    command: &Cmd,
    limit: Duration,
) -> Result<Value, Error> {
    let reply = connection.request(command, Instant::now() + limit).await;
    reply.map_err(connecting_error)
}

/// Returns the replicas that `ROLE` reports. The list is empty if the request fails or the server is not a master.
pub(in crate::backend::redis) async fn replicas(connection: &Connection) -> Vec<RedisConfig> {
    let limit = connection.server.config.options.response_limit;
    let role = request(connection, &cmd("ROLE"), limit).await.ok().filter(is_master);
    let replicas = role.as_ref().and_then(|role| role.as_sequence()?.get(2)?.as_sequence());
    let addresses = replicas.unwrap_or_default().iter().filter_map(host_and_port);
    let master = &connection.endpoint.config;
    addresses.map(|(host, port)| master.at(&host, port)).collect()
}

/// Records the keys of a script call for the clean-up after a trial.
pub(super) fn note_keys(log: &TrialLog, config: &RedisConfig, call: &Cmd) {
    // All names share the clock key.
    let keys = keys_of(call).into_iter().filter(|key| !key.starts_with(CLOCK_KEY));
    // The keys of a migrating slot are found only with `ASKING`.
    let route = format!("{} {}", config.server(), config.asking);
    log.note_keys(route, keys, || -> DeleteKeys {
        let mut config = config.clone();
        config.trial = None;
        Box::new(|keys| Box::pin(delete_on(config, keys)))
    });
}

async fn delete_on(config: RedisConfig, keys: BTreeSet<String>) -> Result<(), Error> {
    let limit = config.options.response_limit;
    let connection = &connect(config).await?;
    let delete = |key: String| async move {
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
