//! Sends writes and their `WAIT` in one round trip.
//!
//! `WAIT` blocks its connection, so one for each write would let a connection confirm only one at a time. Instead, the
//! writes that arrive while a *batch* is in flight form the next. Each batch is one pipeline, which is the only way to
//! be sure that the driver sends the `WAIT` last. A task sends them, because any caller may stop polling its future.

use std::sync::{Arc, Mutex};

use redis::{Cmd, Value};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Connection;
use super::replicas::{confirmations, until_after, wait_command};
use crate::backend::redis::confirmation::{MasterConnection, Wait, WaitReply};
use crate::backend::redis::reply::not_understood;
use crate::base::lock;
use crate::base::task::spawn;
use crate::engine::{Cause, StepError};

/// The reply to a command, and that to the `WAIT` behind it, unless the server has refused the `WAIT`.
type BatchedReply = Result<(Value, Option<WaitReply>), StepError>;

/// The batches of one connection.
#[derive(Default)]
pub(super) struct Batches(Mutex<BatchQueue>);

#[derive(Default)]
struct BatchQueue {
    next: Option<Batch>,
    has_task: bool,
    /// When the batch in flight was sent.
    in_flight: Option<Instant>,
    delayed: u64,
}

struct Batch {
    commands: Vec<(Cmd, oneshot::Sender<BatchedReply>)>,
    wait: Wait,
}

/// Sends the script calls of one step in batches, and keeps the reply to the `WAIT` behind the latest.
///
/// A step may need several calls, as when a script is missing or declines. Only the last one can have written.
pub(in crate::backend::redis) struct PipelinedWait<'a> {
    connection: &'a Arc<Connection>,
    reply: Mutex<Option<WaitReply>>,
}

impl<'a> PipelinedWait<'a> {
    pub(in crate::backend::redis) const fn new(connection: &'a Arc<Connection>) -> Self {
        Self {
            connection,
            reply: Mutex::new(None),
        }
    }

    pub(in crate::backend::redis) fn reply(&self) -> Option<WaitReply> {
        *lock(&self.reply)
    }

    /// Begins the step's next call. Returns its `WAIT`, or `None` if the call is to be sent alone.
    pub(super) fn begin_call(&self) -> Option<Wait> {
        // If a script has already run, it has declined, so the name is probably busy.
        let has_declined = lock(&self.reply).take().is_some();
        let wait = self.connection.confirmer().rule().wait_to_pipeline();
        wait.filter(|_| !has_declined)
    }

    pub(super) async fn send(&self, command: &Cmd, wait: Wait) -> Result<Value, StepError> {
        let connection = self.connection;
        let (sender, receiver) = oneshot::channel();
        let had_task = {
            let mut queue = lock(&connection.batches.0);
            let batch = queue.next.get_or_insert_with(|| Batch {
                commands: Vec::new(),
                wait,
            });
            batch.commands.push((command.clone(), sender));
            std::mem::replace(&mut queue.has_task, true)
        };

        connection.server.count_request();
        if !had_task {
            spawn(&connection.rounds.runtime, send_batches(Arc::clone(connection)));
        }

        let runtime_ended = || StepError::possible(Cause::Unreachable("the connection has closed".to_owned()));
        let (value, reply) = receiver.await.map_err(|_| runtime_ended())??;
        *lock(&self.reply) = reply.filter(|_| !matches!(value, Value::ServerError(_)));
        Ok(value)
    }
}

impl Connection {
    /// When the batch in flight was sent. `None` if a write would be sent at once.
    pub(in crate::backend::redis) fn batch_in_flight(&self) -> Option<Instant> {
        lock(&self.batches.0).in_flight
    }

    /// Whether `count` batches have had to wait for one that was then confirmed. If so, the count starts anew.
    pub(in crate::backend::redis) fn take_delays(&self, count: u64) -> bool {
        let mut queue = lock(&self.batches.0);
        let has_enough = queue.delayed >= count;
        if has_enough {
            queue.delayed = 0;
        }
        has_enough
    }

    /// Returns the replies to `commands`, and that to the `WAIT` behind them.
    async fn send_with_wait(
        &self,
        mut commands: redis::Pipeline,
        wait: Wait,
    ) -> Result<(Vec<Value>, Option<WaitReply>), StepError> {
        commands.add_command(wait_command(wait));
        let sent = self.server.now();
        let request = self.request_beside(&commands, until_after(wait.timeout));
        let mut replies = self.rounds.expecting_silence(wait.timeout, request).await?;
        let received = self.server.now();

        // After an error, the steps go on to a round, which sends its own `WAIT` and handles the error.
        let confirmed = confirmations(&replies.pop().ok_or_else(not_understood)?).ok();
        let reply = confirmed.map(|confirmed| WaitReply {
            wait,
            confirmed,
            sent,
            received,
        });
        Ok((replies, reply))
    }
}

async fn send_batches(connection: Arc<Connection>) {
    while let Some(batch) = begin_batch(&connection.batches) {
        let mut pipeline = redis::Pipeline::with_capacity(batch.commands.len() + 1);
        let mut callers = Vec::with_capacity(batch.commands.len());
        for (command, caller) in batch.commands {
            if !caller.is_closed() {
                pipeline.add_command(command);
                callers.push(caller);
            }
        }

        if callers.is_empty() {
            continue;
        }

        // Without callers, this task must not keep a silent connection open.
        let result = tokio::select! {
            biased;
            result = connection.send_with_wait(pipeline, batch.wait) => result,
            () = all_have_left(&mut callers) => Ok((Vec::new(), None)),
        };
        let is_confirmed = matches!(result, Ok((_, Some(reply))) if reply.confirmed >= batch.wait.replicas);
        end_batch(&connection, is_confirmed);

        match result {
            Ok((values, reply)) => {
                for (caller, value) in callers.into_iter().zip(values) {
                    drop(caller.send(Ok((value, reply))));
                }
            }
            Err(error) => {
                for caller in callers {
                    drop(caller.send(Err(error.clone())));
                }
            }
        }
    }
}

async fn all_have_left(callers: &mut [oneshot::Sender<BatchedReply>]) {
    for caller in callers {
        caller.closed().await;
    }
}

fn begin_batch(batches: &Batches) -> Option<Batch> {
    let mut queue = lock(&batches.0);
    queue.has_task = queue.next.is_some();
    queue.in_flight = queue.has_task.then(Instant::now);
    queue.next.take()
}

fn end_batch(connection: &Connection, is_confirmed: bool) {
    // Only a round can excuse a replica. Further batches would just pile up their `WAIT`s, and hide a dead connection.
    if !is_confirmed {
        connection.confirmer().rule().note_late_batch();
    }

    let mut queue = lock(&connection.batches.0);
    queue.in_flight = None;
    queue.delayed += u64::from(is_confirmed && queue.next.is_some());
}
