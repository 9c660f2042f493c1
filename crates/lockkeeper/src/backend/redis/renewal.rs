//! Renews holds in batches: one script for up to a hundred of them.

use futures_util::future::join_all;
use tokio::time::Instant;

use super::connection::Connection;
use super::connection::sharding::Sharding;
use super::reply::{ScriptReply, Status, place};
use super::steps::{check_confirmed, run_with, wait_command};
use crate::backend::recipes::calls::Window;
use crate::backend::recipes::calls_of;
use crate::engine::{Answer, Cause, Renew, Renewed, Reply, StepError};

/// Limits how long one script blocks the server.
const MAX_BATCH_LEN: usize = 100;

/// Fewer holds cost less alone than the probe that would let them share a script.
const MIN_HOLDS_FOR_PROBE: usize = 16;

/// One result per entry of a step, or of a batch.
type RenewalResults = Vec<Result<Renewed, StepError>>;

/// Renews all entries. The batches are sent concurrently and fail independently.
pub(super) async fn renew(connection: &Connection, entries: &[Renew], until: Instant) -> Result<Answer, StepError> {
    let sharding = if entries.len() < MIN_HOLDS_FOR_PROBE {
        connection.known_sharding().unwrap_or(Sharding::Unknown)
    } else {
        connection.sharding().await
    };
    let batches = batches(entries, sharding);
    let send = async |batch: &Vec<usize>| {
        let batch = Vec::from_iter(batch.iter().map(|index| &entries[*index]));
        renew_batch(connection, &batch, until).await
    };
    let answers = join_all(batches.iter().map(send)).await;
    // Deadlines count from the sending of a request, so the earliest one is safe for all.
    let now = connection.server.now();
    let sent = answers.iter().flatten().map(|answer| answer.sent).fold(now, Ord::min);
    let stamp = answers.iter().flatten().map(|answer| answer.stamp).min();
    let mut results = vec![Ok(Renewed::Gone); entries.len()];
    for (batch, answer) in batches.into_iter().zip(answers) {
        let replies = answer.map_or_else(|error| vec![Err(error); batch.len()], |answer| answer.reply);
        for (index, reply) in batch.into_iter().zip(replies) {
            results[index] = reply;
        }
    }
    let stamp = stamp.unwrap_or_else(|| connection.offset.server_time(now));
    Ok(Answer::new(Reply::Renewed(results), sent, stamp))
}

/// Entries with the same script, mode, lease and longest lease can share a batch, if they are on the same server.
fn batch_key(entry: &Renew, sharding: Sharding) -> impl Ord {
    let spec = entry.target.spec;
    let script = calls_of(spec).renewal(spec);
    let leases = (entry.lease, entry.longest.max(entry.lease));
    (sharding.group_of(&entry.target), script.name(), spec.mode(), leases)
}

/// Splits the indices of the entries into batches.
fn batches(entries: &[Renew], sharding: Sharding) -> Vec<Vec<usize>> {
    let key = |index: &usize| batch_key(&entries[*index], sharding);
    let mut indices = Vec::from_iter(0..entries.len());
    indices.sort_by_cached_key(key);
    let alike = indices.chunk_by(|one, next| key(one) == key(next));
    alike
        .flat_map(|alike| alike.chunks(MAX_BATCH_LEN))
        .map(<[usize]>::to_vec)
        .collect()
}

async fn renew_batch(
    connection: &Connection,
    batch: &[&Renew],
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
    batch: &[&Renew],
    until: Instant,
) -> Result<Answer<RenewalResults>, StepError> {
    let sent = connection.server.now();
    let window = Window::of(connection, sent, until);
    let call = calls_of(batch[0].target.spec).renew(batch, window);
    let requests: Vec<_> = batch
        .iter()
        .map(|entry| entry.requests.sending_until(sent, window.use_by))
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
