//! How the lookout asks a server who it is, on a connection of its own.

use std::net::SocketAddr;

use redis::Value;
use tokio::time::timeout;

use super::lookups::LOOKUP_INTERVAL;
use super::run::ReportedRun;
use crate::backend::redis::config::RedisConfig;
use crate::backend::redis::raw::{DriverConnection, connect};
use crate::backend::redis::refusal::not_connected;
use crate::backend::redis::reply::{Role, info_field};
use crate::base::timeouts::CONNECT_INTERVAL;
use crate::engine::StepError;

/// Who a server is, and the connection on which it has said so.
pub(super) type Identity = (DriverConnection, Role, ReportedRun);

/// Asks a server who it is, on a new connection unless one is `open`.
pub(super) async fn identify(
    config: RedisConfig,
    address: SocketAddr,
    open: Option<DriverConnection>,
) -> Result<Identity, StepError> {
    // A connection that has fallen silent is replaced soon.
    let allowed = match open {
        Some(_) => LOOKUP_INTERVAL,
        None => config.options.connect_timeout.max(CONNECT_INTERVAL),
    };
    let asking = async {
        // The server may have closed an idle connection, which does not mean that it is silent.
        if let Some(open) = open
            && let Ok(identity) = ask_info(&config, open).await
        {
            return Ok(identity);
        }
        let login = config.options.current_login(&config.server()).await?;
        let target = config.with_login(&login).resolved_to(address);
        ask_info(&config, connect(&target, &config, None, Box::new(drop)).await?).await
    };
    let result = timeout(allowed, asking).await;
    result.unwrap_or_else(|_| Err(StepError::no_answer(address, allowed)))
}

async fn ask_info(config: &RedisConfig, mut connection: DriverConnection) -> Result<Identity, StepError> {
    let mut commands = redis::pipe();
    for section in ["server", "replication", "stats"] {
        commands.cmd("INFO").arg(section);
    }
    let replies = commands
        .ignore_errors()
        .query_async::<[Value; 3]>(&mut connection.multiplexed)
        .await;
    let sections = replies.map_err(|error| not_connected(config, &error))?;
    let run = ReportedRun::from_replies(config, sections.each_ref())?;
    Ok((connection, Role::reported(info_field(&sections[1], "role")), run))
}
