//! The retry loop for steps.

use std::sync::Arc;
use std::time::Duration;

use super::Core;
use super::outage::{FailureStreak, Patience};
use crate::base::backoff::Backoff;
use crate::base::lease::DEFAULT_LEASE;
use crate::base::name::Name;
use crate::base::pace::{LIMITS_PER_LEASE, ReplyPace};
use crate::engine::{Acquire, Answer, Cause, Lane, Operation, Step, TypedStep};
use crate::error::{Effect, Refusal};

/// How often a request that arrived too late is retried without a pause. The first retry usually succeeds.
const MAX_LATE_RETRIES: u32 = 3;

/// A request is *overtaken* if it times out while the server answers others. After this many, a step that is not for a
/// hold gets the longest time limits, because the server may always need longer for it.
const OVERTAKEN_BEFORE_LONG_LIMITS: u32 = 2;

/// After this many, such a step fails unless it has a deadline. Otherwise its caller could wait for ever.
const MAX_OVERTAKEN: u32 = 12;

/// A request that is still pending this long after its time limit shows that the client was paused.
const PAUSED_AFTER: Duration = Duration::from_secs(1);

const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(5);
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Performs a step, and retries transient failures for as long as the `patience` lasts.
///
/// `step` builds each request. At least one request is sent.
pub(crate) async fn ask_until<S: TypedStep>(
    core: &Core,
    lane: Lane,
    name: &Name,
    mut patience: Patience,
    step: impl Fn() -> S,
) -> Result<Answer<S::Reply>, FailureStreak> {
    let mut backoff = None;
    let (mut late_retries, mut overtaken) = (0, 0);
    let mut failures = None::<FailureStreak>;
    let own_pace = ReplyPace::new();
    let started = core.clock_now();
    let (mut sent, mut may_have_run) = (started, false);
    let can_starve = patience.depends_on_silence();
    loop {
        let waited = sent.since(started);
        let left = patience.end().since(sent).max(Duration::from_millis(1));
        let step = step().into();
        let is_acquire = matches!(step, Step::Acquire(_));
        let (requests, lease) = match &step {
            Step::Acquire(step) => (Some(Arc::clone(&step.requests)), Duration::from_millis(step.lease)),
            Step::Renew(steps) if steps.len() == 1 => (
                Some(Arc::clone(&steps[0].requests)),
                Duration::from_millis(steps[0].longest),
            ),
            Step::Operate(step) => (None, pacing_lease(step.action.lease(), waited, overtaken)),
            _ => (None, pacing_lease(None, waited, overtaken)),
        };
        let pace = requests.as_ref().map_or(&own_pace, |requests| &requests.pace);
        let limit = left.min(pace.limit(core.settings.response_limit, lease));
        let overdue = sent.plus(limit).plus(PAUSED_AFTER);
        if let Step::Acquire(Acquire { requests, .. }) | Step::Operate(Operation { requests, .. }) = &step {
            requests.send_by.set(overdue);
        }
        let result = core.send::<S>(lane, name, step, limit).await;
        pace.note(core.clock_now().since(sent));
        let mut error = match result {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        may_have_run |= error.effect == Effect::Possible;
        if may_have_run {
            error.effect = Effect::Possible;
            patience = patience.at_most(sent.plus(patience.repeat_window));
        }
        let (now, mut answered) = (core.clock_now(), core.last_answer(&core.server_of(name)));
        // A paused client has missed the time limit by its own fault, so the server's silence starts anew.
        if now > overdue {
            answered = now;
            if error.cause == Cause::Late {
                error.cause = Cause::no_reply("answer", &core.settings.servers, limit);
            }
        }
        if error.silence().is_some() {
            patience = patience.after_answer(answered);
            overtaken += u32::from(requests.is_none() && answered > sent);
        }
        let until = patience.end();
        let again = match error.cause {
            // An earlier error says more. Waiters make a new attempt, with a new owner id.
            Cause::Revoked => return Err(failures.unwrap_or(FailureStreak::of(error, sent, answered))),
            Cause::Late if late_retries < MAX_LATE_RETRIES && now < patience.deadline => {
                late_retries += 1;
                sent = now;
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
        let is_starved = overtaken >= MAX_OVERTAKEN && can_starve;
        // If the retry would come too late, fail now instead of sleeping first.
        let is_last = !error.is_transient() || again >= until.min(patience.last_retry) || is_starved;
        // A server that refuses may be slow at that. Only a request that had its whole time shows that it fell silent.
        let was_cut_short = is_last && error.silence().is_some() && limit < core.settings.response_limit;
        if was_cut_short && let Some(cause @ Cause::Refused(refusal, _)) = failures.as_ref().map(|streak| &streak.error.cause)
            // A server that has answered another request is ready again.
            && (*refusal != Refusal::NotReady || answered <= sent)
        {
            error.cause = cause.clone();
        }
        let streak = FailureStreak::of(error, sent, answered).after(failures.take());
        if is_last {
            return Err(streak);
        }
        tracing::debug!(name = %name, error = ?streak.error, "retrying a request");
        core.sleep_until(again).await;
        // The caller may have been paused for so long that the server would not recognise a retry.
        sent = core.clock_now();
        if sent >= patience.deadline {
            return Err(streak);
        }
        failures = Some(streak);
    }
}

/// The lease that bounds the time limits of a step that is not for a hold.
fn pacing_lease(own: Option<Duration>, waited: Duration, overtaken: u32) -> Duration {
    match own {
        _ if overtaken < OVERTAKEN_BEFORE_LONG_LIMITS => own.unwrap_or(DEFAULT_LEASE),
        Some(lease) if waited < lease => {
            // A participant's heartbeat begins after a third of its lease. One request may use half of what is left.
            let longest_limit = (lease * 2 / 3).saturating_sub(waited) / 2;
            lease.max(longest_limit * LIMITS_PER_LEASE)
        }
        _ => Duration::MAX,
    }
}
