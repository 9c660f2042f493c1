//! Renews holds in batches: one script for up to a hundred of them.
//!
//! A proxy may send a script to a server that has only some of its keys. A hold that the script finds is renewed
//! anyway. Any other is asked for once more, alone, before it counts as lost.

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::connection::Connection;
use super::reply::{ScriptReply, Status, place};
use super::slot::slot_of;
use super::steps::{check_confirmed, run_with, wait_command};
use crate::backend::recipes::calls::Window;
use crate::backend::recipes::calls_of;
use crate::base::task::join_all;
use crate::engine::{Answer, Cause, Renew, Renewed, Reply, StepError};

/// Limits how long one script blocks the server.
const MAX_BATCH_LEN: usize = 100;

/// One result per entry of a step, or of a batch.
type RenewalResults = Vec<Result<Renewed, StepError>>;

/// Renews all entries. The batches are sent concurrently and fail independently.
pub(super) async fn renew(connection: &Connection, entries: &[Renew], until: Instant) -> Result<Answer, StepError> {
    let scope = BatchScope::of(connection);
    let batches = batches(entries, scope);
    let send = async |batch: &Vec<usize>| {
        let holds = Vec::from_iter(batch.iter().map(|index| &entries[*index]));
        let answer = renew_batch(connection, &holds, until).await;
        let is_doubtful = |place: &usize| match &answer {
            _ if scope != BatchScope::Together => false,
            Ok(answer) => {
                answer.reply[*place] == Ok(Renewed::Gone) && holds[*place].target.key() != holds[0].target.key()
            }
            // The refusal may concern one name, or their combination.
            Err(error) => holds.len() > 1 && !error.is_transient(),
        };
        let send_alone = async |place: usize| {
            let alone = renew_batch(connection, &holds[place..=place], until).await;
            if answer.is_ok() && alone.as_ref().is_ok_and(|alone| alone.reply != [Ok(Renewed::Gone)]) {
                connection.server.note_spread();
            }
            (vec![batch[place]], alone)
        };
        let mut answers = join_all((0..batch.len()).filter(is_doubtful).map(send_alone)).await;
        answers.insert(0, (batch.clone(), answer));
        answers
    };
    // A later answer for an entry replaces an earlier one.
    let (batches, answers): (Vec<_>, Vec<_>) = join_all(batches.iter().map(send)).await.into_iter().flatten().unzip();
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

/// Which names share a script.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchScope {
    /// Nothing has shown that there are several servers.
    Together,
    BySlot,
    /// A proxy spreads the keys by a rule of its own.
    ByName,
}

impl BatchScope {
    fn of(connection: &Connection) -> Self {
        if connection.checks_slots() {
            Self::BySlot
        } else if connection.server.is_spread() {
            Self::ByName
        } else {
            Self::Together
        }
    }
}

/// Entries of one group can share a batch if they have the same script, mode, lease and longest lease.
fn batch_key(entry: &Renew, scope: BatchScope) -> impl Ord {
    let (spec, key) = (entry.target.spec, entry.target.key());
    let group = match scope {
        BatchScope::Together => (0, ""),
        BatchScope::BySlot => (slot_of(key), ""),
        BatchScope::ByName => (0, key),
    };
    let script = calls_of(spec).renewal(spec);
    let leases = (entry.lease, entry.longest.max(entry.lease));
    (group, script.name(), spec.mode(), leases)
}

/// Splits the indices of the entries into batches.
fn batches(entries: &[Renew], scope: BatchScope) -> Vec<Vec<usize>> {
    let key = |index: &usize| batch_key(&entries[*index], scope);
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

fn renew_once<'a>(
    connection: &'a Connection,
    batch: &'a [&'a Renew],
    until: Instant,
) -> BoxFuture<'a, Result<Answer<RenewalResults>, StepError>> {
    Box::pin(async move {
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
    })
}
