//! Sends an acquire, a release or an operation once, on one connection, and parses its reply.
//!
//! The object's recipe builds the script call. This module adds what is the same for all objects:
//!
//! - It computes the request's use-by, and notes the request as in flight before it is sent, so that it can be revoked.
//! - It holds an acquire back while the [master](super::master) has just changed.
//! - It first tries the cheap requests for an uncontended mutex.
//!
//! `hedging.rs` calls these functions, and enforces the timeout. Renewals are in `renewal.rs`.

use futures_util::future::BoxFuture;
use redis::Value;
use tokio::time::Instant;

use super::connection::{Connection, PipelinedWait};
use super::master::MASTER_CHANGED;
use super::reply::{ScriptReply, not_understood, number, time_left};
use super::uncontended;
use crate::backend::recipes::calls::{Window, return_ticket_call};
use crate::backend::recipes::calls_of;
use crate::backend::recipes::script::{ScriptCall, status};
use crate::base::clock::Moment;
use crate::engine::{
    Acquire, Acquired, Answer, Busy, Cause, InFlightRequests, Operation, Rank, Release, Released, Reply, ReturnTicket,
    StepError, Target, UseBy,
};

impl Window {
    /// Computes the *window* of a request that is sent at `sent`: its use-by and its timeout, both in microseconds.
    ///
    /// The use-by is the estimated server time at `until`, when the caller stops waiting for the reply.
    pub(super) fn of(connection: &Connection, sent: Moment, until: Instant) -> Self {
        let left = until.saturating_duration_since(Instant::now());
        let timeout = u64::try_from(left.as_micros()).unwrap_or(0);
        Self {
            use_by: connection.offset.server_time(sent).saturating_add(timeout),
            timeout,
        }
    }
}

/// Returns the current time. Fails if it is [too late](InFlightRequests::send_by) to send another request of this step.
///
/// A retry is safe only while the server remembers the step's earlier request, for example by its idempotency key. If
/// the client's machine is suspended between the two, that key may expire, and the retry would run the step twice.
fn sending_time(connection: &Connection, requests: &InFlightRequests) -> Result<Moment, StepError> {
    let now = connection.server.now();
    if now > requests.send_by.get() {
        return Err(StepError::none(Cause::Late));
    }
    Ok(now)
}

pub(super) async fn acquire(
    connection: &Connection,
    step: &Acquire,
    until: Instant,
    wait: Option<&PipelinedWait<'_>>,
) -> Result<Answer, StepError> {
    // A holder that changes its own hold is exempt, because it finds out whether the server still has that. A detached
    // hold is not: the new master may have missed its resume, whose holder must learn of that first.
    if connection.server.master.is_restricted() && !step.is_by_live_holder() {
        Box::pin(check_pause(connection, step)).await?;
    }

    let sent = sending_time(connection, &step.requests)?;
    let window = Window::of(connection, sent, until);
    let request = step.requests.acquiring(sent, UseBy::At(window.use_by))?;

    let result = match uncontended::acquire(connection, step, window, sent, wait)
        .await
        .transpose()
    {
        Some(result) => result,
        None => acquire_in_general(connection, step, window, sent, wait).await,
    };
    match &result {
        Ok(_) => request.answered(),
        Err(error) if error.is_final() => request.ended_with_error(error.effect),
        Err(_) => {}
    }
    result
}

/// Fails during a pause.
///
/// If that has not begun, this sends the acquire with a use-by that has passed, so that it has no effect. That begins
/// the pause if the server runs scripts. Otherwise it gets a real acquire's error, such as `LOADING` or a redirect.
async fn check_pause(connection: &Connection, step: &Acquire) -> Result<(), StepError> {
    let server = &connection.server;
    if server.master.check_pause(&server.description())? {
        return Ok(());
    }

    let expired = Window { use_by: 0, timeout: 0 };
    let call = calls_of(step.target.spec).acquire(step, expired)?;
    let reply = connection.evaluate(&call, None).await;
    reply.map_err(|error| StepError::none(error.cause))?;

    let may_acquire = server.master.check_pause(&server.description())?;
    may_acquire.ok_or_else(|| StepError::not_sent(MASTER_CHANGED))
}

/// Runs the object's general acquire script.
async fn acquire_in_general(
    connection: &Connection,
    step: &Acquire,
    window: Window,
    sent: Moment,
    wait: Option<&PipelinedWait<'_>>,
) -> Result<Answer, StepError> {
    let call = calls_of(step.target.spec).acquire(step, window)?;
    let parse = |reply: &ScriptReply<'_>| parse_acquired(reply).map(Reply::Acquired);
    let answer = run(connection, &call, sent, wait, &parse).await?;
    if let Reply::Acquired(Acquired::Busy(_)) = answer.reply {
        connection.server.contention.note(&step.target.name, sent);
    }
    Ok(answer)
}

