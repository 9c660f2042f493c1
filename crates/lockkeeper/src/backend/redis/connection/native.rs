//! Releases a plain lock without a script, on servers that have a compare-and-delete command.
//!
//! The signal is pipelined behind the command, so it is also published if the owner did not hold the lock. That only
//! makes waiters outside the queue retry.

use std::sync::atomic::{AtomicBool, Ordering};

use redis::{Cmd, Pipeline, Value};

use super::Connection;
use crate::backend::redis::refusal::server_refused;
use crate::backend::redis::reply::{not_understood, number};
use crate::engine::signal::OUTSIDE_TURN;
use crate::engine::{Answer, Release, Released, Reply, StepError};
use crate::error::Effect;

/// The compare-and-delete command of one connection. After a failover, the new connection may have none.
pub(in crate::backend::redis) struct CompareAndDelete {
    command: &'static str,
    /// The word between the key and the value.
    condition: Option<&'static str>,
    /// Set once the command has failed where the script worked, because the user or a proxy does not allow it.
    is_refused: AtomicBool,
}

impl CompareAndDelete {
    /// Chooses the command by the reply to `HELLO`, which needs no further request or permission.
    pub(super) fn of(server: &str, version: (u32, u32)) -> Option<Self> {
        let (command, condition) = match server {
            "redis" if version >= (8, 4) => ("DELEX", Some("IFEQ")),
            "valkey" if version >= (9, 0) => ("DELIFEQ", None),
            _ => return None,
        };
        Some(Self {
            command,
            condition,
            is_refused: AtomicBool::new(false),
        })
    }

    /// Whether the command can perform this step.
    pub(crate) fn suits(&self, step: &Release) -> bool {
        step.skips_queue() && !step.needs_time && !self.is_refused.load(Ordering::Relaxed)
    }

    /// Releases the lock. After an error reply it runs `script`, which reports wrong kinds and redirects as usual.
    pub(crate) async fn release<F: Future<Output = Result<Answer, StepError>>>(
        &self,
        connection: &Connection,
        step: &Release,
        script: impl FnOnce() -> F,
    ) -> Result<Answer, StepError> {
        let (config, sent) = (&connection.server.config, connection.server.now());
        let replies = connection.send_all(&self.commands(step, config.sharded)).await?;
        let error = match replies.as_slice() {
            [Value::Int(deleted), receivers] => {
                // A missing permission to publish is no error: waiters also poll.
                let released = Released::of((*deleted == 1).then(|| number(receivers).unwrap_or(0)));
                return Ok(Answer {
                    reply: Reply::Released(released),
                    sent,
                    server_time: 0,
                });
            }
            [Value::ServerError(error), _] => server_refused(config, error),
            _ => not_understood(),
        };
        let mut answer = script().await?;
        self.is_refused.store(true, Ordering::Relaxed);
        if error.effect == Effect::Possible && answer.reply == Reply::Released(Released::NotThere) {
            answer.reply = Reply::Released(Released::Unclear);
        }
        Ok(answer)
    }

    fn commands(&self, step: &Release, is_sharded: bool) -> Pipeline {
        let (target, owner) = (&step.target, step.owner.as_str());
        // The channel contains the key, so either command fits.
        let command = || Cmd::with_capacity(4, target.channel.len() + owner.len());
        let publish = if is_sharded { "SPUBLISH" } else { "PUBLISH" };
        let mut commands = Pipeline::with_capacity(2);
        commands
            .add_command(command())
            .arg((self.command, target.key(), self.condition, owner));
        commands
            .add_command(command())
            .arg((publish, &*target.channel, OUTSIDE_TURN));
        commands
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_depends_on_the_server_and_its_version() {
        let command = |server, version| CompareAndDelete::of(server, version).map(|found| found.command);
        assert_eq!(command("redis", (8, 2)), None);
        assert_eq!(command("redis", (8, 4)), Some("DELEX"));
        assert_eq!(command("redis", (10, 0)), Some("DELEX"));
        assert_eq!(command("valkey", (8, 4)), None);
        assert_eq!(command("valkey", (9, 0)), Some("DELIFEQ"));
        assert_eq!(command("other", (9, 0)), None);
    }
}
