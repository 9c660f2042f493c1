//! The client side of a barrier.
//!
//! A barrier makes a fixed number of *participants* wait for each other. It can be used many times, and each use is a
//! *round*. The round *opens* when the last participant has arrived, and has run its optional *action*. It *breaks* if
//! a participant leaves before that, or if a participant's lease expires.
//!
//! Each participant has two parts. A background task, the [`BarrierHeartbeat`], sends all requests and renews the
//! lease. The caller has a [`BarrierParticipant`], through which it follows the task's progress.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{SetOnce, watch};

use super::Core;
use super::attempt::WaitTimeout;
use super::flush::Unflushed;
use super::in_flight::PendingRelease;
use super::operation::operate_until;
use super::retry::FailureStreak;
use super::traffic::RequestClass;
use super::wait_queue::WaitQueue;
use super::watch::Watch;
use crate::base::clock::Moment;
use crate::base::lease::Terms;
use crate::base::timeouts::{NO_REPLY_AFTER, RetryDeadline};
use crate::engine::{
    Action, BarrierAction, BarrierSeat, Busy, Cause, Operation, ParticipantState, StepError, StepOrigin,
};
use crate::error::{BusyCause, Error, InvalidInput, TimeoutCause};

/// A caller's handle on its participation in one round. Dropping it leaves the barrier.
pub(crate) struct BarrierParticipant {
    heartbeat: Arc<BarrierHeartbeat>,
    progress: watch::Receiver<RoundProgress>,
    started: Moment,
}

/// The state of the round, as the heartbeat task reports it to the caller.
#[derive(Clone)]
enum RoundProgress {
    /// The server has not yet replied to the arrival.
    Arriving,
    Waiting,
    /// This participant arrived last, and the others wait for its action.
    Acting(BarrierSeat),
    /// The round has opened, or the wait has failed.
    Ended(Result<BarrierSeat, Error>),
    /// This participant left, which broke the round.
    Left,
}

/// The event that ends a participant's wait.
pub(crate) enum BarrierEvent {
    /// The participant arrived last and must run its action.
    Acting(BarrierSeat),
    Opened(BarrierSeat),
}

impl BarrierParticipant {
    /// Arrives at the barrier in the background. `acts` says whether the participant has an action to run.
    ///
    /// `has_timeout` says whether the caller has a wait timeout. That decides how long the task retries an unreachable
    /// server:
    ///
    /// - Without a wait timeout, it gives up after the setting `unreachable_after`, ten seconds by default.
    /// - With one, it retries until the caller leaves. It stops sooner if the server may have forgotten an earlier
    ///   request, because a retry could then run twice.
    #[inline]
    pub(crate) fn arrive(queue: &WaitQueue, parties: u32, lease: Terms, acts: bool, has_timeout: bool) -> Self {
        let WaitQueue { core, target, .. } = queue;
        let arrive = BarrierAction::Arrive {
            parties: parties.into(),
            lease_ms: lease.milliseconds,
            acts,
        };
        let heartbeat = Arc::new(BarrierHeartbeat {
            core: Arc::clone(core),
            arrival: Operation::new(target, Action::Barrier(arrive), &core.owners.next()),
            parties,
            lease,
            has_timeout,
            should_open: SetOnce::new(),
            should_leave: SetOnce::new(),
        });

        let (report, progress) = watch::channel(RoundProgress::Arriving);
        let task = Arc::clone(&heartbeat);
        // Count the task, so that a closing keeper waits for it.
        let running = core.barrier_waits.begin();
        core.executor.spawn(async move {
            task.run(&report).await;
            drop(running);
        });

        Self {
            heartbeat,
            progress,
            started: core.clock_now(),
        }
    }

