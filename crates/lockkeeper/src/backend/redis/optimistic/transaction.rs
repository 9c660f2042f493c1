//! One attempt of an optimistic update, with which an application changes its own Redis keys without a lock.
//!
//! `begin` sends `WATCH` and `GET`. The application then computes its changes, and `commit` writes them with `MULTI`
//! and `EXEC`. If another client has changed a watched key in between, nothing is written, and the update makes a new
//! attempt. `WATCH` applies to a whole connection, so each attempt takes a connection of its own from a pool.
//!
//! `begin` and `commit` return boxed futures, to save compile time. The public function that calls them is generic, so
//! the user's crate would otherwise compile their bodies again.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use redis::{Cmd, Pipeline, ServerError, Value};
use tokio::time::Instant;

use super::UpdateSlot;
use crate::backend::recipes::stored::kind_of_found;
use crate::backend::redis::connection::Connection;
use crate::backend::redis::master::MASTER_CHANGED;
use crate::backend::redis::refusal::server_refused;
use crate::base::kind::ObjectKind;
use crate::base::task::spawn;
use crate::engine::{Cause, StepError};
use crate::error::{Effect, Error};

/// A connection that watches keys, and the values that it has read from them.
///
/// The connection returns to the pool only once `EXEC` or `UNWATCH` has ended the `WATCH`, so that no later attempt
/// inherits its watched keys.
pub(super) struct Transaction<'a> {
    /// `None` once it is back in the pool.
    connection: Option<Connection>,
    slot: &'a UpdateSlot<'a>,
    /// The value of each key, in the order of the keys. `None` for a missing key.
    pub(super) values: Vec<Option<Vec<u8>>>,
}

#[derive(PartialEq, Eq)]
pub(super) enum CommitOutcome {
    Done,
    /// A watched key has changed, and nothing was written.
    Conflict,
}

impl<'a> Transaction<'a> {
    /// Watches and reads the keys. If a pooled connection turns out to be broken, retries once on a new one.
    #[inline]
    pub(super) fn begin(slot: &'a UpdateSlot<'a>, keys: &'a [&[u8]]) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            let pool = &slot.pool.connections;
            if let Some(connection) = pool.idle.take() {
                match Self::read(slot, connection, keys).await {
                    Err(Error::Unreachable { .. }) => {}
                    result => return result,
                }
            }

            let opened = pool.open(Arc::clone(&slot.permit)).await;
            let connection = opened.map_err(|error| failed(error.cause, error.effect))?;
            Self::read(slot, connection, keys).await
        })
    }

    async fn read(slot: &'a UpdateSlot<'a>, connection: Connection, keys: &[&[u8]]) -> Result<Self, Error> {
        let (server, current) = (&connection.server, &connection.server.master);
        let surveyed = (current.survey)
            .wait(Instant::now() + server.config.options.response_timeout, true)
            .await;
        let checked = surveyed
            .and_then(|()| current.check_standoff())
            .and_then(|()| connection.require_master());
        checked.map_err(|error| failed(error.cause, error.effect))?;
        if connection.master.retired.initialized() {
            return Err(failed(Cause::Unreachable(MASTER_CHANGED.to_owned()), Effect::None));
        }

        let values = Vec::with_capacity(keys.len());
        let mut this = Self {
            connection: Some(connection),
            slot,
            values,
        };
        if keys.is_empty() {
            return Ok(this);
        }

        let mut commands = redis::pipe();
        commands.cmd("WATCH").arg(keys);
        for key in keys {
            commands.cmd("GET").arg(*key);
        }

        // Reply 0 is that of `WATCH`, and reply `index` is that of the `GET` of `keys[index - 1]`.
        let replies = send(this.connection(), &commands, Effect::None).await?;
        for (index, reply) in replies.into_iter().enumerate() {
            match reply {
                Value::ServerError(error) if error.code() == "WRONGTYPE" && index > 0 => {
                    return Err(this.wrong_kind(keys[index - 1]).await);
                }
                Value::ServerError(error) => return Err(this.refused(&error, Effect::None)),
                _ if index == 0 => {}
                Value::BulkString(value) => this.values.push(Some(value)),
                Value::Nil => this.values.push(None),
                _ => return Err(not_understood(Effect::None)),
            }
        }
        Ok(this)
    }

    /// Writes the changes, if any, unless a watched key has changed.
    #[inline]
    pub(super) fn commit(mut self, changes: Vec<Cmd>) -> BoxFuture<'a, Result<CommitOutcome, Error>> {
        Box::pin(async move {
            // A single value was current when it was read, so it needs no check. Several values do, because another
            // client may have written between their `GET`s.
            if changes.is_empty() && self.values.len() <= 1 {
                // The reply to `UNWATCH` only decides whether the connection is reused.
                if unwatch(self.connection()).await {
                    self.check_in();
                }
                return Ok(CommitOutcome::Done);
            }

            let effect = if changes.is_empty() {
                Effect::None
            } else {
                Effect::Possible
            };
            let mut commands = redis::pipe();
            commands.cmd("MULTI");
            for change in changes {
                commands.add_command(change);
            }
            let replies = send(self.connection(), commands.cmd("EXEC"), effect).await?;

            let outcome = match replies.last() {
                Some(Value::Nil) => CommitOutcome::Conflict,
                Some(Value::Array(results)) => match first_error(results) {
                    // One command failed, but the others ran.
                    Some(error) => return Err(self.refused(error, effect)),
                    None => CommitOutcome::Done,
                },
                // The server refused a command while it queued them after `MULTI`, and so ran none. `EXEC` then replies
                // only `EXECABORT`, so report the error of that earlier command, which names the cause.
                Some(Value::ServerError(aborted)) => {
                    return Err(self.refused(first_error(&replies).unwrap_or(aborted), Effect::None));
                }
                _ => return Err(not_understood(effect)),
            };

            self.check_in();
            Ok(outcome)
        })
    }

    fn connection(&self) -> &Connection {
        self.connection.as_ref().expect("the connection is checked in last")
    }

    fn check_in(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.slot.pool.connections.idle.put(connection);
        }
    }

    /// Closes the connection, because a new one may not be refused, as after a failover.
    fn refused(&self, error: &ServerError, effect: Effect) -> Error {
        self.connection().close();
        failed(server_refused(&self.connection().server.config, error).cause, effect)
    }

    /// The error for a key on which `GET` has failed with `WRONGTYPE`. It asks the server for the key's type, to name
    /// it.
    async fn wrong_kind(&self, key: &[u8]) -> Error {
        let replies = send(self.connection(), redis::pipe().cmd("TYPE").arg(key), Effect::None).await;
        Error::WrongKind {
            name: String::from_utf8_lossy(key).chars().map(printable).collect(),
            wanted: ObjectKind::Other("string"),
            found: kind_of_found(match replies.as_deref() {
                Ok([Value::SimpleString(kind)]) => kind,
                _ => "key of another kind",
            }),
        }
    }
}

