//! Renews holds on Redis in batches, with one script call for up to a hundred of them.
//!
//! The keys of a batch belong to different names, which needs care behind a sharding proxy. Such a proxy may send the
//! whole script to the server of its first key. The script then renews the holds that it finds there, and reports the
//! others as lost, although they exist on other servers.
//!
//! So a hold that a batch reports as lost is renewed once more, alone, before it counts as lost. If that succeeds, the
//! client knows that there is such a proxy, and from then on puts only the holds of one name into a batch.

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::connection::Connection;
use super::reply::{ScriptReply, place};
use super::slot::slot_of;
use super::steps::run;
use crate::backend::recipes::calls::Window;
use crate::backend::recipes::calls_of;
use crate::backend::recipes::script::status;
use crate::base::task::join_all;
use crate::engine::{Answer, Cause, Renew, Renewed, Reply, StepError};

/// The maximum number of holds in one script call. It limits how long the script blocks the server.
const MAX_BATCH_LEN: usize = 100;

/// One result per entry of a step, or of a batch.
type RenewalResults = Vec<Result<Renewed, StepError>>;

/// Renews all holds of a step. They are split into batches, which are sent concurrently and fail independently.
pub(super) async fn renew(connection: &Connection, entries: &[Renew], until: Instant) -> Result<Answer, StepError> {
    let scope = BatchScope::of(connection);
    let batches = batches(entries, scope);
    let send = async |batch: &Vec<usize>| {
        let holds: Vec<_> = batch.iter().map(|index| &entries[*index]).collect();
        let answer = renew_batch(connection, &holds, until).await;

        // Whether the batch's result for the hold at this index is unreliable, so that the hold must be renewed again,
        // alone. A proxy routes the batch by its first key, so "lost" is reliable only for that key.
        let is_doubtful = |place: &usize| match &answer {
            // The batch was already split by slot or by name, so its results are reliable.
            _ if scope != BatchScope::Together => false,
            Ok(answer) => {
                answer.reply[*place] == Ok(Renewed::Gone) && holds[*place].target.key() != holds[0].target.key()
            }
            // The server has refused the batch. The cause may be a single name, or only the combination of names.
            // Neither must cost the other holds their renewal.
            Err(error) => holds.len() > 1 && !error.is_transient(),
        };

        let send_alone = async |place: usize| {
            let alone = renew_batch(connection, &holds[place..=place], until).await;
            if answer.is_ok() && alone.as_ref().is_ok_and(|alone| alone.reply != [Ok(Renewed::Gone)]) {
                // The batch reported this hold as lost, but alone it was not. So a proxy spreads the keys over servers.
                connection.server.note_spread();
            }
            (vec![batch[place]], alone)
        };

        let mut answers = join_all((0..batch.len()).filter(is_doubtful).map(send_alone)).await;
        answers.insert(0, (batch.clone(), answer));
        answers
    };

    // The result of a hold that was renewed alone comes later in this list, and replaces that of its batch.
    let (batches, answers): (Vec<_>, Vec<_>) = join_all(batches.iter().map(send)).await.into_iter().flatten().unzip();

    // A deadline counts from when its request was sent. The earliest of these times is safe for all holds.
    let now = connection.server.now();
    let sent = answers.iter().flatten().map(|answer| answer.sent).fold(now, Ord::min);
    let server_time_us = answers
        .iter()
        .flatten()
        .filter_map(|answer| answer.server_time_us)
        .min();

    let mut results = vec![Ok(Renewed::Gone); entries.len()];
    for (batch, answer) in batches.into_iter().zip(answers) {
        let replies = answer.map_or_else(|error| vec![Err(error); batch.len()], |answer| answer.reply);
        for (index, reply) in batch.into_iter().zip(replies) {
            results[index] = reply;
        }
    }

    let reply = Reply::Renewed(results);
    Ok(Answer {
        reply,
        sent,
        server_time_us,
    })
}

/// Which names may share one script call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchScope {
    /// All names, because nothing has shown that there are several servers.
    Together,
    /// The names of one slot, because the server refuses a script with keys of different slots.
    BySlot,
    /// Each name alone, because a proxy spreads the keys by a rule of its own.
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

/// The key by which holds are sorted into batches.
///
/// A script call has only one set of arguments for all of its holds, so they must agree in those (see `Calls::renew`).
fn batch_key(entry: &Renew, scope: BatchScope) -> impl Ord {
    let spec = entry.target.spec;
    let key = entry.target.key();
    let group = match scope {
        BatchScope::Together => (None, None),
        BatchScope::BySlot => (Some(slot_of(key)), None),
        BatchScope::ByName => (None, Some(key)),
    };
    let script = calls_of(spec).renewal(spec);
    (group, script.name(), spec.mode(), entry.ttl)
}

/// Splits the indices of the entries into batches.
fn batches(entries: &[Renew], scope: BatchScope) -> Vec<Vec<usize>> {
    let key = |index: &usize| batch_key(&entries[*index], scope);
    let mut indices: Vec<_> = (0..entries.len()).collect();
    indices.sort_by_cached_key(key);

    let alike = indices.chunk_by(|one, next| key(one) == key(next));
    alike
        .flat_map(|alike| alike.chunks(MAX_BATCH_LEN))
        .map(<[usize]>::to_vec)
        .collect()
}

/// Renews one batch, and retries once if the request has missed its use-by.
async fn renew_batch(
    connection: &Connection,
    batch: &[&Renew],
    until: Instant,
) -> Result<Answer<RenewalResults>, StepError> {
    match renew_once(connection, batch, until).await {
        // The client computes a use-by from its estimate of the server's clock, which may have been wrong. The reply
        // had the server's time and has corrected the estimate, so the retry gets a valid use-by.
        Err(StepError { cause: Cause::Late, .. }) => renew_once(connection, batch, until).await,
        result => result,
    }
}

/// Sends one batch.
fn renew_once<'a>(
    connection: &'a Connection,
    batch: &'a [&'a Renew],
    until: Instant,
) -> BoxFuture<'a, Result<Answer<RenewalResults>, StepError>> {
    Box::pin(async move {
        let sent = connection.server.now();
        let window = Window::of(connection, sent, until);
        let call = calls_of(batch[0].target.spec).renew(batch, window);

        // Note the request and its use-by with each hold before sending it. If the reply is lost, a revocation of the
        // hold must know until when this renewal can still run.
        let requests: Vec<_> = batch
            .iter()
            .map(|entry| entry.requests.sending_until(sent, window.use_by))
            .collect();

        let parse = |reply: &ScriptReply<'_>| {
            let mut results = vec![Ok(Renewed::Held); batch.len()];
            for lost in reply.rest {
                *results.get_mut(place(lost)?)? = Ok(Renewed::Gone);
            }
            (reply.status == status::DONE).then_some(Reply::Renewed(results))
        };
        let result = run(connection, &call, sent, None, &parse).await;

        // A request that was answered, or never sent, cannot run later, so a revocation need not wait for its use-by.
        // Any other request still counts as unanswered.
        if result.as_ref().err().is_none_or(StepError::is_final) {
            for request in requests {
                request.answered();
            }
        }

        result?.of::<Vec<Renew>>()
    })
}
