//! Taking, freeing and freeing by force, for every object that is held: one script each. What is sent is the
//! object's own business.

use redis::{Cmd, Value};
use tokio::time::Instant;

use super::confirming::{check_confirmed, wait_command};
use super::connection::quarantine::Quarantine;
use super::connection::{Connection, FollowUps};
use super::reply::{ScriptReply, Status, not_understood, number, place, time_left};
use crate::base::clock::Moment;
use crate::engine::object::calls::Window;
use crate::engine::object::calls_of;
use crate::engine::script::Script;
use crate::engine::{Acquire, Acquired, Answer, Busy, Cause, Release, Released, Reply, StepError, Target};

impl Window {
    /// The window of a copy whose answer nobody awaits after `until`.
    pub(super) fn of(connection: &Connection, sent: Moment, until: Instant) -> Self {
        let left = until.saturating_duration_since(Instant::now());
        let limit = u64::try_from(left.min(connection.server.config.response_limit).as_micros()).unwrap_or(0);
        Self {
            use_by: connection.offset.server_time(sent).saturating_add(limit),
            limit,
        }
    }
}

/// Acquires the object.
pub(super) async fn acquire(connection: &Connection, step: &Acquire, until: Instant) -> Result<Answer, StepError> {
    let sent = connection.server.now();
    let quarantine = connection.quarantine.as_ref();
    if let Some(quarantine) = quarantine {
        quarantine.check_acquire(step.lease, connection.offset.server_time(sent))?;
    }
    let window = Window::of(connection, sent, until);
    let (script, command) = calls_of(step.target.spec).acquire(step, window)?;
    let ticket = step.requests.sending(sent, window.use_by);
    // The wait for replicas comes last: it holds up what follows it.
    let then = || {
        let record = quarantine.map(|_| Quarantine::read()).into_iter();
        record.chain(wait_command(&connection.server.config, until)).collect()
    };
    let settled = run_then(connection, script, &command, &then, sent, |told| {
        Some(Reply::Acquired(match (told.status, told.rest) {
            (Status::Done, tokens) if step.target.spec.member.is_some() => Acquired::GrantedAll {
                tokens: all_tokens(&step.target, tokens)?,
            },
            (Status::Done, [first, size]) => Acquired::Granted {
                first_token: number(first)?,
                block: u32::try_from(number(size)?).ok()?,
            },
            // Where a hold does not exclude others there are no tokens.
            (Status::Done, []) => Acquired::Granted {
                first_token: 0,
                block: 1,
            },
            (Status::Not, [left]) => Acquired::Busy(Busy::until(time_left(left))),
            (Status::Not, [left, again]) => Acquired::Busy(Busy {
                time_left: time_left(left),
                retry_after: time_left(again),
                member: 0,
            }),
            (Status::Not, [left, again, member]) => Acquired::Busy(Busy {
                time_left: time_left(left),
                retry_after: time_left(again),
                member: place(member)?,
            }),
            _ => return None,
        }))
    })
    .await;
    match settled {
        Ok((answer, after)) => {
            ticket.answered();
            // A refusal needs nobody's confirmation.
            if matches!(
                answer.reply,
                Reply::Acquired(Acquired::Granted { .. } | Acquired::GrantedAll { .. })
            ) && let Err(cause) = check_grant(connection, &after, answer.server_time)
            {
                step.requests.undo();
                return Err(StepError::possible(cause));
            }
            Ok(answer)
        }
        Err(failure) => {
            if failure.is_final() {
                ticket.refused(failure.effect);
            }
            Err(failure)
        }
    }
}

/// The tokens of all members, if the reply has one for each.
fn all_tokens(target: &Target, told: &[Value]) -> Option<Box<[u64]>> {
    let tokens: Box<[u64]> = told.iter().map(number).collect::<Option<_>>()?;
    (tokens.len() == target.members.len()).then_some(tokens)
}

/// Checks a grant against the replies to its follow-ups: the quarantine record and `WAIT`.
fn check_grant(connection: &Connection, after: &[Value], server_time: u64) -> Result<(), Cause> {
    let mut after = after.iter();
    if let Some(quarantine) = &connection.quarantine {
        quarantine.check_grant(connection, after.next().unwrap_or(&Value::Nil), server_time)?;
    }
    check_confirmed(&connection.server.config, after.next())
}

pub(super) async fn release(connection: &Connection, step: &Release) -> Result<Answer, StepError> {
    let (script, command) = calls_of(step.target.spec).release(step)?;
    let sent = connection.server.now();
    run(connection, script, &command, sent, |told| {
        Some(Reply::Released(match (told.status, told.rest) {
            (Status::Done, [receivers]) => Released::Freed {
                receivers: number(receivers)?,
            },
            (Status::Done, [_, left]) => Released::Cooldown {
                time_left: time_left(left),
            },
            (Status::Not, []) => Released::NotThere,
            _ => return None,
        }))
    })
    .await
}

pub(super) async fn force_release(connection: &Connection, target: &Target) -> Result<Answer, StepError> {
    let (script, command) = calls_of(target.spec).force_release(target)?;
    let sent = connection.server.now();
    run(connection, script, &command, sent, |told| match told.status {
        Status::Done => Some(Reply::ForceReleased(true)),
        Status::Not => Some(Reply::ForceReleased(false)),
        _ => None,
    })
    .await
}

/// Runs one script and reads its reply; `read` knows what belongs to the step.
pub(super) async fn run(
    connection: &Connection,
    script: &Script,
    command: &Cmd,
    sent: Moment,
    read: impl FnOnce(&ScriptReply<'_>) -> Option<Reply>,
) -> Result<Answer, StepError> {
    let (answer, _) = run_then(connection, script, command, &Vec::new, sent, read).await?;
    Ok(answer)
}

/// The same with commands that follow the script without any gap; their answers come along as they are.
async fn run_then(
    connection: &Connection,
    script: &Script,
    command: &Cmd,
    then: &FollowUps<'_>,
    sent: Moment,
    read: impl FnOnce(&ScriptReply<'_>) -> Option<Reply>,
) -> Result<(Answer, Vec<Value>), StepError> {
    let (value, after) = connection.evaluate(script, command, then).await?;
    let told = ScriptReply::parse(&value)?;
    connection.offset.learn(told.server_time, sent, connection.server.now());
    told.check()?;
    let answer = Answer {
        reply: read(&told).ok_or_else(not_understood)?,
        sent,
        server_time: told.server_time,
    };
    Ok((answer, after))
}