    /// Waits until the participant must run its action, or until its round ends.
    ///
    /// `timeout` counts from the arrival. A timeout of zero waits only for the reply to the arrival. At the timeout,
    /// the participant leaves, which breaks the round.
    pub(crate) async fn wait(&mut self, timeout: Option<Duration>) -> Result<BarrierEvent, Error> {
        use RoundProgress::{Acting, Arriving, Ended, Left};

        let heartbeat = Arc::clone(&self.heartbeat);
        let core = &heartbeat.core;
        let target = &heartbeat.arrival.target;

        // With a timeout of zero, the wait below ends at once. So first give the server time to reply to the arrival.
        if timeout == Some(Duration::ZERO) {
            let end = self.started.plus(core.settings.response_timeout);
            core.timeout_at(end, self.reaches(|now| !matches!(now, Arriving))).await;
        }

        let end = timeout.map(|timeout| self.started.plus(timeout));
        let decided = self.reaches(|now| matches!(now, Acting(_) | Ended(_)));
        match core.timeout_at(end, decided).await {
            Some(Acting(seat)) => return Ok(BarrierEvent::Acting(seat)),
            Some(Ended(result)) => return result.map(BarrierEvent::Opened),
            _ => self.leave(),
        }

        // The round may have opened just before the participant left. Wait briefly for the reply that says so.
        let left = self.reaches(|now| matches!(now, Left | Ended(_)));
        let progress = core.timeout_at(core.clock_now().plus(NO_REPLY_AFTER), left).await;
        match progress {
            Some(Ended(result)) => result.map(BarrierEvent::Opened),
            Some(_) => {
                let cause = TimeoutCause::Busy(BusyCause::ParticipantsMissing);
                Err(core.deadline_error(target, "waiting", self.started, None, cause))
            }
            // The server has not replied, so the round may or may not have opened.
            None => {
                let cause = Cause::no_reply("reply", &core.settings.servers, core.clock_now().since(self.started));
                Err(StepError::possible(cause).into_error("waiting", target))
            }
        }
    }

    /// Waits until the round ends, and returns its result.
    pub(crate) async fn end(&mut self) -> Result<BarrierSeat, Error> {
        match self.reaches(|now| matches!(now, RoundProgress::Ended(_))).await {
            RoundProgress::Ended(result) => result,
            _ => Err(Error::Closed),
        }
    }

    /// Waits for a state that meets `condition`. Returns `Left` if the heartbeat task ends first.
    async fn reaches(&mut self, condition: fn(&RoundProgress) -> bool) -> RoundProgress {
        let progress = self.progress.wait_for(condition).await;
        progress.map_or(RoundProgress::Left, |progress| progress.clone())
    }

    /// Opens the barrier after the participant's action has finished.
    pub(crate) fn open(&self) {
        let _ = self.heartbeat.should_open.set(());
    }

    fn leave(&self) {
        let core = &self.heartbeat.core;
        let overdue = core.clock_now().plus(core.settings.response_timeout);
        let _ = self.heartbeat.should_leave.set(PendingLeave {
            _unflushed: core.flush.begin(),
            _release: core.releases.begin(&self.heartbeat.arrival.target, Some(overdue)),
        });
    }
}

impl Drop for BarrierParticipant {
    fn drop(&mut self) {
        self.leave();
    }
}

/// The task that sends a participant's requests.
///
/// It runs on the keeper's executor, so the participant's lease is renewed even if the caller's future is not polled.
struct BarrierHeartbeat {
    core: Arc<Core>,
    /// The first request. Its idempotency key identifies the participant in all later ones.
    arrival: Operation,
    parties: u32,
    lease: Terms,
    has_timeout: bool,
    should_open: SetOnce<()>,
    /// Set when the caller leaves.
    should_leave: SetOnce<PendingLeave>,
}

/// Makes the exit of the process, and the keeper's queries of the barrier, wait for the request to leave.
///
/// They wait until the heartbeat is dropped.
struct PendingLeave {
    _unflushed: Option<Unflushed>,
    _release: PendingRelease,
}

impl BarrierHeartbeat {
    /// Takes part in the round until it ends, the caller leaves or the keeper closes. Sends the progress to `report`.
    async fn run(&self, report: &watch::Sender<RoundProgress>) {
        // The branch for leaving comes first. If the caller is gone before the task starts, the arrival must not be
        // sent, because it could complete the round and let the others proceed.
        let result = tokio::select! {
            biased;
            _ = self.should_leave.wait() => {
                if let Some(progress) = self.leave().await {
                    report.send_replace(progress);
                }
                return;
            }
            () = self.core.closes() => Err(Error::Closed),
            result = self.participate(report) => result,
        };

        // After these results the participant is in no round on the server: its round has opened or broken, or its
        // arrival was rejected. After any other error it may still be in one. It then leaves, so that the others need
        // not wait for its lease to expire.
        let is_unregistered = matches!(
            result,
            Ok(_) | Err(Error::BarrierBroken { .. } | Error::Invalid { .. } | Error::WrongKind { .. })
        );
        report.send_replace(RoundProgress::Ended(result));
        if !is_unregistered {
            self.leave().await;
        }
    }