fn parse_acquired(reply: &ScriptReply<'_>) -> Option<Acquired> {
    Some(match (reply.status, reply.rest) {
        (status::DONE, [first, size]) => Acquired::granted(number(first)?, number(size)?.try_into().ok()?),
        // Granted without a token: a read hold, or permits.
        (status::DONE, []) => Acquired::WITHOUT_TOKEN,
        // A semaphore whose number of permits is not set.
        (status::BUSY, []) => Acquired::Busy(Busy::UNSET),
        (status::BUSY, [left, optional @ ..]) if optional.len() <= 2 => Acquired::Busy(Busy {
            retry_after_ms: optional.first().and_then(time_left),
            rank: optional.get(1).and_then(parse_rank),
            ..Busy::until(time_left(left))
        }),
        _ => return None,
    })
}

fn parse_rank(rank: &Value) -> Option<Rank> {
    let [ticket_number, signals] = rank.as_sequence()?.first_chunk()?;
    Some(Rank {
        number: number(ticket_number)?,
        signals: number(signals)?,
    })
}

pub(super) async fn release(
    connection: &Connection,
    step: &Release,
    wait: Option<&PipelinedWait<'_>>,
) -> Result<Answer, StepError> {
    if let Some(answer) = uncontended::release(connection, step).await? {
        return Ok(answer);
    }

    let call = calls_of(step.target.spec).release(step)?;
    let parse = |reply: &ScriptReply<'_>| {
        Some(Reply::released(match (reply.status, reply.rest) {
            (status::DONE, [receivers]) => Released::Freed {
                receivers: number(receivers)?,
            },
            (status::NOT_THERE, []) => Released::NotThere,
            _ => return None,
        }))
    };
    run(connection, &call, connection.server.now(), wait, &parse).await
}

pub(super) async fn force_release(connection: &Connection, target: &Target) -> Result<Answer, StepError> {
    let call = calls_of(target.spec).force_release(target)?;
    let parse = |reply: &ScriptReply<'_>| Some(Reply::ForceReleased(reply.status == status::DONE));
    run(connection, &call, connection.server.now(), None, &parse).await
}

pub(super) async fn return_ticket(connection: &Connection, step: &ReturnTicket) -> Result<Answer, StepError> {
    let call = return_ticket_call(step);
    let parse = |_: &ScriptReply<'_>| Some(Reply::TicketReturned);
    run(connection, &call, connection.server.now(), None, &parse).await
}

pub(super) async fn operate(
    connection: &Connection,
    step: &Operation,
    until: Instant,
    wait: Option<&PipelinedWait<'_>>,
) -> Result<Answer, StepError> {
    let sent = sending_time(connection, &step.requests)?;
    let window = Window::of(connection, sent, until);
    let calls = calls_of(step.target.spec);
    let call = calls.operate(step, window)?;
    let request = step.requests.sending_until(sent, window.use_by);

    let parse = |reply: &ScriptReply<'_>| {
        let outcome = calls.outcome(step.action, reply.rest)?;
        (reply.status == status::DONE).then_some(Reply::Operated(outcome))
    };
    let result = run(connection, &call, sent, wait, &parse).await;
    if result.as_ref().err().is_none_or(StepError::is_final) {
        request.answered();
    }
    result
}

/// Parses a script's reply whose status is not an error. Returns `None` if it is malformed.
type ReplyParser<'a> = dyn Fn(&ScriptReply<'_>) -> Option<Reply> + Sync + 'a;

/// Runs one script and parses its reply. The server time in the reply updates the estimate of the server's clock.
pub(super) fn run<'a>(
    connection: &'a Connection,
    call: &'a ScriptCall,
    sent: Moment,
    wait: Option<&'a PipelinedWait<'_>>,
    parse: &'a ReplyParser<'_>,
) -> BoxFuture<'a, Result<Answer, StepError>> {
    Box::pin(async move {
        let value = connection.evaluate(call, wait).await?;
        let reply = ScriptReply::parse(&value)?;
        let server_time = reply.server_time;
        connection.offset.learn(server_time, sent, connection.server.now());

        reply.check()?;
        Ok(Answer::new(parse(&reply).ok_or_else(not_understood)?, sent).ran_at(server_time))
    })
}