impl Drop for Transaction<'_> {
    /// Saves the connection of an abandoned attempt. Callers that time out in a long queue would otherwise cost the
    /// server a new connection each.
    fn drop(&mut self) {
        let Some(connection) = self.connection.take().filter(|connection| !connection.is_closed()) else {
            return;
        };

        let pool = &self.slot.pool.connections;
        let idle = Arc::clone(&pool.idle);
        let permit = Arc::clone(&self.slot.permit);
        spawn(&pool.keeper, async move {
            if unwatch(&connection).await {
                idle.put(connection);
            }
            drop(permit);
        });
    }
}

/// Sends a pipeline. If no reply arrives, the connection is closed, and the error reports `effect`.
async fn send(connection: &Connection, commands: &Pipeline, effect: Effect) -> Result<Vec<Value>, Error> {
    let until = Instant::now() + connection.server.config.options.response_timeout;
    let replies = connection.request_all(commands, until).await;
    if replies.is_err() {
        connection.close();
    }
    replies.map_err(|error| failed(error.cause, effect))
}

/// Returns whether the connection can be reused.
async fn unwatch(connection: &Connection) -> bool {
    let replies = send(connection, redis::pipe().cmd("UNWATCH"), Effect::None).await;
    matches!(replies.as_deref(), Ok([Value::Okay]))
}

/// Escapes control characters, so that a key cannot forge a log line.
fn printable(character: char) -> String {
    if character.is_control() {
        character.escape_default().collect()
    } else {
        character.into()
    }
}

fn first_error(replies: &[Value]) -> Option<&ServerError> {
    replies.iter().find_map(|reply| match reply {
        Value::ServerError(error) => Some(error),
        _ => None,
    })
}

pub(super) fn failed(cause: Cause, effect: Effect) -> Error {
    StepError { cause, effect }.into_nameless_error("updating")
}

fn not_understood(effect: Effect) -> Error {
    let detail = "the server's reply was not understood".to_owned();
    failed(Cause::Unreachable(detail), effect)
}
