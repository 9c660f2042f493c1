//! Confirmation by replicas: a grant, a renewal or a job's mark counts only once the master's replicas have it.
//!
//! A replica is *excused* only while the *voters* vouch for the master. They are those who decide on a failover: the
//! sentinels, or the masters of a cluster. A *census* counts the replicas, and a *poll* gets the voters' *verdict*.
//!
//! - [`rule`] decides how many replicas must confirm.
//! - [`round`] sends one `WAIT` for all steps of a connection that wait, and asks what the rule needs to know.
//! - [`poll`] lets callers share a poll, and [`verdict`] is its result.
//!
//! Requests go through a [`MasterConnection`], so the simulation runs this same code.

mod poll;
mod round;
mod rule;
#[cfg(test)]
mod tests;
mod verdict;

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::{BoxFuture, join};
use tokio::time::{Instant, timeout, timeout_at};

pub(crate) use self::poll::{POLL_INTERVAL, SharedPoll, unless_refused_by};
pub(crate) use self::round::Rounds;
use self::round::{next_round, take_census};
pub(crate) use self::rule::{Census, Wait};
use self::rule::{Rule, Writes};
pub(crate) use self::verdict::{IN_TOUCH_WITHIN, Verdict, heard_by};
use super::config::Confirmation;
use crate::base::clock::Moment;
use crate::base::lock;
use crate::engine::{Acquired, Action, Answer, Cause, NewTtl, Renewed, Reply, Step, StepError};

/// One connection to a master. An error that is not transient means that a server refuses the command.
pub(crate) trait MasterConnection: Send + Sync + 'static {
    fn confirmer(&self) -> &Confirmer;

    fn rounds(&self) -> &Rounds;

    fn now(&self) -> Moment;

    fn census(&self) -> BoxFuture<'_, Result<Census, StepError>>;

    /// Sends `WAIT`, and returns how many replicas have all earlier writes of this connection.
    fn wait(&self, wait: Wait) -> BoxFuture<'_, Result<u32, StepError>>;

    /// Asks all voters, and waits for each of them for at most [`POLL_INTERVAL`].
    fn poll_voters(&self) -> BoxFuture<'_, Result<Verdict, StepError>>;

    /// Tells the user that writes are not confirmed, because of this error.
    fn warn_of_refusal(&self, error: StepError);
}

/// The state of confirmation on one master, which all connections to it share.
pub(crate) struct Confirmer {
    rule: Mutex<Rule>,
    poll: SharedPoll<()>,
    /// The connection of the latest unconfirmed grant, until a round succeeds. It has a write that some replica lacks.
    lagging: Mutex<Option<Weak<dyn MasterConnection>>>,
}

impl Confirmer {
    pub(crate) fn new(mode: Confirmation, response_timeout: Duration) -> Self {
        Self {
            rule: Mutex::new(Rule::new(mode, response_timeout / 2)),
            poll: SharedPoll::new(),
            lagging: Mutex::default(),
        }
    }

    /// Whether writes need a confirmation, as far as is known.
    pub(crate) fn has_replicas(&self) -> bool {
        lock(&self.rule).has_replicas()
    }

    /// Notes that there are at least this many replicas, before any census.
    pub(crate) fn expect_replicas(&self, replicas: u32) {
        lock(&self.rule).expect_replicas(replicas);
    }

    /// Notes the replies to a census that was sent at `asked`.
    pub(crate) fn note_census(&self, census: Census, asked: Moment) {
        lock(&self.rule).note_census(census, asked);
    }

    /// Why writes do not count, if the latest `WAIT` has fallen short.
    pub(crate) fn shortfall(&self, now: Moment) -> Option<Cause> {
        let rule = lock(&self.rule);
        rule.has_shortfall().then(|| rule.unconfirmed(now))
    }

    /// Fails if the replicas still lack a write that they have failed to confirm. It writes nothing itself.
    ///
    /// This only spares the master a grant that could not count. So any other failure is left to that grant.
    pub(crate) async fn check_replicas(&self, within: Duration) -> Result<(), StepError> {
        let Some(connection) = lock(&self.lagging).as_ref().and_then(Weak::upgrade) else {
            return Ok(());
        };

        match timeout(within, next_round(connection, Writes::Overdue)).await {
            Ok(Err(cause @ Cause::Unconfirmed { .. })) => Err(StepError::none(cause)),
            _ => Ok(()),
        }
    }
}

