//! Confirms the writes of one connection in *rounds*, one at a time.
//!
//! `WAIT` covers all earlier writes of its connection, and blocks whatever is sent behind it. So the steps that get
//! their replies during one round share the next. A task runs the rounds, because any caller may stop polling its own
//! future.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};

use super::MasterConnection;
use super::census::{Census, CensusDetail};
use super::evidence::Evidence;
use super::poll::POLL_INTERVAL;
use super::rule::{Next, Stage, Wait, WaitReply};
use super::verdict::{Objection, Verdict};
use crate::backend::redis::warnings::Warning;
use crate::base::lock;
use crate::base::task::spawn;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::engine::{Cause, StepError};

type RoundOutcome = Result<(), Cause>;

/// How many rounds still wait for an unconfirmed write once its callers have left.
///
/// Otherwise a replica could return unnoticed, and its next absence would count as the same one. The voters would have
/// heard from the master since that began, and so excuse a replica whose master has just been cut off.
const ROUNDS_WITHOUT_CALLERS: u32 = 3;

/// The rounds of one connection.
pub(crate) struct Rounds {
    /// The runtime that drives the connection.
    pub(crate) runtime: Handle,
    queue: Mutex<RoundQueue>,
    silent_since: Mutex<Instant>,
}

#[derive(Default)]
struct RoundQueue {
    /// The round that has not begun yet, so that steps can still join it.
    next: Option<Arc<SetOnce<RoundOutcome>>>,
    has_task: bool,
}

impl Rounds {
    pub(crate) fn on(runtime: Handle) -> Self {
        Self {
            runtime,
            queue: Mutex::default(),
            silent_since: Mutex::new(Instant::now()),
        }
    }

    /// From when a silence of the connection counts. That lies ahead while it waits for replicas or for their voters.
    pub(crate) fn silent_since(&self) -> Instant {
        *lock(&self.silent_since)
    }

    /// Runs `work`, which may keep the connection silent for `length`.
    ///
    /// If it takes that long, it also explains a short silence afterwards, in which the delayed replies arrive.
    pub(crate) async fn expecting_silence<T>(&self, length: Duration, work: impl Future<Output = T>) -> T {
        let end = Instant::now() + length;
        *lock(&self.silent_since) = end + NO_REPLY_AFTER;
        let output = work.await;

        let now = Instant::now();
        let mut silent_since = lock(&self.silent_since);
        // Other work may have begun meanwhile.
        if now < end && *silent_since == end + NO_REPLY_AFTER {
            *silent_since = now;
        }
        output
    }
}

/// Waits for a round that begins after this call, and so covers every write whose reply has arrived.
pub(super) async fn next_round(connection: Arc<dyn MasterConnection>) -> RoundOutcome {
    let rounds = connection.rounds();
    let (outcome, had_task) = {
        let mut queue = lock(&rounds.queue);
        let had_task = std::mem::replace(&mut queue.has_task, true);
        (Arc::clone(queue.next.get_or_insert_default()), had_task)
    };

    if !had_task {
        spawn(&rounds.runtime, run_rounds(Arc::clone(&connection)));
    }
    outcome.wait().await.clone()
}

async fn run_rounds(connection: Arc<dyn MasterConnection>) {
    let mut further_rounds = 0;
    loop {
        let outcome = {
            let mut queue = lock(&connection.rounds().queue);
            queue.has_task = queue.next.is_some() || further_rounds > 0;
            if !queue.has_task {
                return;
            }
            queue.next.take()
        };

        let result = run_round(&connection).await.map_err(|error| error.cause);
        if result.is_ok() {
            *lock(&connection.confirmer().lagging) = None;
        }
        further_rounds = match result {
            Err(Cause::Unconfirmed { .. }) if outcome.is_none() => further_rounds - 1,
            Err(Cause::Unconfirmed { .. }) if connection.confirmer().rule().is_automatic() => ROUNDS_WITHOUT_CALLERS,
            _ => 0,
        };
        if let Some(outcome) = outcome {
            let _ = outcome.set(result);
        }
    }
}

