//! Applies the [policy of time limits](crate::base::timeouts): repeats a step, and decides why a call has failed.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::{Core, lock};
use crate::base::clock::Moment;
use crate::base::timeouts::{Backoff, NO_REPLY_AFTER, RetryDeadline, RETRY_WINDOW, ReplyPace};
use crate::base::name::Name;
use crate::engine::{Answer, Cause, ConnectionKind, Step, StepError, Target, TypedStep};
use crate::error::{Effect, Error};

/// The consecutive failed requests of one call, or of one wait queue.
#[derive(Clone, Debug)]
pub(crate) struct FailureStreak {
    /// When the first of them was sent.
    pub(super) sent: Moment,
    /// The last answer to others during a silence of the streak. The server was then only slow.
    answered: Moment,
    /// The latest error that explains the failure.
    pub(crate) error: StepError,
}

impl FailureStreak {
    /// One request that was sent at `sent`, to a server whose last answer to any request came at `answered`.
    pub(super) fn of(error: StepError, sent: Moment, answered: Moment) -> Self {
        let answered = error.silence().map_or(Moment::ZERO, |_| answered);
        Self { sent, answered, error }
    }

    /// Joins these requests to the `earlier` ones.
    pub(super) fn after(self, earlier: Option<Self>) -> Self {
        let Some(mut streak) = earlier else { return self };
        streak.answered = streak.answered.max(self.answered);
        streak.error.follow_with(self.error);
        streak
    }

    /// Since when the server has been unavailable.
    pub(super) fn since(&self) -> Moment {
        self.answered.max(self.sent)
    }

    /// The error for a caller that gives up `now`. A timeout covers the whole streak instead of its last request.
    pub(super) fn error_at(&self, now: Moment) -> StepError {
        let mut error = self.error.clone();
        if let Cause::NoReply(_, silence) = &mut error.cause {
            *silence = now.since(self.since()).max(*silence);
        }
        error
    }
}

