//! Confirmation by replicas: a write that a failover must not undo counts only once the master's replicas have it.
//!
//! A missing replica is *excused* only while the *voters* vouch for the master. They are those who decide on a
//! failover: the sentinels, or the masters of a cluster.
//!
//! - [`rule`] decides how many replicas must confirm, and what to ask next.
//! - [`evidence`] decides which replicas can be excused, from a [`census`] of them and the voters' [`verdict`].
//! - [`round`] sends one `WAIT` for all steps of a connection that wait, and asks what the rule needs to know.
//! - [`poll`] lets callers share a poll of the voters.

mod census;
mod evidence;
mod lateness;
mod poll;
mod round;
mod rule;
#[cfg(test)]
mod tests;
mod verdict;

use std::mem::DropGuard;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::{BoxFuture, join};
use tokio::time::{Instant, timeout, timeout_at};

pub(crate) use self::census::{Census, CensusDetail, ListedReplica, ReplicaLink};
use self::lateness::LateConfirmations;
pub(crate) use self::poll::{POLL_INTERVAL, SharedPoll, unless_refused_by};
pub(crate) use self::round::{Rounds, unless_question_refused};
use self::round::{next_round, note_wait, take_census};
pub(crate) use self::rule::{Rule, Wait, WaitReply};
pub(crate) use self::verdict::{IN_TOUCH_WITHIN, KnownReplica, Objection, Question, Sighting, Verdict, heard_by};
use super::config::Confirmation;
use super::warnings::Warning;
use crate::base::clock::Moment;
use crate::base::{Locked, lock};
use crate::engine::{Acquired, Action, Answer, Cause, NewTtl, Released, Renewed, Reply, Step, StepError};

/// One connection to a master. An error that is not transient means that a server refuses the command.
pub(crate) trait MasterConnection: Send + Sync + 'static {
    fn confirmer(&self) -> &Confirmer;

    fn rounds(&self) -> &Rounds;

    fn now(&self) -> Moment;

    /// Fails if the keeper has retired this master, for any cause.
    fn check_current(&self) -> Result<(), Cause>;

    fn census(&self, detail: CensusDetail) -> BoxFuture<'_, Result<Census, StepError>>;

    /// Sends `WAIT`, and returns how many replicas have all earlier writes of this connection.
    fn wait(&self, wait: Wait) -> BoxFuture<'_, Result<u32, StepError>>;

    /// Asks all voters, and waits for each of them for at most [`POLL_INTERVAL`].
    fn poll_voters(&self) -> BoxFuture<'_, Verdict>;

    /// Notes that a replica has just been excused.
    fn note_excuse(&self);

    fn warn(&self, warning: Warning);
}

/// The state of confirmation on one master, which all connections to it share.
pub(crate) struct Confirmer {
    rule: Mutex<Rule>,
    inquiry: SharedPoll<()>,
    late_confirmations: LateConfirmations,
    /// The connection of the latest unconfirmed grant, until a round succeeds. It has a write that some replica lacks.
    lagging: Mutex<Option<Weak<dyn MasterConnection>>>,
}

impl Confirmer {
    pub(crate) fn new(mode: Confirmation, response_timeout: Duration) -> Self {
        Self {
            rule: Mutex::new(Rule::new(mode, response_timeout / 2)),
            inquiry: SharedPoll::new(),
            late_confirmations: LateConfirmations::default(),
            lagging: Mutex::default(),
        }
    }

    pub(crate) fn rule(&self) -> Locked<'_, Rule> {
        lock(&self.rule)
    }

    /// Why writes do not count, if the latest `WAIT` has fallen short.
    pub(crate) fn shortfall(&self, now: Moment) -> Option<Cause> {
        let rule = self.rule();
        rule.shortfall(now).map(|_| rule.unconfirmed(now))
    }

    /// Fails if the replicas still lack a write that they have failed to confirm. It writes nothing itself.
    ///
    /// This only spares the master a grant that could not count. So any other failure is left to that grant.
    pub(crate) async fn check_replicas(&self, within: Duration) -> Result<(), StepError> {
        let Some(connection) = lock(&self.lagging).as_ref().and_then(Weak::upgrade) else {
            return Ok(());
        };

        let shortfall = match timeout(within, next_round(Arc::clone(&connection))).await {
            Ok(outcome) => outcome.err().filter(|cause| matches!(cause, Cause::Unconfirmed { .. })),
            Err(_) => self.shortfall(connection.now()),
        };
        shortfall.map_or(Ok(()), |cause| Err(StepError::none(cause)))
    }
}