/// Does what the rule says. Each request moves the round to a later stage, so this ends.
async fn run_round(connection: &Arc<dyn MasterConnection>) -> Result<(), StepError> {
    let mut stage = Stage::Begun;
    let mut confirmed = 0;
    loop {
        let next = {
            let mut rule = connection.confirmer().rule();
            let had_excuse = rule.has_excuse();
            let next = rule.next(stage, confirmed, connection.now());
            if rule.has_excuse() && !had_excuse {
                connection.note_excuse();
            }
            next
        };
        stage = match next {
            Next::Confirmed => return Ok(()),
            Next::Unconfirmed(cause) => return Err(StepError::possible(cause)),
            Next::Census(reached) => {
                take_census(&**connection).await?;
                reached
            }
            Next::Inquiry(reached) => {
                inquire(connection).await;
                reached
            }
            Next::BackgroundInquiry(reached) => {
                start_inquiry(connection);
                reached
            }
            Next::Wait(wait, reached) => {
                confirmed = send_wait(&**connection, wait).await?;
                reached
            }
        };
    }
}

async fn send_wait(connection: &dyn MasterConnection, wait: Wait) -> Result<u32, StepError> {
    let sent = connection.now();
    let reply = (connection.rounds()).expecting_silence(wait.timeout, connection.wait(wait));
    let Some(confirmed) = unless_refused(connection, reply.await)? else {
        return Ok(0);
    };

    let received = connection.now();
    let reply = WaitReply {
        wait,
        confirmed,
        sent,
        received,
    };
    note_wait(connection, reply);
    Ok(confirmed)
}

/// Notes the reply to a `WAIT` behind a write.
pub(super) fn note_wait(connection: &dyn MasterConnection, reply: WaitReply) {
    let confirmer = connection.confirmer();
    let mut rule = confirmer.rule();
    let was_short = rule.shortfall(reply.sent).is_some();
    rule.note_wait(reply);
    let has_caught_up = was_short && reply.confirmed >= reply.wait.replicas && rule.shortfall(reply.sent).is_none();
    drop(rule);

    if has_caught_up && confirmer.late_confirmations.note(reply.received) {
        connection.warn(Warning::SlowReplica);
    }
}

pub(super) fn take_census(connection: &dyn MasterConnection) -> BoxFuture<'_, Result<(), StepError>> {
    Box::pin(async move {
        let asked = connection.now();
        if let Some(census) = unless_refused(connection, connection.census(CensusDetail::Presence).await)? {
            connection.confirmer().rule().note_census(&census, asked);
            if let Err(question) = census.known_to_voters {
                connection.warn(Warning::CannotExcuse(question));
            }
        }
        Ok(())
    })
}

/// Turns a refusal of the master into `None` in the default mode, in which the keeper then works without confirmation.
fn unless_refused<T>(connection: &dyn MasterConnection, result: Result<T, StepError>) -> Result<Option<T>, StepError> {
    match result {
        Err(error) if connection.confirmer().rule().note_error(&error, connection.now()) => {
            connection.warn(Warning::CannotConfirm(error));
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Waits for a recent inquiry. It may run on another caller's runtime, which need not be driven, so the wait is
/// bounded.
async fn inquire(connection: &Arc<dyn MasterConnection>) {
    let inquiry = start_inquiry(connection);
    let ended = timeout(2 * POLL_INTERVAL, inquiry.wait());
    let _ = connection.rounds().expecting_silence(POLL_INTERVAL, ended).await;
}

/// Starts an inquiry, unless one has begun within the last [`POLL_INTERVAL`]. The result is set at its end.
fn start_inquiry(connection: &Arc<dyn MasterConnection>) -> Arc<SetOnce<()>> {
    let asked = connection.now();
    let asking = Arc::clone(connection);
    let inquiry = async move {
        // If the master fails, the round's next `WAIT` reports that.
        let (census, verdict) = join(asking.census(CensusDetail::Links), asking.poll_voters()).await;
        let Ok(Some(census)) = unless_refused(&*asking, census) else {
            return;
        };

        let verdict = unless_question_refused(&*asking, &census, verdict);
        let evidence = Evidence {
            census,
            verdict,
            asked,
            received: asking.now(),
        };
        asking.confirmer().rule().note_evidence(evidence);
    };

    let runtime = &connection.rounds().runtime;
    connection.confirmer().inquiry.start(asked, runtime, inquiry).1
}

/// Voters that refuse any question vouch for nothing. This warns of that.
pub(crate) fn unless_question_refused(connection: &dyn MasterConnection, census: &Census, verdict: Verdict) -> Verdict {
    match (census.known_to_voters, verdict) {
        (Err(question), _) | (_, Verdict::Against(Objection::Refused(question))) => {
            connection.warn(Warning::CannotExcuse(question));
            Verdict::Against(Objection::Refused(question))
        }
        (Ok(_), verdict) => verdict,
    }
}