/// Whether this step can make a write that replicas must confirm.
///
/// Of the operations, only the write of a job's mark does. If a failover lost the mark, the job would run again.
pub(crate) fn may_need_confirmation(step: &Step) -> bool {
    match step {
        Step::Acquire(_) => true,
        Step::Renew(entries) => entries.iter().any(|entry| entry.ttl != NewTtl::Unchanged),
        Step::Operate(operation) => matches!(operation.action, Action::RaiseMark { .. }),
        _ => false,
    }
}

/// Runs `request`, which sends `step` on `connection`, and has its writes confirmed before `until`.
///
/// An unconfirmed grant is an error although the master has stored it. Its owner id is then marked for revocation.
pub(crate) async fn confirmed(
    connection: &Arc<impl MasterConnection>,
    step: &Step,
    until: Instant,
    request: impl Future<Output = Result<Answer, StepError>> + Unpin,
) -> Result<Answer, StepError> {
    if !may_need_confirmation(step) {
        return request.await;
    }

    let rule = &connection.confirmer().rule;
    let sent = connection.now();

    let needs_census = {
        let mut rule = lock(rule);
        rule.begin_step(sent);
        rule.needs_census(sent)
    };

    let mut unconfirmed = UnconfirmedGrant(None);
    let request = request.inspect_ok(|answer| unconfirmed.0 = has_written(&answer.reply).then_some(step));

    // The census travels right behind the step, so it costs no round trip. If it fails, the round takes another.
    let mut answer = if needs_census {
        join(request, take_census(&**connection)).await.0?
    } else {
        request.await?
    };

    let is_settled = {
        let rule = lock(rule);
        !rule.has_replicas() && !rule.needs_census(sent)
    };
    let outcome = if is_settled || !has_written(&answer.reply) {
        Ok(())
    } else {
        confirm(Arc::clone(connection) as _, until).await
    };
    let Err(cause) = outcome else {
        unconfirmed.0 = None;
        return Ok(answer);
    };

    if matches!(step, Step::Acquire(_)) {
        *lock(&connection.confirmer().lagging) = Some(Arc::downgrade(connection) as _);
    }

    // A renewal that has found its hold gone needs no confirmation.
    let Reply::Renewed(results) = &mut answer.reply else {
        return Err(StepError::possible(cause));
    };
    for result in results.iter_mut().filter(|result| **result == Ok(Renewed::Held)) {
        *result = Err(StepError::possible(cause.clone()));
    }
    Ok(answer)
}

fn has_written(reply: &Reply) -> bool {
    match reply {
        Reply::Acquired(Acquired::Busy(_)) => false,
        Reply::Renewed(results) => results.contains(&Ok(Renewed::Held)),
        _ => true,
    }
}

/// Marks an acquire's owner id for revocation when it is dropped, which also covers a timeout and a cancellation.
struct UnconfirmedGrant<'a>(Option<&'a Step>);

impl Drop for UnconfirmedGrant<'_> {
    fn drop(&mut self) {
        if let Some(Step::Acquire(acquire)) = self.0 {
            acquire.requests.undo();
        }
    }
}

/// Joins rounds until the connection's earlier writes count.
///
/// It gives up shortly before `until`. The step's own timeout would blame the master instead of its replicas.
fn confirm(connection: Arc<dyn MasterConnection>, until: Instant) -> BoxFuture<'static, Result<(), Cause>> {
    Box::pin(async move {
        let rule = &connection.confirmer().rule;
        let give_up = until - until.saturating_duration_since(Instant::now()) / 8;

        let mut writes = Writes::New;
        loop {
            match timeout_at(give_up, next_round(Arc::clone(&connection), writes)).await {
                Ok(Err(Cause::Unconfirmed { .. })) if lock(rule).is_automatic() => writes = Writes::Overdue,
                Ok(outcome) => return outcome,
                Err(_) => return Err(lock(rule).unconfirmed(connection.now())),
            }
        }
    })
}
