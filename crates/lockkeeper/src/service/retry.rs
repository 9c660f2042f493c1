//! The retry loop for steps, and the rules for reporting a server as unreachable.

use std::time::Duration;

use super::{Core, Settings};
use crate::base::backoff::Backoff;
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::engine::{Answer, Cause, Lane, NO_REPLY_AFTER, Step, StepError, TypedStep};
use crate::error::Refusal;

/// How often a request that arrived too late is retried without a pause. The first retry usually succeeds.
const MAX_LATE_RETRIES: u32 = 3;

const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(5);
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Performs a step, and retries transient failures up to `until`.
///
/// `step` builds each request. At least one request is sent.
pub(crate) async fn ask_until<S: TypedStep>(
    core: &Core,
    lane: Lane,
    name: &Name,
    until: Moment,
    step: impl Fn() -> S,
) -> Result<Answer<S::Reply>, FailureStreak> {
    let mut backoff = None;
    let mut late_retries = 0;
    let mut failures = None;
    loop {
        let sent = core.clock_now();
        let left = until.since(sent).max(Duration::from_millis(1));
        let limit = left.min(core.settings.response_limit);
        let step = step().into();
        let is_acquire = matches!(step, Step::Acquire(_));
        // The error of a single renewal is inside the reply, so the reply is unpacked before deciding to retry.
        let error = match core.engine.perform(lane, step, limit).await.and_then(Answer::of::<S>) {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let now = core.clock_now();
        let again = match error.cause {
            // An earlier error says more. Waiters make a new attempt, with a new owner id.
            Cause::Revoked => return Err(failures.unwrap_or(FailureStreak::of(error, sent, now))),
            Cause::Late if late_retries < MAX_LATE_RETRIES => {
                late_retries += 1;
                continue;
            }
            // A returning replica needs a second or two. Waiters make a new attempt later; other callers fail now.
            Cause::Refused(Refusal::Durability, _) if is_acquire => until,
            _ => now.plus(
                backoff
                    .get_or_insert_with(|| Backoff::new(FIRST_RETRY_PAUSE, MAX_RETRY_PAUSE))
                    .next(),
            ),
        };
        // If the retry would come too late, fail now instead of sleeping first.
        let is_last = !error.is_transient() || again >= until;
        let streak = FailureStreak::of(error, sent, now).after(failures.take(), &core.settings, now);
        if is_last {
            return Err(streak);
        }
        tracing::debug!(name = %name, error = ?streak.error, "retrying a request");
        failures = Some(streak);
        core.sleep_until(again).await;
    }
}

/// Consecutive failed requests.
#[derive(Clone, Debug)]
pub(crate) struct FailureStreak {
    /// When the first of them was sent.
    pub(super) sent: Moment,
    /// When the last backlog showed that the server was answering.
    backlog_at: Option<Moment>,
    /// The latest error that explains the failure.
    pub(crate) error: StepError,
}

impl FailureStreak {
    /// One request that was sent at `sent` and has failed by `now`.
    pub(super) fn of(error: StepError, sent: Moment, now: Moment) -> Self {
        let backlog_at = (error.cause == Cause::Backlog).then_some(now);
        Self {
            sent,
            backlog_at,
            error,
        }
    }

    /// Since when the server may have been unavailable.
    pub(super) fn since(&self) -> Moment {
        self.backlog_at.unwrap_or(self.sent)
    }

    /// Joins these requests, which have failed by `now`, to the `earlier` ones.
    pub(super) fn after(self, earlier: Option<Self>, settings: &Settings, now: Moment) -> Self {
        let Some(mut streak) = earlier else { return self };
        streak.backlog_at = streak.backlog_at.max(self.backlog_at);
        let ends_a_silence = self.backlog_at.is_some() && matches!(streak.error.cause, Cause::NoReply(..));
        if ends_a_silence || is_long_silence(settings, now.since(self.since())) {
            streak.error.cause = self.error.cause.clone();
        }
        streak.error.follow_with(self.error);
        streak
    }
}

/// Whether an error shows that the server is unavailable.
///
/// A missing reply counts only after a long silence, because the client or the server may just be busy.
pub(super) fn is_outage(settings: &Settings, error: &StepError, silent_for: Duration) -> bool {
    !error.is_inconclusive() || is_long_silence(settings, silent_for)
}

/// Whether `silent_for` is longer than a reply normally takes.
pub(super) fn is_long_silence(settings: &Settings, silent_for: Duration) -> bool {
    silent_for >= NO_REPLY_AFTER.min(settings.response_limit)
}

#[cfg(all(test, repository))]
mod tests {
    use super::*;
    use crate::error::Effect;

    #[test]
    fn an_outage_counts_from_the_last_backlog() {
        let (settings, at) = (Settings::default(), |seconds: u64| {
            Moment::from_nanos(seconds * 1_000_000_000)
        });
        let silence = Cause::no_reply("answer", "host", Duration::from_secs(2));
        let mut streak = None;
        for (cause, sent, since) in [
            (&silence, 1, 1),
            (&Cause::Backlog, 3, 5),
            (&silence, 5, 5),
            (&silence, 7, 5),
        ] {
            let error = StepError::possible(cause.clone());
            let next = FailureStreak::of(error, at(sent), at(sent + 2)).after(streak.take(), &settings, at(sent + 2));
            assert_eq!((next.since(), &next.error.cause), (at(since), cause));
            streak = Some(next);
        }
    }

    #[test]
    fn a_briefly_missing_reply_does_not_hide_a_refusal() {
        let (settings, now) = (Settings::default(), Moment::from_nanos(1));
        let silent_for = |millis| StepError::possible(Cause::no_reply("answer", "host", Duration::from_millis(millis)));
        let refused = StepError::none(Cause::Refused(Refusal::NotReady, "LOADING".to_owned()));
        let after = |known: Option<&FailureStreak>, error: &StepError| {
            FailureStreak::of(error.clone(), now, now).after(known.cloned(), &settings, now)
        };

        let slow = after(None, &silent_for(3));
        assert_eq!(after(Some(&slow), &refused).error.cause, refused.cause);

        let first = after(None, &refused);
        let then_slow = after(Some(&first), &silent_for(3)).error;
        assert_eq!((then_slow.cause, then_slow.effect), (refused.cause, Effect::Possible));
        assert_eq!(after(Some(&first), &silent_for(2_000)).error, silent_for(2_000));
    }
}
