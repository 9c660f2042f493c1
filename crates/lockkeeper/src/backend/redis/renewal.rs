//! Renews holds in batches: one script for up to a hundred of them.

use futures_util::future::join_all;
use tokio::time::Instant;

use super::connection::Connection;
use super::connection::sharding::Sharding;
use super::reply::{ScriptReply, Status, place};
use super::steps::{check_confirmed, run_with, wait_command};
use crate::backend::recipes::calls::{RenewalPart, Window};
use crate::backend::recipes::calls_of;
use crate::base::clock::Moment;
use crate::engine::{Answer, Cause, Renew, Renewed, Reply, StepError};

/// Limits how long one script blocks the server.
const MAX_BATCH_LEN: usize = 100;

/// Fewer holds cost less alone than the probe that would let them share a script.
const MIN_HOLDS_FOR_PROBE: usize = 16;

/// One result per entry of a step, or per part of a batch.
type RenewalResults = Vec<Result<Renewed, StepError>>;

/// Renews all entries. The batches are sent concurrently and fail independently.
pub(super) async fn renew(connection: &Connection, entries: &[Renew], until: Instant) -> Result<Answer, StepError> {
    let holds: usize = entries.iter().map(|entry| entry.target.parts().len()).sum();
    let sharding = if holds < MIN_HOLDS_FOR_PROBE {
        connection.known_sharding().unwrap_or(Sharding::Unknown)
    } else {
        connection.sharding().await
    };
    let batches = batches(entries, sharding);
    let answers = join_all(batches.iter().map(|batch| renew_batch(connection, batch, until))).await;
    let now = connection.server.now();
    let indices = batches
        .iter()
        .map(|batch| batch.iter().map(|part| part.index).collect());
    let estimate = connection.offset.server_time(now);
    Ok(merge(entries.len(), indices.zip(answers), now, estimate))
}

/// Merges the answers of batches into one result for each of `entries`. A batch lists the entry of each of its parts.
///
/// Deadlines count from the sending of the request, so the earliest one is safe for all. The result is dated `sent` at
/// the latest, and has `default_stamp` if no batch was answered.
pub(super) fn merge(
    entries: usize,
    batches: impl Iterator<Item = (Vec<usize>, Result<Answer<RenewalResults>, StepError>)>,
    mut sent: Moment,
    default_stamp: u64,
) -> Answer {
    let (mut results, mut stamps) = (vec![Ok(Renewed::Held); entries], Vec::new());
    for (batch, answer) in batches {
        if let Ok(answer) = &answer {
            sent = sent.min(answer.sent);
            stamps.push(answer.stamp);
        }
        let of_parts = answer.map_or_else(|error| vec![Err(error); batch.len()], |answer| answer.reply);
        for (entry, result) in batch.into_iter().zip(of_parts) {
            // One lost part makes the whole hold lost. Otherwise one error makes the whole renewal fail.
            if result != Ok(Renewed::Held) && results[entry] != Ok(Renewed::Gone) {
                results[entry] = result;
            }
        }
    }
    let stamp = stamps.into_iter().min().unwrap_or(default_stamp);
    Answer::new(Reply::Renewed(results), sent, stamp)
}

/// Parts with the same script, mode, lease and longest lease can share a batch, if they are on the same server.
fn batch_key<'a>(part: &RenewalPart<'a>, sharding: Sharding) -> impl Ord + use<'a> {
    let (entry, spec) = (part.entry, part.target.spec);
    let script = calls_of(spec).renewal(spec);
    let leases = (entry.lease, entry.longest.max(entry.lease));
    (sharding.group_of(part.target), script.name(), spec.mode(), leases)
}

/// Splits the entries into batches.
pub(super) fn batches(entries: &[Renew], sharding: Sharding) -> Vec<Vec<RenewalPart<'_>>> {
    let mut parts: Vec<RenewalPart<'_>> = Vec::with_capacity(entries.len());
    for (index, entry) in entries.iter().enumerate() {
        let part = |target| RenewalPart { index, entry, target };
        parts.extend(entry.target.parts().iter().map(part));
    }
    parts.sort_by_cached_key(|part| batch_key(part, sharding));
    parts
        .chunk_by(|one, next| batch_key(one, sharding) == batch_key(next, sharding))
        .flat_map(|alike| alike.chunks(MAX_BATCH_LEN))
        .map(<[RenewalPart<'_>]>::to_vec)
        .collect()
}

async fn renew_batch(
    connection: &Connection,
    batch: &[RenewalPart<'_>],
    until: Instant,
) -> Result<Answer<RenewalResults>, StepError> {
    match renew_once(connection, batch, until).await {
        // The refusal carried the server time, so the retry has a valid use-by.
        Err(StepError { cause: Cause::Late, .. }) => renew_once(connection, batch, until).await,
        result => result,
    }
}

async fn renew_once(
    connection: &Connection,
    batch: &[RenewalPart<'_>],
    until: Instant,
) -> Result<Answer<RenewalResults>, StepError> {
    let sent = connection.server.now();
    let window = Window::of(connection, sent, until);
    let call = calls_of(batch[0].target.spec).renew(batch, window);
    let requests: Vec<_> = batch
        .iter()
        .map(|part| part.entry.requests.sending_until(sent, window.use_by))
        .collect();
    let wait = || wait_command(&connection.server.config, until).into_iter().collect();
    let parse = |reply: &ScriptReply<'_>| {
        let mut results = vec![Ok(Renewed::Held); batch.len()];
        for lost in reply.rest {
            *results.get_mut(place(lost)?)? = Ok(Renewed::Gone);
        }
        (reply.status == Status::Done).then_some(Reply::Renewed(results))
    };
    let result = run_with(connection, &call, &wait, sent, &parse).await;
    if result.as_ref().err().is_none_or(StepError::is_final) {
        requests.into_iter().for_each(|request| request.answered());
    }
    let (answer, confirmed) = result?;
    let mut answer = answer.of::<Vec<Renew>>()?;
    if let Err(cause) = check_confirmed(&connection.server.config, confirmed.first()) {
        for result in answer.reply.iter_mut().filter(|result| **result == Ok(Renewed::Held)) {
            *result = Err(StepError::possible(cause.clone()));
        }
    }
    Ok(answer)
}
