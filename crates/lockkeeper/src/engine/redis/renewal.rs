//! Renewal in batches: one script for up to a hundred holds.

use futures_util::future::join_all;
use redis::Value;
use tokio::time::Instant;

use super::confirming::{check_confirmed, wait_command};
use super::connection::Connection;
use super::reply::{ScriptReply, Status, not_understood, place};
use crate::base::clock::Moment;
use crate::engine::object::calls::{Call, Part, Window};
use crate::engine::object::calls_of;
use crate::engine::{Answer, Cause, Renew, Renewed, Reply, StepError};

/// The most holds in one script, so that it does not keep the server from others for long.
const BATCH: usize = 100;

/// What the entries of one batch have in common.
type Terms = (&'static str, &'static str, u64, u64);

fn terms_of(part: &Part<'_>) -> Terms {
    let (entry, spec) = (part.entry, part.target.spec);
    let script = calls_of(part.target.spec).renewal(part.target.spec);
    (script.name(), spec.mode, entry.lease, entry.longest.max(entry.lease))
}

/// What came of one batch: which of its parts are gone, and when.
struct Told {
    gone: Vec<usize>,
    /// Why the others do not count as renewed all the same.
    unconfirmed: Option<StepError>,
    sent: Moment,
    server_time: u64,
}

/// Renews all entries. The batches are sent concurrently and fail independently.
pub(super) async fn renew(connection: &Connection, entries: &[Renew], until: Instant) -> Result<Answer, StepError> {
    let batches = batches(entries);
    let told = join_all(batches.iter().map(|batch| renew_batch(connection, batch, until))).await;

    let now = connection.server.now();
    let mut results: Vec<Result<Renewed, StepError>> = vec![Ok(Renewed::Held); entries.len()];
    // A hold is confirmed from the sending of its copy: with several batches, from the first.
    let (mut sent, mut server_time) = (now, u64::MAX);
    for (batch, told) in batches.iter().zip(told) {
        match told {
            Ok(told) => {
                sent = sent.min(told.sent);
                server_time = server_time.min(told.server_time);
                if let Some(error) = told.unconfirmed {
                    for part in batch {
                        fail(&mut results[part.place], &error);
                    }
                }
                for part in told.gone {
                    results[batch[part].place] = Ok(Renewed::Gone);
                }
            }
            Err(error) => {
                for part in batch {
                    fail(&mut results[part.place], &error);
                }
            }
        }
    }
    Ok(Answer {
        reply: Reply::Renewed(results),
        sent,
        server_time: if server_time == u64::MAX {
            connection.offset.server_time(now)
        } else {
            server_time
        },
    })
}

/// Notes what became of one part. That another member is gone is certain whatever became of this one.
fn fail(result: &mut Result<Renewed, StepError>, error: &StepError) {
    if *result != Ok(Renewed::Gone) {
        *result = Err(error.clone());
    }
}

/// The parts of the entries, batch by batch. Those whose token record is refreshed come first in each.
fn batches(entries: &[Renew]) -> Vec<Vec<Part<'_>>> {
    let mut parts: Vec<Part<'_>> = Vec::with_capacity(entries.len());
    for (place, entry) in entries.iter().enumerate() {
        let part = |target| Part { place, entry, target };
        parts.extend(entry.target.parts().iter().map(part));
    }
    parts.sort_by_key(|part| (terms_of(part), !part.entry.refresh_token));
    parts
        .chunk_by(|one, next| terms_of(one) == terms_of(next))
        .flat_map(|alike| alike.chunks(BATCH))
        .map(<[Part<'_>]>::to_vec)
        .collect()
}

async fn renew_batch(connection: &Connection, batch: &[Part<'_>], until: Instant) -> Result<Told, StepError> {
    let first = renew_once(connection, batch, until).await;
    match first {
        // The refusal told the server's time: the next copy has a use-by that fits.
        Err(StepError { cause: Cause::Late, .. }) => renew_once(connection, batch, until).await,
        outcome => outcome,
    }
}

async fn renew_once(connection: &Connection, batch: &[Part<'_>], until: Instant) -> Result<Told, StepError> {
    let lease = batch[0].entry.lease;
    if let Some(quarantine) = &connection.quarantine {
        quarantine.check_lease(lease)?;
    }
    let sent = connection.server.now();
    let window = Window::of(connection, sent, until);
    let (script, command) = renew_call(batch, window);
    let tickets: Vec<_> = batch
        .iter()
        .map(|part| part.entry.requests.sending(sent, window.use_by))
        .collect();
    let wait = || wait_command(&connection.server.config, until).into_iter().collect();
    let outcome = match connection.evaluate(script, &command, &wait).await {
        Ok((value, confirmed)) => read(connection, &value, batch.len(), sent).map(|told| Told {
            unconfirmed: check_confirmed(&connection.server.config, confirmed.first())
                .err()
                .map(StepError::possible),
            ..told
        }),
        Err(failure) => Err(failure),
    };
    let settled = outcome.as_ref().map_or_else(|failure| failure.is_final(), |_| true);
    if settled {
        tickets.into_iter().for_each(|ticket| ticket.answered());
    }
    outcome
}

fn read(connection: &Connection, value: &Value, parts: usize, sent: Moment) -> Result<Told, StepError> {
    let told = ScriptReply::parse(value)?;
    connection.offset.learn(told.server_time, sent, connection.server.now());
    told.check()?;
    let gone: Option<Vec<usize>> = told
        .rest
        .iter()
        .map(|value| place(value).filter(|part| *part < parts))
        .collect();
    match (told.status, gone) {
        (Status::Done, Some(gone)) => Ok(Told {
            gone,
            unconfirmed: None,
            sent,
            server_time: told.server_time,
        }),
        _ => Err(not_understood()),
    }
}

/// The call for the first batch.
#[cfg(test)]
pub(super) fn first_renew_call(entries: &[Renew], window: Window) -> Call {
    renew_call(&batches(entries)[0], window)
}

fn renew_call(batch: &[Part<'_>], window: Window) -> Call {
    let target = batch[0].target;
    let calls = calls_of(target.spec);
    (calls.renewal(target.spec), calls.renew(batch, window))
}
