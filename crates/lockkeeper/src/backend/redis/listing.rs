//! Lists the names of the objects on one server, one page of `SCAN` at a time.
//!
//! Redis keeps no index of the objects, so a listing scans the keys, in two passes:
//!
//! - The first pass finds the main keys that match the caller's pattern.
//! - The second finds objects that currently have only a helper key. A free fair mutex may have only its queue, and a
//!   job that is not running has only its mark. Helper keys start with a prefix, so a pattern such as `lock:*` misses
//!   them in the first pass.
//!
//! A cluster or a quorum is listed one server after another.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use redis::{Pipeline, Value, cmd, pipe};
use tokio::time::Instant;

use super::connection::Connection;
use super::reconnecting::ReconnectingConnection;
use super::reply::{any_text, not_understood, text, time_left};
use crate::backend::recipes::keys::{name_of, name_revealed_by};
use crate::base::owner::{MAX_PLAIN_BYTES, is_own_id, may_be_plain};
use crate::base::pattern::Pattern;
use crate::engine::{Cursor, Page, StepError};

/// The `COUNT` of one `SCAN`. It is small, because the server serves no other client during the command.
const KEYS_PER_STEP: u32 = 100;

/// The pattern of the second pass. It matches helper keys such as `lockkeeper_mark:{name}`.
///
/// The pass needs only two kinds of helper key, the queues of fair mutexes and the marks of jobs. But a `MATCH` pattern
/// cannot list alternatives, so this one matches more, and the client discards the rest.
const HELPER_KEYS: &str = "*:*{*";

/// The position of a listing, which the caller passes back as an opaque cursor.
#[derive(Clone, Default)]
pub(crate) struct ScanPosition {
    /// The index of the current server, among the nodes of a quorum or in `masters`.
    pub(crate) server: usize,
    /// Host and port of a cluster's masters when the scan began.
    pub(super) masters: Vec<(String, u16)>,
    /// How many nodes of a quorum were skipped because they did not reply. The listing fails before it would skip a
    /// majority, which could hide a held lock.
    pub(crate) skipped: usize,
    pass: ScanPass,
    /// The current server's own `SCAN` cursor.
    cursor: u64,
    /// How many changes of master the client had seen when the scan began. `None` before the first page.
    ///
    /// A `SCAN` cursor is valid only on the server that returned it, so the listing fails if this count changes.
    failovers: Option<u64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ScanPass {
    #[default]
    MainKeys,
    HelperKeys,
}

impl ScanPosition {
    /// The start of the next server, or `None` after the last of `servers`.
    pub(crate) fn next_server(self, servers: usize) -> Option<Cursor> {
        let next = Self {
            server: self.server + 1,
            masters: self.masters,
            skipped: self.skipped,
            ..Self::default()
        };
        (next.server < servers).then(|| Cursor::at(next))
    }
}

/// Scans one page of keys. Returns the names found, and the next position unless this server is finished.
pub(super) fn list<'a>(
    reconnecting: &'a Arc<ReconnectingConnection>,
    mut at: ScanPosition,
    pattern: &'a Pattern,
    until: Instant,
) -> BoxFuture<'a, Result<Page, StepError>> {
    Box::pin(async move {
        let connection = reconnecting.for_read(until).await?;
        let failovers = Some(connection.master.number);
        if at.failovers.is_some() && at.failovers != failovers {
            return Err(StepError::master_replaced());
        }

        // The server never gets the caller's wildcards. Older versions need exponential time for many stars
        // (CVE-2022-36021), and serve no other client meanwhile.
        let mut scan = cmd("SCAN");
        let glob = match at.pass {
            ScanPass::MainKeys => format!("{}*", pattern.literal_start()),
            ScanPass::HelperKeys => HELPER_KEYS.to_owned(),
        };
        scan.arg((at.cursor, "MATCH", glob, "COUNT", KEYS_PER_STEP));
        let reply = connection.request(&scan, until).await?;

        let (cursor, mut keys) = parse_page(&reply).ok_or_else(not_understood)?;
        keys.retain(|key| match at.pass {
            ScanPass::MainKeys => pattern.matches(key),
            ScanPass::HelperKeys => name_revealed_by(key).is_some(),
        });
        let keys = possible_objects(&connection, keys, pattern.includes_foreign, until).await?;

        let has_pass_ended = cursor == 0;
        // A pattern that matches everything has already found the helper keys, so it needs no second pass.
        let is_last = has_pass_ended && (at.pass == ScanPass::HelperKeys || pattern.is_everything());
        if has_pass_ended {
            at.pass = ScanPass::HelperKeys;
        }
        at.cursor = cursor;
        at.failovers = failovers;

        let names = keys.iter().filter_map(|key| name_of(key)).map(str::to_owned);
        Ok((names.collect(), (!is_last).then(|| Cursor::at(at))))
    })
}

/// Filters out the keys whose type or value rules out an object.
///
/// Most keys on a server are application data. Each name that is listed may later be inspected, and these checks cost
/// about a twentieth of such an inspection. If the server refuses the check of a key, that key is kept.
///
/// With `includes_foreign`, the strings that could be locks of other libraries (`SET NX PX`) are kept too.
async fn possible_objects(
    connection: &Connection,
    keys: Vec<&str>,
    includes_foreign: bool,
    until: Instant,
) -> Result<Vec<String>, StepError> {
    let mut types = pipe();
    for key in &keys {
        types.cmd("TYPE").arg(key);
    }
    let types = run_pipeline(connection, &types, until).await?;

    let mut values = pipe();
    let mut kept = Vec::new();
    let mut strings = Vec::new();
    for (key, key_type) in keys.into_iter().zip(types) {
        match text(&key_type) {
            Some("string") => {
                values.cmd("PTTL").arg(key);
                // Read only the start of the value, since an application's string may be huge and a lock's is short.
                values.cmd("GETRANGE").arg(key).arg(0).arg(MAX_PLAIN_BYTES);
                strings.push(key);
            }
            // Most objects are hashes, and a list may be the queue of a fair mutex. `None` means that the server has
            // refused `TYPE`.
            Some("hash" | "list") | None => kept.push(key.to_owned()),
            Some(_) => {}
        }
    }

    let values = run_pipeline(connection, &values, until).await?;
    for (key, replies) in strings.into_iter().zip(values.chunks(2)) {
        if let [ttl, value @ Value::BulkString(_)] = replies {
            let value = any_text(value);
            // Lockkeeper's own strings are either integers (a semaphore, a latch or a job's mark), or the owner id of a
            // mutex in the plain layout.
            let may_be_own = value.parse::<i64>().is_ok() || is_own_id(&value);
            if !(may_be_own || includes_foreign && may_be_plain(&value, time_left(ttl).is_some())) {
                continue;
            }
        }
        kept.push(key.to_owned());
    }
    Ok(kept)
}

async fn run_pipeline(connection: &Connection, commands: &Pipeline, until: Instant) -> Result<Vec<Value>, StepError> {
    if commands.is_empty() {
        return Ok(Vec::new());
    }
    connection.request_all(commands, until).await
}

/// Parses a `SCAN` reply. Keys that are not UTF-8 cannot be names, and are skipped.
fn parse_page(reply: &Value) -> Option<(u64, Vec<&str>)> {
    let [position, keys] = reply.as_sequence()? else {
        return None;
    };
    let keys = keys.as_sequence()?.iter().filter_map(text);
    Some((text(position)?.parse().ok()?, keys.collect()))
}
