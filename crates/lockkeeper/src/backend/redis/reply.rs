//! Parses the replies of Lockkeeper's scripts, and of the few Redis commands that the client sends directly.
//!
//! Almost all scripts reply with an array that starts with a [`status`] and the server's time. The header of each
//! script describes the values that follow.

use redis::Value;

use crate::backend::recipes::script::status;
use crate::backend::recipes::stored::kind_of_found;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// The reply of a script: a status, the server's time in microseconds, and values that depend on the script.
#[derive(Debug)]
pub(crate) struct ScriptReply<'a> {
    pub(crate) status: i64,
    pub(crate) server_time: u64,
    pub(crate) rest: &'a [Value],
}

impl<'a> ScriptReply<'a> {
    pub(crate) fn parse(reply: &'a Value) -> Result<Self, StepError> {
        let Some(
            [
                Value::Int(status @ status::DONE..=status::NOT_HELD),
                server_time,
                rest @ ..,
            ],
        ) = reply.as_sequence()
        else {
            return Err(not_understood());
        };

        Ok(Self {
            status: *status,
            server_time: number(server_time).ok_or_else(not_understood)?,
            rest,
        })
    }

    /// Fails if the status is an error.
    pub(crate) fn check(&self) -> Result<(), StepError> {
        Err(StepError::none(match self.status {
            status::LATE => Cause::Late,
            status::NOT_HELD => Cause::NotHeld,
            status::WRONG_KIND => Cause::WrongKind(kind_of_found(self.rest.first().and_then(text).unwrap_or_default())),
            _ => return Ok(()),
        }))
    }
}

/// The error for a malformed reply.
///
/// The request may have run, so the effect is `Possible`. The cause is `Refused`, which marks the request as answered.
/// The client thus knows that the request is not still on its way, and cannot run later.
pub(super) fn not_understood() -> StepError {
    let message = "the server's reply was not understood".to_owned();
    StepError::possible(Cause::Refused(Refusal::Other, message))
}

pub(crate) type HostAndPort = (String, u16);

/// Parses an array that starts with a host and a port, both as strings.
pub(super) fn host_and_port(reply: &Value) -> Option<HostAndPort> {
    let [host, port] = reply.as_sequence()?.first_chunk()?;
    Some((text(host)?.to_owned(), text(port)?.parse().ok()?))
}

/// Returns one field of the reply to `INFO`.
pub(super) fn info_field<'a>(info: &'a Value, name: &str) -> Option<&'a str> {
    let value_of = |line: &'a str| line.strip_prefix(name)?.strip_prefix(':');
    text(info)?.lines().find_map(value_of).map(str::trim)
}

/// Parses the reply to `TIME` into microseconds.
pub(crate) fn time_reply(reply: &Value) -> Option<u64> {
    let [seconds, microseconds] = reply.as_sequence()? else {
        return None;
    };

    // Redis replies with two strings, but Dragonfly, a compatible server, replies with integers.
    let number = |value| number(value).or_else(|| text(value)?.parse().ok());
    number(seconds)?
        .checked_mul(1_000_000)?
        .checked_add(number(microseconds)?)
}

/// What a server was when a connection to it was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Master,
    Replica,
}

impl Role {
    /// Interprets the role that a server names. A proxy may leave it out, and then counts as a master.
    pub(super) fn reported(role: Option<&str>) -> Self {
        match role {
            Some("replica" | "slave") => Self::Replica,
            _ => Self::Master,
        }
    }
}

/// The role in a reply to `ROLE`.
pub(super) fn role_name(reply: &Value) -> Option<&str> {
    text(reply.as_sequence()?.first()?)
}

/// Whether the reply to `ROLE` is a master's.
pub(crate) fn is_master(reply: &Value) -> bool {
    role_name(reply) == Some("master")
}

/// The replicas in a master's reply to `ROLE`. They come last, on Redis after the replication offset.
pub(super) fn listed_replicas(reply: &Value) -> Option<&[Value]> {
    reply.as_sequence().filter(|_| is_master(reply))?.last()?.as_sequence()
}

/// Reads an integer that is not negative.
pub(crate) fn number(value: &Value) -> Option<u64> {
    match value {
        Value::Int(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

/// Reads an index that a script has returned, and converts it from Lua's one-based counting to zero-based.
pub(crate) fn place(value: &Value) -> Option<usize> {
    usize::try_from(number(value)?).ok()?.checked_sub(1)
}

// The replies to `PTTL` that are no times.
const NO_EXPIRY: i64 = -1;
pub(super) const NO_KEY: Value = Value::Int(-2);

/// Parses the reply to `PTTL` into milliseconds. A key without expiry has `None`, and a missing key has no time left.
pub(crate) fn time_left(value: &Value) -> Option<u64> {
    match value {
        Value::Int(NO_EXPIRY) => None,
        Value::Int(left) => Some(u64::try_from(*left).unwrap_or(0)),
        _ => None,
    }
}

pub(crate) fn text(value: &Value) -> Option<&str> {
    match value {
        Value::BulkString(bytes) => std::str::from_utf8(bytes).ok(),
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => Some(text),
        Value::Okay => Some("OK"),
        _ => None,
    }
}

/// Converts a string that any client may have written. Invalid UTF-8 is replaced.
pub(crate) fn any_text(value: &Value) -> String {
    match value {
        Value::BulkString(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => text(other).unwrap_or_default().to_owned(),
    }
}

/// Returns one text field of a map, such as the reply to `HELLO`.
pub(super) fn field<'a>(map: &'a Value, name: &str) -> Option<&'a str> {
    let (_, value) = map.as_map_iter()?.find(|(key, _)| text(key) == Some(name))?;
    text(value)
}
