//! What the lookout asks a server, on a connection of its own.

use std::net::SocketAddr;

use redis::{Cmd, Value, cmd};
use tokio::time::timeout;

use super::lookups::LOOKUP_INTERVAL;
use super::run::ReportedRun;
use crate::backend::redis::config::RedisConfig;
use crate::backend::redis::probe_key::random_probe_key;
use crate::backend::redis::raw::{DriverConnection, connect};
use crate::backend::redis::refusal::{not_connected, unless_refused};
use crate::backend::redis::reply::{Role, info_field};
use crate::base::timeouts::CONNECT_INTERVAL;
use crate::engine::StepError;

/// For how many milliseconds the key of a comparison lasts, if nobody removes it.
const KEY_LIFETIME_MS: u32 = 5_000;

/// Who a server is, and the connection on which it has said so.
pub(super) type Identity = (DriverConnection, Role, ReportedRun);

/// Asks a server who it is, on a new connection unless one is `open`.
pub(super) async fn identify(
    config: RedisConfig,
    address: SocketAddr,
    open: Option<DriverConnection>,
) -> Result<Identity, StepError> {
    // A connection that has fallen silent is replaced soon.
    let limit = match open {
        Some(_) => LOOKUP_INTERVAL,
        None => config.options.connect_timeout.max(CONNECT_INTERVAL),
    };
    let result = timeout(limit, ask_info(&config, address, open)).await;
    result.unwrap_or_else(|_| Err(StepError::no_answer(address, limit)))
}

async fn ask_info(
    config: &RedisConfig,
    address: SocketAddr,
    open: Option<DriverConnection>,
) -> Result<Identity, StepError> {
    let mut connection = if let Some(connection) = open {
        connection
    } else {
        let login = config.options.current_login(&config.server()).await?;
        let target = config.with_login(&login).resolved_to(address);
        connect(&target, config, None, Box::new(drop)).await?
    };

    let mut commands = redis::pipe();
    commands.cmd("INFO").arg("server").cmd("INFO").arg("replication");
    let replies = commands
        .ignore_errors()
        .query_async::<[Value; 2]>(&mut connection.multiplexed)
        .await;
    let [server, replication] = replies.map_err(|error| not_connected(config, &error))?;
    let run = ReportedRun::from_replies(config, &server, &replication)?;
    Ok((connection, Role::reported(info_field(&replication, "role")), run))
}

/// Whether two connections lead to the same data: a key that is written through `one` is found through the `other`.
///
/// The key is found by removing it, because a proxy may send a mere read to a replica that lags.
pub(super) async fn have_same_data(
    config: &RedisConfig,
    one: &DriverConnection,
    other: &DriverConnection,
) -> Result<bool, StepError> {
    let key = random_probe_key();
    let write = cmd("SET").arg((&key, "", "PX", KEY_LIFETIME_MS)).take();
    let removal = cmd("PEXPIRE").arg((&key, 0)).take();
    let comparison = async {
        send(config, one, &write).await?;
        if send(config, other, &removal).await? == Value::Int(1) {
            return Ok(true);
        }

        // The key may have been evicted, which proves nothing.
        match send(config, one, &removal).await? {
            Value::Int(1) => Ok(false),
            _ => Err(StepError::not_sent("the server lost the probe's key")),
        }
    };
    let result = timeout(LOOKUP_INTERVAL, comparison).await;
    result.unwrap_or_else(|_| Err(StepError::no_answer(config.server(), LOOKUP_INTERVAL)))
}

/// Sends one command to the URL's database.
async fn send(config: &RedisConfig, connection: &DriverConnection, command: &Cmd) -> Result<Value, StepError> {
    let mut commands = redis::pipe();
    if config.database != 0 {
        commands.cmd("SELECT").arg(config.database);
    }
    commands.add_command(command.clone()).ignore_errors();

    let replies = commands.query_async(&mut connection.multiplexed.clone()).await;
    let mut replies: Vec<Value> = replies.map_err(|error| not_connected(config, &error))?;
    for reply in &replies {
        unless_refused(config, reply)?;
    }
    Ok(replies.pop().unwrap_or(Value::Nil))
}
