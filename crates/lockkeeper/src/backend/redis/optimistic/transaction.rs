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
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::backend::recipes::stored::kind_of_found;
use crate::backend::redis::connection::Connection;
use crate::backend::redis::pool::Pool;
use crate::backend::redis::refusal::server_refused;
use crate::base::kind::ObjectKind;
use crate::engine::{Cause, StepError};
use crate::error::{Effect, Error};

/// A connection that watches keys, and the values that it has read from them.
///
/// Only [`commit`](Self::commit) returns the connection to the pool, once `EXEC` or `UNWATCH` has ended the `WATCH`.
/// Dropping the transaction closes the connection instead, so that no later attempt inherits its watched keys.
pub(super) struct Transaction {
    connection: Connection,
    /// The value of each key, in the order of the keys. `None` for a missing key.
    pub(super) values: Vec<Option<Vec<u8>>>,
}

#[derive(PartialEq, Eq)]
pub(super) enum CommitOutcome {
    Done,
    /// A watched key has changed, and nothing was written.
    Conflict,
}

impl Transaction {
    /// Watches and reads the keys. If a pooled connection turns out to be broken, retries once on a new one.
    #[inline]
    pub(super) fn begin<'a>(
        pool: &'a Pool,
        permit: &'a Arc<OwnedSemaphorePermit>,
        keys: &'a [&[u8]],
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            if let Some(connection) = pool.idle.take() {
                match Self::read(connection, keys).await {
                    Err(Error::Unreachable { .. }) => {}
                    result => return result,
                }
            }

            let opened = pool.open(Arc::clone(permit)).await;
            let connection = opened.map_err(|error| failed(error.cause, error.effect))?;
            Self::read(connection, keys).await
        })
    }

    async fn read(connection: Connection, keys: &[&[u8]]) -> Result<Self, Error> {
        connection
            .require_master()
            .map_err(|error| failed(error.cause, error.effect))?;

        let values = Vec::with_capacity(keys.len());
        let mut this = Self { connection, values };
        if keys.is_empty() {
            return Ok(this);
        }

        let mut commands = redis::pipe();
        commands.cmd("WATCH").arg(keys);
        for key in keys {
            commands.cmd("GET").arg(*key);
        }

        // Reply 0 is that of `WATCH`, and reply `index` is that of the `GET` of `keys[index - 1]`.
        for (index, reply) in this.send(&commands, Effect::None).await?.into_iter().enumerate() {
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

    /// Writes the changes. If there are none, it does not check the watched keys.
    #[inline]
    pub(super) fn commit(self, pool: &Pool, changes: Vec<Cmd>) -> BoxFuture<'_, Result<CommitOutcome, Error>> {
        Box::pin(async move {
            if changes.is_empty() {
                // There is nothing to write, and the values were current when they were read. So the update has
                // succeeded, and the reply to `UNWATCH` only decides whether the connection is reused.
                if self.send(redis::pipe().cmd("UNWATCH"), Effect::None).await.is_ok() {
                    pool.idle.put(self.connection);
                }
                return Ok(CommitOutcome::Done);
            }

            let mut commands = redis::pipe();
            commands.cmd("MULTI");
            for change in changes {
                commands.add_command(change);
            }
            let replies = self.send(commands.cmd("EXEC"), Effect::Possible).await?;

            let outcome = match replies.last() {
                Some(Value::Nil) => CommitOutcome::Conflict,
                Some(Value::Array(results)) => match first_error(results) {
                    // One command failed, but the others ran.
                    Some(error) => return Err(self.refused(error, Effect::Possible)),
                    None => CommitOutcome::Done,
                },
                // The server refused a command while it queued them after `MULTI`, and so ran none. `EXEC` then replies
                // only `EXECABORT`, so report the error of that earlier command, which names the cause.
                Some(Value::ServerError(aborted)) => {
                    return Err(self.refused(first_error(&replies).unwrap_or(aborted), Effect::None));
                }
                _ => return Err(not_understood(Effect::Possible)),
            };

            pool.idle.put(self.connection);
            Ok(outcome)
        })
    }

    /// Sends a pipeline. `effect` is what the error reports if no reply arrives.
    async fn send(&self, commands: &Pipeline, effect: Effect) -> Result<Vec<Value>, Error> {
        let until = Instant::now() + self.connection.server.config.options.response_timeout;
        let replies = self.connection.request_all(commands, until).await;
        replies.map_err(|error| failed(error.cause, effect))
    }

    fn refused(&self, error: &ServerError, effect: Effect) -> Error {
        failed(server_refused(&self.connection.server.config, error).cause, effect)
    }

    /// The error for a key on which `GET` has failed with `WRONGTYPE`. It asks the server for the key's type, to name
    /// it.
    async fn wrong_kind(&self, key: &[u8]) -> Error {
        let replies = self.send(redis::pipe().cmd("TYPE").arg(key), Effect::None).await;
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
