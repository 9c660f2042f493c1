//! Writes and reads process records, and finds processes in `CLIENT LIST`.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use redis::cmd;
use tokio::time::Instant;

use super::naming::{connection_name, parse_name};
use super::reconnecting::ReconnectingConnection;
use super::reply::{any_text, not_understood};
use crate::base::lease::whole_milliseconds;
use crate::base::process::ProcessId;
use crate::engine::{ProcessList, ProcessRecord, ProcessRequest, StepError};

/// The second word of a record, if the process was allowed to name its connection.
const NAMED: &str = "named";

/// How much of a record is read. The key may hold any data of any size.
const MAX_RECORD_BYTES: usize = 512;

/// The start of a record's key. The process id follows.
pub(crate) const RECORD_PREFIX: &str = "lockkeeper_process:";

pub(super) fn record_key(id: ProcessId) -> String {
    format!("{RECORD_PREFIX}{id}")
}

pub(super) fn perform(
    reconnecting: &Arc<ReconnectingConnection>,
    request: ProcessRequest,
    until: Instant,
) -> BoxFuture<'_, Result<ProcessList, StepError>> {
    Box::pin(async move {
        let connection = reconnecting.checkout(until).await?;
        let config = &connection.server.config;
        match request {
            ProcessRequest::Record(ttl) => {
                let naming = if connection.is_named { NAMED } else { "unnamed" };
                let record = format!("{} {naming}", connection_name(config));
                let arguments = (record_key(config.process), record, "PX", whole_milliseconds(ttl));
                connection.request(cmd("SET").arg(arguments), until).await?;
                Ok(ProcessList::default())
            }
            ProcessRequest::Read(id) => {
                let arguments = (record_key(id), 0, MAX_RECORD_BYTES);
                let record = any_text(&connection.request(cmd("GETRANGE").arg(arguments), until).await?);
                let mut words = record.split(' ');
                Ok(match words.next().and_then(parse_name) {
                    Some((id, process)) => ProcessList::of(id, process, words.next() == Some(NAMED)),
                    None => ProcessList::default(),
                })
            }
            ProcessRequest::ListConnected => {
                let reply = connection.request(cmd("CLIENT").arg("LIST"), until).await?;
                let clients: String = redis::from_redis_value(reply).map_err(|_| not_understood())?;
                Ok(parse_clients(&clients, config.process))
            }
        }
    })
}

fn parse_clients(clients: &str, own_id: ProcessId) -> ProcessList {
    let mut list = ProcessList::default();
    for line in clients.lines() {
        let name = line.split(' ').find_map(|field| field.strip_prefix("name="));
        if let Some((id, process)) = name.and_then(parse_name) {
            let is_listable = true;
            list.records.insert(id, ProcessRecord { process, is_listable });
        }
    }
    // If the list lacks the very connection that requested it, a proxy may be hiding the names.
    list.is_complete = list.records.contains_key(&own_id);
    list
}
