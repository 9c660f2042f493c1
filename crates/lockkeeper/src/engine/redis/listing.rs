//! One step through the keys of one server.

use std::sync::Arc;

use redis::{Pipeline, Value, cmd, pipe};
use tokio::time::Instant;

use super::connection::Connection;
use super::reconnecting::ReconnectingConnection;
use super::reply::{any_text, not_understood, text, time_left};
use crate::base::owner::{LONGEST_PLAIN, may_be_plain};
use crate::engine::{Cause, Cursor, KEYS_PER_STEP, Page, StepError};
use crate::error::Refusal;

pub(super) async fn list(
    reconnecting: &Arc<ReconnectingConnection>,
    cursor: Cursor,
    pattern: &str,
    until: Instant,
) -> Result<Page, StepError> {
    let connection = reconnecting.checkout(until).await?;
    let moves = connection.server.failovers().map(|failovers| *failovers.borrow());
    if cursor.moves.is_some() && cursor.moves != moves {
        return Err(moved("the master has moved"));
    }
    let mut command = cmd("SCAN");
    command
        .arg(cursor.position)
        .arg("MATCH")
        .arg(pattern)
        .arg("COUNT")
        .arg(KEYS_PER_STEP);
    let reply = connection.request(&command, until).await?;
    let (position, keys) = read(&reply).ok_or_else(not_understood)?;
    let keys = without_others(&connection, keys, until).await?;
    connection.check_in();
    let next = Cursor {
        position,
        moves,
        ..cursor
    };
    Ok((keys, (position != 0).then_some(next)))
}

/// Without what can be no lock and tell of none, which is most of what a server has: to inspect a name costs it some twenty times as much as
/// these questions. A key of which it does not answer them stays.
async fn without_others(connection: &Connection, keys: Vec<String>, until: Instant) -> Result<Vec<String>, StepError> {
    let ask = async |questions: Pipeline| match questions.is_empty() {
        true => Ok(Vec::new()),
        false => connection.request_all(&questions, until).await,
    };
    let mut kinds = pipe();
    for key in &keys {
        kinds.cmd("TYPE").arg(key);
    }
    let kinds = ask(kinds).await?;
    let mut kept = Vec::new();
    let mut texts = Vec::new();
    for (key, kind) in keys.into_iter().zip(kinds) {
        match text(&kind) {
            Some("string") => texts.push(key),
            // A list may be the line of a fair mutex.
            Some("hash" | "list") | None => kept.push(key),
            Some(_) => {}
        }
    }
    let mut contents = pipe();
    for key in &texts {
        contents.cmd("PTTL").arg(key);
        contents.cmd("GETRANGE").arg(key).arg(0).arg(LONGEST_PLAIN);
    }
    let contents = ask(contents).await?;
    for (key, content) in texts.into_iter().zip(contents.chunks(2)) {
        let may_be_one = match content {
            [left, text @ Value::BulkString(_)] => {
                let text = any_text(text);
                text.parse::<i64>().is_ok() || may_be_plain(&text, time_left(left).is_some())
            }
            _ => true,
        };
        if may_be_one {
            kept.push(key);
        }
    }
    Ok(kept)
}

/// The walk is over before its end: what it would meet from here on says nothing of what it has not met.
pub(super) fn moved(why: &str) -> StepError {
    StepError::none(Cause::Refused(
        Refusal::NotReady,
        format!("{why} while its keys were listed; list them again"),
    ))
}

/// The next position and the keys. A key that is no text is nobody's name.
fn read(reply: &Value) -> Option<(u64, Vec<String>)> {
    let [position, keys] = reply.as_sequence()? else {
        return None;
    };
    let position = match position {
        Value::BulkString(digits) => std::str::from_utf8(digits).ok()?.parse().ok()?,
        Value::SimpleString(digits) => digits.parse().ok()?,
        _ => return None,
    };
    let text = |key: &Value| match key {
        Value::BulkString(bytes) => String::from_utf8(bytes.clone()).ok(),
        _ => None,
    };
    Some((position, keys.as_sequence()?.iter().filter_map(text).collect()))
}