impl Core {
    /// Performs a step, and repeats it after each error that `is_retried` accepts, while the `patience` lasts.
    ///
    /// `step` builds each request. At least one request is sent.
    pub(crate) async fn ask_until<S: TypedStep>(
        &self,
        connection_kind: ConnectionKind,
        name: &Name,
        mut retry_deadline: RetryDeadline,
        is_retried: fn(&StepError) -> bool,
        step: impl Fn() -> S,
    ) -> Result<Answer<S::Reply>, FailureStreak> {
        let mut backoff = Backoff::new();
        let mut failures = None::<FailureStreak>;
        let own_pace = ReplyPace::new();
        let mut sent = self.clock_now();
        loop {
            let step: Step = step().into();
            let must_be_recognised = step.must_be_recognised();
            let requests = step.requests().map(Arc::clone);
            let pace = requests.as_ref().map_or(&own_pace, |requests| &requests.pace);
            let left = retry_deadline.end().since(sent).max(Duration::from_millis(1));
            let timeout = left.min(pace.timeout(self.settings.response_timeout, step.lease()));
            if let Some(requests) = &requests {
                requests.send_by.set(sent.plus(timeout.max(NO_REPLY_AFTER)));
            }
            let result = self.send::<S>(connection_kind, name, step, timeout).await;
            let now = self.clock_now();
            pace.note(now.since(sent));
            let error = match result {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if error.is_transient() {
                *lock(&self.last_failure) = Some(error.clone());
            }
            let is_revoked = error.cause == Cause::Revoked;
            let streak = self.add_failure(name, failures, error, sent, timeout);
            retry_deadline.note_answer(streak.answered);
            if must_be_recognised && streak.error.effect == Effect::Possible {
                // A later repeat could arrive when the server has forgotten this request.
                retry_deadline = retry_deadline.at_most(sent.plus(RETRY_WINDOW));
            } else if retry_deadline.deadline == Moment::MAX && streak.answered > sent {
                // The server may answer every request in time but this one.
                retry_deadline = retry_deadline.at_most(now.plus(RETRY_WINDOW));
            }
            // The owner id of a revoked attempt cannot be sent again.
            if is_revoked || !is_retried(&streak.error) {
                return Err(streak);
            }
            tracing::debug!(name = %name, error = ?streak.error, "retrying a request");
            self.sleep_until(now.plus(backoff.next()).min(retry_deadline.end())).await;
            sent = self.clock_now();
            if sent >= retry_deadline.end() {
                return Err(streak);
            }
            failures = Some(streak);
        }
    }

    /// Adds the error of a request that was sent at `sent` with this `limit` to the `earlier` ones.
    fn add_failure(
        &self,
        name: &Name,
        earlier: Option<FailureStreak>,
        error: StepError,
        sent: Moment,
        timeout: Duration,
    ) -> FailureStreak {
        let was_cut_short = error.silence().is_some() && timeout < self.settings.response_timeout;
        // Neither of these errors says as much about the server as the one before.
        let kept = earlier.as_ref().map(|earlier| earlier.error.cause.clone());
        let kept =
            kept.filter(|kept| error.cause == Cause::Revoked || was_cut_short && matches!(kept, Cause::Refused(..)));
        let mut streak = FailureStreak::of(error, sent, self.last_answer(name)).after(earlier);
        streak.error.cause = kept.unwrap_or(streak.error.cause);
        // A request that ends this late shows that the process was paused, which is no silence of the server.
        let now = self.clock_now();
        if now.since(sent) > timeout + NO_REPLY_AFTER {
            streak.answered = now;
        }
        streak
    }

    /// Performs a step once, and records that the server has answered.
    pub(super) async fn send<S: TypedStep>(
        &self,
        connection_kind: ConnectionKind,
        name: &Name,
        step: Step,
        timeout: Duration,
    ) -> Result<Answer<S::Reply>, StepError> {
        // The error of a single renewal is inside the reply.
        let answer = self.engine.perform(connection_kind, step, timeout).await?.of::<S>()?;
        self.server_of(name).note_answer(self.clock_now());
        Ok(answer)
    }

    /// Waits for `work`, which depends on other requests to the server of `name`. Their answers extend the `patience`.
    ///
    /// # Errors
    /// At the end of the patience, that the server did not send the `missing` reply.
    pub(super) async fn wait_while_answered<T>(
        &self,
        name: &Name,
        missing: &str,
        retry_deadline: &mut RetryDeadline,
        work: impl Future<Output = T>,
    ) -> Result<T, FailureStreak> {
        let (mut work, since) = (pin!(work), retry_deadline.since);
        loop {
            let output = self.timeout_at(retry_deadline.end(), &mut work).await;
            retry_deadline.note_answer(self.last_answer(name));
            // Requests that time out also let the work end. One more request could then only be abandoned.
            let now = self.clock_now();
            if now >= retry_deadline.end() {
                let cause = Cause::no_reply(missing, &self.settings.servers, now.since(retry_deadline.since));
                return Err(FailureStreak::of(StepError::none(cause), since, retry_deadline.since));
            } else if let Some(output) = output {
                return Ok(output);
            }
        }
    }

    /// The error of a call that began at `started`, and has reached its deadline.
    ///
    /// `failures` describes its requests that have failed or are unanswered.
    pub(super) fn deadline_error(
        &self,
        target: &Target,
        doing: &'static str,
        started: Moment,
        failures: Option<FailureStreak>,
        was_busy: bool,
    ) -> Error {
        let (now, answered) = (self.clock_now(), self.last_answer(&target.name));
        // A waiter sends few requests, and one slow reply says little about a server that has answered during the call.
        let mut long_silence = self.settings.response_timeout;
        if answered <= started {
            long_silence = long_silence.min(NO_REPLY_AFTER);
        }
        let is_outage = |failures: &FailureStreak| {
            failures.error.silence().is_none() || now.since(failures.since().max(answered)) >= long_silence
        };
        match failures.filter(is_outage) {
            Some(failures) => failures.error_at(now).into_error(doing, target),
            None => Error::TimedOut {
                name: target.name.to_string(),
                waited: now.since(started),
                was_busy,
                held_by: self.last_seen_holder(target),
                is_unset: false,
            },
        }
    }
}