    /// Arrives, then sends heartbeats until the round ends.
    async fn participate(&self, report: &watch::Sender<RoundProgress>) -> Result<BarrierSeat, Error> {
        let core = &self.core;
        let target = &self.arrival.target;
        let lease_ms = self.lease.milliseconds;

        // At its wait timeout the caller sets `should_leave`, and `run` then drops this future.
        let mut watch = Watch::new(core, target, None);
        let mut operation = self.arrival.clone();
        loop {
            let seen = watch.signal_counts();
            let sent = core.clock_now();
            let state = self.ask(&operation).await;
            let state = state.map_err(|error| error.into_error("waiting", target))?;

            let (progress, time_left_ms) = match state {
                ParticipantState::Opened(seat) => return Ok(seat),
                ParticipantState::Broken | ParticipantState::Left => return Err(self.broken()),
                ParticipantState::OtherParties(stored) => {
                    let detail = format!(
                        "the barrier expects {stored} participants, not {}; pass the same number everywhere, or \
                         reset the barrier",
                        self.parties
                    );
                    return Err(Error::invalid(InvalidInput::Parties, detail));
                }
                ParticipantState::Waiting { time_left_ms, .. } | ParticipantState::Full { time_left_ms } => {
                    (RoundProgress::Waiting, time_left_ms)
                }
                ParticipantState::Acting(seat) => (RoundProgress::Acting(seat), None),
            };
            report.send_replace(progress);

            if !matches!(state, ParticipantState::Full { .. }) {
                operation.action = Action::Barrier(BarrierAction::Heartbeat { lease_ms });
            }

            // The next request is due when this lease needs renewal, or just after the earliest lease of any
            // participant expires (`time_left_ms`). An expiry breaks the round, but sends no signal.
            let expiry = time_left_ms.map_or(Duration::MAX, |ms| Duration::from_millis(ms.saturating_add(1)));
            tokio::select! {
                biased;
                () = self.should_open.wait(), if matches!(state, ParticipantState::Acting(_)) => {
                    operation.action = Action::Barrier(BarrierAction::Open { lease_ms });
                }
                paused = watch.pause(seen, Busy::until(time_left_ms)) => paused?,
                () = core.sleep_until(sent.plus(self.lease.renewal_period().min(expiry))) => {}
            }
        }
    }

    /// Sends an operation, and retries it until the server replies or the retry deadline passes.
    async fn ask(&self, operation: &Operation) -> Result<ParticipantState, StepError> {
        let core = &self.core;
        let mut retry_deadline = core.settings.retry_deadline(WaitTimeout::Unlimited, core.clock_now());
        if self.has_timeout {
            // Such a caller ends the retries itself, by leaving.
            retry_deadline.silence = None;
        }

        let answer = operate_until(core, StepOrigin::Background, operation.clone(), retry_deadline).await;
        let answer = answer.map_err(|failures| failures.error_at(core.clock_now()))?;
        Ok(answer.reply.participant_state())
    }

    /// Leaves the barrier, and returns how the round ended if the server replies.
    ///
    /// Revoking a lock takes releases until no delayed acquire can run any more. Here one reply is enough, because the
    /// server remembers that the participant has left, and does not admit its delayed arrival.
    async fn leave(&self) -> Option<RoundProgress> {
        let core = &self.core;
        let target = &self.arrival.target;
        let lease_ms = self.lease.milliseconds;

        // Count this as a revocation, so that a closing keeper waits for it.
        let _running = core.revocations.begin();

        let leave = Operation::new(
            target,
            Action::Barrier(BarrierAction::Leave { lease_ms }),
            &self.arrival.idempotency_key,
        );
        let retry_deadline = RetryDeadline::until(core.latest_expiry(lease_ms), core.clock_now());
        let server = core.server_of(&target.name);
        let _slot = server.slot(RequestClass::Release).await;

        match operate_until(core, StepOrigin::Background, leave.clone(), retry_deadline).await {
            Ok(answer) => Some(match answer.reply.participant_state() {
                ParticipantState::Opened(seat) => RoundProgress::Ended(Ok(seat)),
                // `Broken` normally means that the round had broken before this participant left. But if an earlier
                // request to leave got no reply (`is_open`), this participant may have broken the round itself. That
                // case counts as `Left`.
                ParticipantState::Broken if !leave.requests.is_open() => RoundProgress::Ended(Err(self.broken())),
                _ => RoundProgress::Left,
            }),
            // The retries have lasted for the whole lease, so the participant has expired on the server.
            Err(FailureStreak { error, .. }) if error.is_transient() => None,
            Err(FailureStreak { error, .. }) => {
                let error = error.into_error("leaving", target);
                tracing::warn!(name = %target.name, %error, "cannot leave the barrier before the lease expires");
                None
            }
        }
    }

    fn broken(&self) -> Error {
        Error::BarrierBroken {
            name: self.arrival.target.name.to_string(),
        }
    }
}
