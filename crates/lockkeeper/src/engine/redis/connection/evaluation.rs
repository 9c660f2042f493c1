//! Running scripts on a connection.

use redis::{Cmd, Value};

use super::super::reply::not_understood;
use super::{Connection, Failure};
use crate::engine::script::Script;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// How often a script that the server does not know is loaded within one call.
const LOADS: u32 = 3;

/// What is to follow a script.
pub(in crate::engine::redis) type Then<'a> = dyn Fn() -> Vec<Cmd> + Send + Sync + 'a;

impl Connection {
    /// Runs a script by its hash. Where the server does not know it yet, it is loaded unseen; where it is flushed again
    /// and again in between, its text goes along. The commands `then` follow the script without any gap, and their answers come
    /// along, errors included. They are made anew for each try, since they may tell how much time is left. The caller sets the limit.
    pub(in crate::engine::redis) async fn evaluate(
        &self,
        script: &Script,
        command: &Cmd,
        then: &Then<'_>,
    ) -> Result<(Value, Vec<Value>), Failure> {
        let sharded = self.server.config.sharded;
        let translated;
        let command = if sharded {
            translated = script.sharded_call(command);
            &translated
        } else {
            command
        };
        for _ in 0..LOADS {
            let missing = match self.request_then(command, then).await {
                Err(failure) if is_missing(&failure) => failure,
                settled => return settled,
            };
            if self.server.config.preloaded_scripts {
                return Err(not_loaded(script, missing, "scripts are to be preloaded here"));
            }
            tracing::debug!(script = script.name(), "loading a script");
            self.send(&script.load_command(sharded))
                .await
                .map_err(|refused| match refused.error.cause {
                    Cause::Refused(Refusal::Permission, detail) => not_loaded(script, missing, &detail),
                    cause => Failure {
                        error: StepError::none(cause),
                        settled: missing.settled,
                    },
                })?;
        }
        match self.request_then(command, then).await {
            Err(failure) if is_missing(&failure) => {
                let whole = script.whole_call(command, sharded);
                self.request_then(&whole, then).await
            }
            settled => settled,
        }
    }

    async fn request_then(&self, command: &Cmd, then: &Then<'_>) -> Result<(Value, Vec<Value>), Failure> {
        let then = then();
        if then.is_empty() {
            return Ok((self.send(command).await?, Vec::new()));
        }
        let mut all = redis::pipe();
        if self.server.config.asking {
            all.cmd("ASKING");
        }
        all.add_command(command.clone());
        for next in &then {
            all.add_command(next.clone());
        }
        let replies = self.send_all(&all).await?;
        let mut replies = replies.into_iter().skip(all.len() - 1 - then.len());
        match replies.next() {
            Some(Value::ServerError(error)) => Err(Failure {
                error: self.refused(&error),
                settled: true,
            }),
            Some(value) => Ok((value, replies.collect())),
            None => Err(not_understood()),
        }
    }
}

fn is_missing(failure: &Failure) -> bool {
    matches!(failure.error.cause, Cause::Refused(Refusal::ScriptMissing, _))
}

/// The server does not know a script, and this user may not, or is not to, load it.
fn not_loaded(script: &Script, missing: Failure, why: &str) -> Failure {
    let told = format!(
        "the script {} is not on the server, and {why}; an administrator loads all of them with \"lockkeeper scripts load\", \
         again after each restart and failover",
        script.name()
    );
    Failure {
        error: StepError::none(Cause::Refused(Refusal::ScriptMissing, told)),
        ..missing
    }
}