/// Whether this step can make a write that replicas must confirm.
///
/// That includes the operations whose loss nothing would repair. A job would run again without its mark, a released
/// permit would be gone for good, and a latch would never open.
pub(crate) fn may_need_confirmation(step: &Step) -> bool {
    match step {
        Step::Acquire(_) => true,
        // A detached hold that a failover brings back may last for a day.
        Step::Release(release) => release.owner.is_detached(),
        Step::Renew(entries) => entries.iter().any(|entry| entry.ttl != NewTtl::Unchanged),
        Step::Operate(operation) => matches!(
            operation.action,
            Action::RaiseMark { .. } | Action::AddPermits { .. } | Action::CountDown
        ),
        _ => false,
    }
}

/// Runs `request`, which sends `step` on `connection`, and has its writes confirmed before `until`.
///
/// `request` also returns the reply to a `WAIT` that was pipelined behind the command which gave its answer, if any.
///
/// An unconfirmed grant is an error although the master has stored it. Its owner id is then marked for revocation.
pub(crate) async fn confirmed(
    connection: &Arc<impl MasterConnection>,
    step: &Step,
    until: Instant,
    request: impl Future<Output = Result<(Answer, Option<WaitReply>), StepError>> + Unpin,
) -> Result<Answer, StepError> {
    if !may_need_confirmation(step) {
        return Ok(request.await?.0);
    }

    let sent = connection.now();
    let needs_census = {
        let mut rule = connection.confirmer().rule();
        rule.begin_step(sent);
        rule.needs_census(sent)
    };

    // A guard marks the grant for revocation, which also covers a timeout and a cancellation.
    let mut unconfirmed = DropGuard::new(None, |step: Option<&Step>| {
        if let Some(Step::Acquire(acquire)) = step {
            acquire.requests.undo();
        }
    });
    let request = request.inspect_ok(|(answer, _)| *unconfirmed = has_written(&answer.reply).then_some(step));

    // The census travels right behind the step, so it costs no round trip. If it fails, the round takes another.
    let (mut answer, pipelined) = if needs_census {
        join(request, take_census(&**connection)).await.0?
    } else {
        request.await?
    };

    if !has_written(&answer.reply) {
        return Ok(answer);
    }
    let outcome = if is_settled(&**connection, pipelined, sent) {
        Ok(())
    } else {
        confirm(Arc::clone(connection) as _, until).await
    };
    if outcome.is_err() && matches!(step, Step::Acquire(_)) {
        *lock(&connection.confirmer().lagging) = Some(Arc::downgrade(connection) as _);
    }

    // The check of the holds that follows a change of master may have missed this write.
    let Err(cause) = outcome.and_then(|()| connection.check_current()) else {
        *unconfirmed = None;
        return Ok(answer);
    };

    // The caller must still be able to report a loss, once a later release is confirmed.
    if matches!(&answer.reply, Reply::Released(reply) if reply.outcome == Released::NotThere) {
        return Err(StepError::none(cause));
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

/// Whether the write of a step that began at `sent` counts without a round.
///
/// Only a step that has written may ask. Without a write, `WAIT` can count replicas that are frozen.
fn is_settled(connection: &impl MasterConnection, pipelined: Option<WaitReply>, sent: Moment) -> bool {
    if let Some(reply) = pipelined {
        note_wait(connection, reply);
    }

    let rule = connection.confirmer().rule();
    let is_confirmed = pipelined.is_some_and(|reply| reply.confirmed >= rule.wanted(connection.now()));
    (is_confirmed || !rule.has_replicas()) && !rule.needs_census(sent)
}

fn has_written(reply: &Reply) -> bool {
    match reply {
        Reply::Acquired(Acquired::Busy(_)) => false,
        Reply::Renewed(results) => results.contains(&Ok(Renewed::Held)),
        _ => true,
    }
}

/// Joins rounds until the connection's earlier writes count.
///
/// It gives up shortly before `until`. The step's own timeout would blame the master instead of its replicas.
fn confirm(connection: Arc<dyn MasterConnection>, until: Instant) -> BoxFuture<'static, Result<(), Cause>> {
    Box::pin(async move {
        let confirmer = connection.confirmer();
        let give_up = until - until.saturating_duration_since(Instant::now()) / 8;

        loop {
            match timeout_at(give_up, next_round(Arc::clone(&connection))).await {
                Ok(Err(Cause::Unconfirmed { .. })) if confirmer.rule().is_automatic() => {}
                Ok(outcome) => return outcome,
                Err(_) => return Err(confirmer.rule().unconfirmed(connection.now())),
            }
        }
    })
}
