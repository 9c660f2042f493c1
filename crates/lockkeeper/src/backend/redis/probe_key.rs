//! The short-lived keys by which a keeper finds out which server has which data.

use std::time::Duration;

use redis::{Cmd, Value, cmd};
use tokio::time::timeout;

use super::config::RedisConfig;
use super::raw::DriverConnection;
use super::refusal::{not_connected, unless_refused};
use crate::base::name::Name;
use crate::base::random::bytes;
use crate::engine::StepError;

/// For how many milliseconds the key of a comparison lasts, if nobody removes it.
const KEY_LIFETIME_MS: u32 = 5_000;

const COMPARISON_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) const PROBE_PREFIX: &str = "lockkeeper_probe:";

pub(super) fn probe_key(number: u64) -> String {
    format!("{PROBE_PREFIX}{{{number:016x}}}")
}

/// The name comes from the operating system. The thread's generator may have been given a fixed seed by the
/// application, and two clients could then choose the same key.
pub(super) fn random_probe_key() -> String {
    probe_key(u64::from_ne_bytes(bytes()))
}

/// A key for a user who may write only those that begin like its own names.
pub(super) fn probe_key_under(name: &Name) -> String {
    format!("{}:{PROBE_PREFIX}{:016x}", name.stored(), u64::from_ne_bytes(bytes()))
}

/// Whether two connections lead to the same data: a `key` that is written through `one` is found through the `other`.
///
/// The key is found by removing it, because a proxy may send a mere read to a replica that lags.
pub(super) async fn have_same_data(
    config: &RedisConfig,
    [one, other]: [&DriverConnection; 2],
    key: &str,
) -> Result<bool, StepError> {
    let write = cmd("SET").arg((key, "", "PX", KEY_LIFETIME_MS)).take();
    let removal = cmd("PEXPIRE").arg((key, 0)).take();
    let comparison = async {
        match send(config, one, &write).await {
            // Two ways to one server would both refuse it.
            Err(error) if error.cause.is_reply() => return send(config, other, &write).await.map(|_| false),
            written => written?,
        };
        if send(config, other, &removal).await? == Value::Int(1) {
            return Ok(true);
        }

        // The key may have been evicted, which proves nothing.
        match send(config, one, &removal).await? {
            Value::Int(1) => Ok(false),
            _ => Err(StepError::not_sent("the server lost the probe's key")),
        }
    };
    let result = timeout(COMPARISON_TIMEOUT, comparison).await;
    result.unwrap_or_else(|_| Err(StepError::no_answer(config.server(), COMPARISON_TIMEOUT)))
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
