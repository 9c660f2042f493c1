//! The cheap requests for a mutex that no other client wants.
//!
//! Most locks are uncontended, and the general scripts spend much of their time on waiters that do not exist. So
//! `steps.rs` first tries the requests here, unless `server.contention` remembers that the name was contended within
//! the last second.
//!
//! An acquire runs a small script, and so does a release in the plain layout. In any unusual case that script
//! *declines*: it leaves the lock as it is, and the general script follows.
//!
//! In Redisson's layout, a release needs no script. The owner id is a field of the lock's hash, so `HDEL` checks the
//! owner and releases in one command. In the same round trip, `PUBLISH` sends the usual signal, and `EXISTS` checks
//! whether other processes have begun to wait since the acquire, for example in the server's queue. If so, a script
//! follows that hands the lock off or wakes them.

use redis::Value;

use super::connection::{Connection, PipelinedWait};
use super::refusal::server_refused;
use super::reply::{ScriptReply, not_understood, number};
use crate::backend::recipes::calls::Window;
use crate::backend::recipes::script::status;
use crate::backend::recipes::{calls_of, mutex, plain_mutex};
use crate::base::clock::Moment;
use crate::engine::{Acquire, Acquired, Answer, PLAIN_MUTEX, Release, Released, Reply, StepError};
use crate::error::Effect;

/// Tries an acquire with the small script. Returns `None` if the general script must follow.
pub(super) async fn acquire(
    connection: &Connection,
    step: &Acquire,
    window: Window,
    sent: Moment,
    wait: Option<&PipelinedWait<'_>>,
) -> Result<Option<Answer>, StepError> {
    let contention = &connection.server.contention;
    let name = &step.target.name;

    // An earlier request of this owner id that went unanswered may have acquired the lock. The small script declines
    // whenever the lock is held, even by this owner id.
    let is_worth_trying = step.is_uncontended() && !step.requests.has_abandoned();
    // The small script requires a lease of at least 1 ms.
    if !is_worth_trying || step.lease_ms == 0 || contention.affects_acquire(name, sent) {
        return Ok(None);
    }

    let Some(call) = calls_of(step.target.spec).acquire_uncontended(step, window) else {
        return Ok(None);
    };
    let reply = connection.evaluate(&call, wait).await?;

    let now = connection.server.now();
    match reply {
        Value::Int(status::NAME_DECLINED) => contention.note(name, now),
        Value::Int(status::DECLINED) => contention.note_for_all_acquires(now),
        _ => {
            // The server's time is also the hold's only fencing token.
            let server_time = number(&reply).ok_or_else(not_understood)?;
            connection.offset.learn(server_time, sent, now);
            let granted = Reply::Acquired(Acquired::granted(server_time, 1));
            return Ok(Some(Answer::new(granted, sent).ran_at(server_time)));
        }
    }
    Ok(None)
}

/// Releases a hold that seems to have no waiters. Returns `None` if the general script must follow.
///
/// The cheap requests do not read the server's clock. That time is needed if an earlier request of the owner id is
/// unanswered. The client must then know whether the release ran after that request's use-by (see "Revocation" in
/// `ARCHITECTURE.md`). For such a release, `step.may_skip_general_script()` is false, and the general script runs.
pub(super) async fn release(connection: &Connection, step: &Release) -> Result<Option<Answer>, StepError> {
    let server = &connection.server;
    let sent = server.now();

    // `config.asking` is set while a cluster moves the lock's slot to this server. The server then accepts a command
    // only directly after `ASKING`, so the pipeline of three commands would not work.
    if !step.may_skip_general_script()
        || server.config.asking
        || server.contention.is_contended(&step.target.name, sent)
    {
        return Ok(None);
    }

    let receivers = if step.target.spec == &PLAIN_MUTEX {
        let call = plain_mutex::release_uncontended_call(step);
        // `status::DECLINED` is negative, and so becomes `None`.
        number(&connection.evaluate(&call, None).await?)
    } else {
        release_natively(connection, step).await?
    };
    Ok(receivers.map(|receivers| Answer::new(Reply::released(Released::Freed { receivers }), sent)))
}

/// Releases a mutex in Redisson's layout without a script.
///
/// Returns how many subscribers got the signal, or `None` if nothing was released and the general script must follow.
async fn release_natively(connection: &Connection, step: &Release) -> Result<Option<u64>, StepError> {
    let commands = mutex::native_release(step, connection.server.config.pub_sub);
    let replies = connection.send_all(&commands).await?;

    // The replies are those of `HDEL`, `PUBLISH` and `EXISTS`.
    let (receivers, keys_of_waiters) = match &replies[..] {
        [Value::Int(1..), receivers, keys_of_waiters] => (number(receivers).unwrap_or(0), keys_of_waiters),
        [Value::ServerError(error), ..] if error.code() != "WRONGTYPE" => {
            // The error may come from a proxy that has lost the reply to a successful `HDEL`. The general script would
            // then wrongly report that the hold was gone. So that script follows only if the error proves that `HDEL`
            // has not run.
            let error = server_refused(&connection.server.config, error);
            return if error.effect == Effect::None {
                Ok(None)
            } else {
                Err(error)
            };
        }
        // The owner id has no hold, or the key has another type. The general script finds out which.
        _ => return Ok(None),
    };
    if *keys_of_waiters == Value::Int(0) {
        return Ok(Some(receivers));
    }

    let server = &connection.server;
    server.contention.note(&step.target.name, server.now());
    Ok(Some(
        Box::pin(serve_waiters(connection, step)).await.unwrap_or(receivers),
    ))
}

/// Hands a released lock off or wakes its waiters, and returns the number of receivers.
///
/// An error is ignored, because the caller's release has already succeeded. The waiters then rely on their timers.
async fn serve_waiters(connection: &Connection, step: &Release) -> Option<u64> {
    let reply = connection.evaluate(&mutex::serve_waiters_call(step), None).await.ok()?;
    let reply = ScriptReply::parse(&reply).ok()?;
    number(reply.rest.first()?).filter(|_| reply.status == status::DONE)
}
