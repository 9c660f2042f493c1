//! The retry loop for steps, and the rules for reporting a server as unreachable.

use std::sync::Arc;
use std::time::Duration;

use super::{Core, Settings};
use crate::base::backoff::Backoff;
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::engine::{Answer, Cause, Lane, NO_REPLY_AFTER, Step, StepError, TypedStep};
use crate::error::{Effect, Refusal};

/// How often a request that missed its use-by time is retried without a pause.
///
/// The refusal updates the client's estimate of the server's time, so the first retry usually succeeds.
const MAX_LATE_RETRIES: u32 = 3;

/// Performs a step, and retries transient failures up to `until`.
///
/// `step` builds each request. At least one request is sent.
pub(crate) async fn ask_until<S: TypedStep>(
    core: &Core,
    lane: Lane,
    name: &Name,
    until: Moment,
    step: impl Fn() -> S,
) -> Result<Answer<S::Reply>, StepError> {
    let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));
    let mut late_retries = 0;
    let mut failures = None;
    loop {
        let sent = core.clock_now();
        let left = until.since(sent).max(Duration::from_millis(1));
        let limit = left.min(core.settings.response_limit);
        let step = step().into();
        let acquiring = match &step {
            Step::Acquire(step) => Some(Arc::clone(&step.requests)),
            _ => None,
        };
        // The error of a single renewal is inside the reply, so the reply is unpacked before deciding to retry.
        let error = match core.engine.perform(lane, step, limit).await.and_then(Answer::of::<S>) {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let now = core.clock_now();
        let again = match error.cause {
            // Waiters make a new attempt, with a new owner id.
            _ if acquiring.as_ref().is_some_and(|requests| requests.is_retired()) => until,
            Cause::Late if late_retries < MAX_LATE_RETRIES => {
                late_retries += 1;
                continue;
            }
            // A returning replica needs a second or two. Waiters make a new attempt later; other callers fail now.
            Cause::Refused(Refusal::Durability, _) if acquiring.is_some() => until,
            Cause::Quarantined { left } => now.plus(left),
            _ => now.plus(backoff.next()),
        };
        // If the retry would come too late, fail now instead of sleeping first.
        let is_last = !error.is_transient() || again >= until;
        let streak = FailureStreak::after(&core.settings, failures.take(), error, sent, now);
        if is_last {
            return Err(streak.error);
        }
        tracing::debug!(name = %name, error = ?streak.error, "retrying a request");
        failures = Some(streak);
        core.sleep_until(again).await;
    }
}

/// Consecutive failed requests.
#[derive(Clone, Debug)]
pub(super) struct FailureStreak {
    /// When the first of them was sent.
    pub(super) since: Moment,
    /// The latest error that explains the failure.
    pub(super) error: StepError,
}

impl FailureStreak {
    /// Adds a request that was sent at `sent` and has failed by `now`.
    ///
    /// A briefly missing reply does not replace an error from the server. If an earlier request may have taken effect,
    /// the combined error says so too.
    pub(super) fn after(
        settings: &Settings,
        streak: Option<Self>,
        error: StepError,
        sent: Moment,
        now: Moment,
    ) -> Self {
        let Some(mut streak) = streak else {
            return Self { since: sent, error };
        };
        if error.effect == Effect::Possible {
            streak.error.effect = Effect::Possible;
        }
        if is_outage(settings, &error, now.since(sent)) || streak.error.is_inconclusive() {
            streak.error.cause = error.cause;
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_briefly_missing_reply_does_not_hide_a_refusal() {
        let (settings, now) = (Settings::default(), Moment::from_nanos(1));
        let silent_for = |millis| StepError::possible(Cause::NoReply("answer", Duration::from_millis(millis)));
        let refused = StepError::none(Cause::Refused(Refusal::NotReady, "LOADING".to_owned()));
        let after = |known: Option<&FailureStreak>, error: &StepError| {
            FailureStreak::after(&settings, known.cloned(), error.clone(), now, now)
        };

        let slow = after(None, &silent_for(3));
        assert_eq!(after(Some(&slow), &refused).error.cause, refused.cause);

        let first = after(None, &refused);
        let then_slow = after(Some(&first), &silent_for(3)).error;
        assert_eq!((then_slow.cause, then_slow.effect), (refused.cause, Effect::Possible));
        assert_eq!(after(Some(&first), &silent_for(2_000)).error, silent_for(2_000));
    }
}
