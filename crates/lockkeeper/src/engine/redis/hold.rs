//! Taking, freeing and freeing by force, for every object that is held: one script each. What is sent is the
//! object's own business.

use redis::{Cmd, Value};
use tokio::time::Instant;

use super::calls::Window;
use super::confirming::Lent;
use super::quarantine::Quarantine;
use super::refusal::server_refused;
use super::reply::{Status, Told, not_understood, number, place, refused, time_left, told};
use super::script::Script;
use super::session::{Failure, Session, Then};
use crate::base::clock::Moment;
use crate::engine::{Acquire, Acquired, Answer, Busy, Release, Released, Reply, StepError, Target};

impl Window {
    /// The window of a copy whose answer nobody awaits after `until`.
    pub(super) fn of(session: &Session, sent: Moment, until: Instant) -> Self {
        let left = until.saturating_duration_since(Instant::now());
        let limit = u64::try_from(left.min(session.node().config.response_limit).as_micros()).unwrap_or(0);
        Self {
            use_by: session.offset().server_time(sent).saturating_add(limit),
            limit,
        }
    }
}

/// Acquires the object. Where replicas must confirm that, `lent` is the connection for it.
pub(super) async fn acquire(
    session: &Session,
    lent: Option<&Lent>,
    step: &Acquire,
    until: Instant,
) -> Result<Answer, StepError> {
    let sent = session.node().now();
    let quarantine = session.quarantine();
    if let Some(error) = quarantine.and_then(|one| one.forbids(step.lease, session.offset().server_time(sent))) {
        return Err(error);
    }
    let window = Window::of(session, sent, until);
    let (script, command) = step.target.spec.calls.acquire(step, window)?;
    let ticket = step.requests.sending(sent, window.use_by);
    // The wait for replicas comes last: it holds up what follows it.
    let then = || {
        let record = quarantine.map(|_| Quarantine::read()).into_iter();
        record.chain(lent.map(|lent| lent.wait(until))).collect()
    };
    let settled = run_then(session, script, &command, &then, sent, |told| {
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
            ) && let Some(error) = does_not_count(session, lent, &after, answer.server_time)
            {
                step.requests.undo();
                return Err(error);
            }
            Ok(answer)
        }
        Err(failure) => {
            if failure.settled {
                ticket.refused(failure.error.effect);
            }
            Err(failure.error)
        }
    }
}

/// The tokens of all members, if the reply has one for each.
fn all_tokens(target: &Target, told: &[Value]) -> Option<Box<[u64]>> {
    let tokens: Box<[u64]> = told.iter().map(number).collect::<Option<_>>()?;
    (tokens.len() == target.members.len()).then_some(tokens)
}

/// Why a grant does not count, by the answers to what was sent behind it.
fn does_not_count(session: &Session, lent: Option<&Lent>, after: &[Value], server_time: u64) -> Option<StepError> {
    let mut after = after.iter();
    if let Some(quarantine) = session.quarantine() {
        let record = after.next()?;
        if let Value::ServerError(error) = record {
            // Whether the server still has its data cannot be told.
            let cause = server_refused(&session.node().config, error).cause;
            return Some(StepError::possible(cause));
        }
        if let Some(error) = quarantine.judge(record, server_time) {
            if !quarantine.is_marked(record) {
                session.give_up();
            }
            return Some(error);
        }
    }
    lent?.missing(after.next()?)
}

pub(super) async fn release(session: &Session, step: &Release) -> Result<Answer, StepError> {
    let (script, command) = step.target.spec.calls.release(step)?;
    let sent = session.node().now();
    run(session, script, &command, sent, |told| {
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
    .map_err(|failure| failure.error)
}

pub(super) async fn force_release(session: &Session, target: &Target) -> Result<Answer, StepError> {
    let (script, command) = target.spec.calls.force_release(target)?;
    let sent = session.node().now();
    run(session, script, &command, sent, |told| match told.status {
        Status::Done => Some(Reply::ForceReleased(true)),
        Status::Not => Some(Reply::ForceReleased(false)),
        _ => None,
    })
    .await
    .map_err(|failure| failure.error)
}

/// Runs one script and reads its reply; `read` knows what belongs to the step.
pub(super) async fn run(
    session: &Session,
    script: &Script,
    command: &Cmd,
    sent: Moment,
    read: impl FnOnce(&Told<'_>) -> Option<Reply>,
) -> Result<Answer, Failure> {
    let (answer, _) = run_then(session, script, command, &Vec::new, sent, read).await?;
    Ok(answer)
}

/// The same with commands that follow the script without any gap; their answers come along as they are.
async fn run_then(
    session: &Session,
    script: &Script,
    command: &Cmd,
    then: &Then<'_>,
    sent: Moment,
    read: impl FnOnce(&Told<'_>) -> Option<Reply>,
) -> Result<(Answer, Vec<Value>), Failure> {
    let (value, after) = session.evaluate(script, command, then).await?;
    let told = told(&value).ok_or_else(not_understood)?;
    session.offset().learn(told.server_time, sent, session.node().now());
    if let Some(error) = refused(&told) {
        return Err(Failure { error, settled: true });
    }
    let answer = Answer {
        reply: read(&told).ok_or_else(not_understood)?,
        sent,
        server_time: told.server_time,
    };
    Ok((answer, after))
}
