//! Confirms the writes of one connection in *rounds*, one at a time.
//!
//! `WAIT` covers all earlier writes of its connection, and blocks whatever is sent behind it. So the steps that get
//! their replies during one round share the next. A task runs the rounds, because any caller may stop polling its own
//! future.

use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::timeout;

use super::MasterConnection;
use super::poll::POLL_INTERVAL;
use super::rule::{PollNeed, Wait, Writes};
use crate::base::lock;
use crate::base::task::spawn;
use crate::engine::{Cause, StepError};

type RoundOutcome = Result<(), Cause>;

/// The rounds of one connection.
pub(crate) struct Rounds {
    /// The runtime that drives the connection.
    runtime: Handle,
    queue: Mutex<RoundQueue>,
}

#[derive(Default)]
struct RoundQueue {
    /// The round that has not begun yet, so that steps can still join it.
    next: Option<(Arc<SetOnce<RoundOutcome>>, Writes)>,
    has_task: bool,
}

impl Rounds {
    pub(crate) fn on(runtime: Handle) -> Self {
        Self {
            runtime,
            queue: Mutex::default(),
        }
    }
}

/// Waits for a round that begins after this call, and so covers every write whose reply has arrived.
pub(super) async fn next_round(connection: Arc<dyn MasterConnection>, writes: Writes) -> RoundOutcome {
    let rounds = connection.rounds();
    let (outcome, had_task) = {
        let mut queue = lock(&rounds.queue);
        let had_task = std::mem::replace(&mut queue.has_task, true);
        let (outcome, newest) = queue.next.get_or_insert_with(|| (Arc::default(), writes));
        *newest = writes.max(*newest);
        (Arc::clone(outcome), had_task)
    };

    if !had_task {
        spawn(&rounds.runtime, run_rounds(Arc::clone(&connection)));
    }
    outcome.wait().await.clone()
}

async fn run_rounds(connection: Arc<dyn MasterConnection>) {
    loop {
        let (outcome, writes) = {
            let mut queue = lock(&connection.rounds().queue);
            queue.has_task = queue.next.is_some();
            let Some(next) = queue.next.take() else { return };
            next
        };

        let result = run_round(&connection, writes).await.map_err(|error| error.cause);
        if result.is_ok() {
            *lock(&connection.confirmer().lagging) = None;
        }
        let _ = outcome.set(result);
    }
}

async fn run_round(connection: &Arc<dyn MasterConnection>, writes: Writes) -> Result<(), StepError> {
    let rule = &connection.confirmer().rule;
    let now = || connection.now();
    let counts = |confirmed| confirmed >= lock(rule).wanted(now());

    // Bring the knowledge up to date.
    lock(rule).begin_round(now());
    if lock(rule).needs_census(now()) {
        take_census(&**connection).await?;
    }
    let poll_need = lock(rule).poll_need(now());
    match poll_need {
        PollNeed::None => {}
        PollNeed::Soon => drop(start_poll(connection)),
        PollNeed::Now => poll(connection).await,
    }

    let chance = lock(rule).take_chance_to_return(now());
    let confirmed = match chance {
        Some(chance) => send_wait(&**connection, chance).await?,
        None => 0,
    };
    if counts(confirmed) {
        return Ok(());
    }

    let wait = lock(rule).wait_for(writes, now());
    let confirmed = send_wait(&**connection, wait).await?;
    if counts(confirmed) {
        return Ok(());
    }

    // Find out whether the missing replicas can be excused. The verdict may also just have expired during the `WAIT`.
    if confirmed < wait.replicas {
        lock(rule).note_shortfall(confirmed, now());
    }
    if lock(rule).is_automatic() {
        take_census(&**connection).await?;
        poll(connection).await;
    }
    if counts(confirmed) {
        return Ok(());
    }
    Err(StepError::possible(lock(rule).unconfirmed(now())))
}

async fn send_wait(connection: &dyn MasterConnection, wait: Wait) -> Result<u32, StepError> {
    let confirmed = unless_refused(connection, connection.wait(wait).await)?.unwrap_or(0);
    lock(&connection.confirmer().rule).note_confirmed(confirmed, connection.now());
    Ok(confirmed)
}

pub(super) fn take_census(connection: &dyn MasterConnection) -> BoxFuture<'_, Result<(), StepError>> {
    Box::pin(async move {
        let asked = connection.now();
        if let Some(census) = unless_refused(connection, connection.census().await)? {
            connection.confirmer().note_census(census, asked);
        }
        Ok(())
    })
}

/// Turns a refusal into `None` in the default mode, in which the keeper then works without confirmation.
fn unless_refused<T>(connection: &dyn MasterConnection, result: Result<T, StepError>) -> Result<Option<T>, StepError> {
    match result {
        Err(error) if lock(&connection.confirmer().rule).note_error(&error, connection.now()) => {
            connection.warn_of_refusal(error);
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Waits for a recent poll. It may run on another caller's runtime, which need not be driven, so the wait is bounded.
async fn poll(connection: &Arc<dyn MasterConnection>) {
    let _ = timeout(2 * POLL_INTERVAL, start_poll(connection).wait()).await;
}

/// Starts a poll, unless one has begun within the last [`POLL_INTERVAL`]. The result is set at its end.
fn start_poll(connection: &Arc<dyn MasterConnection>) -> Arc<SetOnce<()>> {
    let asked = connection.now();
    let polling = Arc::clone(connection);
    let poll = async move {
        if let Ok(Some(verdict)) = unless_refused(&*polling, polling.poll_voters().await) {
            lock(&polling.confirmer().rule).note_verdict(verdict, asked);
        }
    };

    let runtime = &connection.rounds().runtime;
    connection.confirmer().poll.start(asked, runtime, poll).1
}
