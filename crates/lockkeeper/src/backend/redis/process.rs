//! Finds out which process is behind an owner id, so that an inspection can name a lock's holder.
//!
//! An owner id contains the random id of its keeper, but nothing that a person would recognise. Each keeper therefore
//! writes a *process record*: a key under that id, whose value has its program, host and pid. The keeper's connections
//! have the same text as their name, so `CLIENT LIST` shows whether the process is still connected.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use redis::cmd;
use tokio::time::Instant;

use super::connection::Connection;
use super::naming::{connection_name, parse_name};
use super::reconnecting::ReconnectingConnection;
use super::reply::{any_text, field, info_field, not_understood};
use crate::base::lease::whole_milliseconds;
use crate::base::process::ProcessId;
use crate::engine::{KnownProcess, PROCESS_RECORD_INTERVAL, ProcessList, ProcessRequest, StepError};

/// The second word of a process record whose keeper could name its connection. The whole text is
/// `<connection name> named <server time in seconds>`, or the same with `unnamed`.
///
/// The server may refuse `CLIENT SETNAME`. The process then cannot be recognised in `CLIENT LIST`, so its absence from
/// that list does not mean that it has disconnected.
const NAMED: &str = "named";

/// The allowance for a write of the process record that has to connect first.
const RECONNECTING_TIME: Duration = Duration::from_secs(10);

/// How much of a process record is read. Another client may have written data of any size under that key.
const MAX_PROCESS_RECORD_BYTES: usize = 512;

/// The prefix of a process record's key. The keeper's id follows.
pub(crate) const PROCESS_RECORD_PREFIX: &str = "lockkeeper_process:";

pub(super) fn process_record_key(id: ProcessId) -> String {
    format!("{PROCESS_RECORD_PREFIX}{id}")
}

/// Writes this keeper's process record, reads that of another, or lists the connected keepers.
pub(super) fn perform(
    reconnecting: &Arc<ReconnectingConnection>,
    request: ProcessRequest,
    until: Instant,
) -> BoxFuture<'_, Result<ProcessList, StepError>> {
    Box::pin(async move {
        let connection = reconnecting.checkout(until).await?;
        let config = &connection.server.config;

        match request {
            ProcessRequest::Write(ttl) => {
                let naming = if connection.is_named { NAMED } else { "unnamed" };
                let process_record = format!("{} {naming} {}", connection_name(config), server_seconds(&connection));
                let arguments = (
                    process_record_key(config.process),
                    process_record,
                    "PX",
                    whole_milliseconds(ttl),
                );
                connection.request(cmd("SET").arg(arguments), until).await?;
                Ok(ProcessList::default())
            }
            ProcessRequest::Read(id) => {
                let arguments = (process_record_key(id), 0, MAX_PROCESS_RECORD_BYTES);
                let process_record = any_text(&connection.request(cmd("GETRANGE").arg(arguments), until).await?);

                let mut words = process_record.split(' ');
                Ok(match words.next().and_then(parse_name) {
                    Some((id, process)) => {
                        let is_listable = words.next() == Some(NAMED);
                        let known = KnownProcess {
                            written_at: words.next().and_then(|word| word.parse().ok()),
                            ..KnownProcess::new(process, is_listable)
                        };
                        ProcessList::of(id, known)
                    }
                    None => ProcessList::default(),
                })
            }
            ProcessRequest::ListConnected => {
                // Keepers connect only to a master, so the clients of a replica say nothing about them.
                let hello = connection.request(cmd("HELLO").arg(3), until).await?;
                if field(&hello, "role").is_some_and(|role| role != "master") {
                    return Ok(ProcessList::default());
                }

                let reply = connection.request(cmd("CLIENT").arg("LIST"), until).await?;
                let clients: String = redis::from_redis_value(reply).map_err(|_| not_understood())?;
                Ok(ProcessList {
                    recent_start: recent_start(&connection, until).await,
                    ..parse_clients(&clients, config.process)
                })
            }
        }
    })
}

fn server_seconds(connection: &Connection) -> u64 {
    connection.offset.server_time(connection.server.now()) / 1_000_000
}

/// When the server has started, unless every keeper has had the time to connect again, or the server does not say.
async fn recent_start(connection: &Connection, until: Instant) -> Option<u64> {
    // Read first, so that a second which begins during the request cannot make the start seem later than it was.
    let now = server_seconds(connection);
    let info = connection.request(cmd("INFO").arg("server"), until).await.ok()?;
    let uptime: u64 = info_field(&info, "uptime_in_seconds")?.parse().ok()?;
    (uptime < (PROCESS_RECORD_INTERVAL + RECONNECTING_TIME).as_secs()).then(|| now.saturating_sub(uptime))
}

/// Finds the keepers in the reply to `CLIENT LIST`.
fn parse_clients(clients: &str, own_id: ProcessId) -> ProcessList {
    let mut list = ProcessList::default();
    for line in clients.lines() {
        let name = line.split(' ').find_map(|field| field.strip_prefix("name="));
        if let Some((id, process)) = name.and_then(parse_name) {
            list.processes.insert(id, KnownProcess::new(process, true));
        }
    }

    // The list must contain this keeper's own connection. If it does not, a proxy may be hiding the names, and the
    // absence of another process proves nothing.
    list.is_complete = list.processes.contains_key(&own_id);
    list
}
