use std::time::Duration;

use super::core::{Core, Settings};
use super::waiting::sleep_until;
use crate::base::backoff::Backoff;
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::engine::{Answer, Cause, Lane, NO_REPLY_AFTER, StepError, TypedStep};
use crate::error::Effect;

/// How often a request that the server refused as too late is repeated at once: the first repeat knows the server's time.
const LATE_REPEATS: u32 = 3;

/// Performs a step until it is answered, fails for good, or `until` has come. At least one request is sent.
///
/// `step` makes each request. `is_final` says which failures end it although they may pass by themselves.
pub(crate) async fn ask_until<S: TypedStep>(
    core: &Core,
    lane: Lane,
    name: &Name,
    until: Moment,
    is_final: fn(&StepError) -> bool,
    step: impl Fn() -> S,
) -> Result<Answer<S::Reply>, StepError> {
    let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));
    let mut late = 0;
    let mut trouble = None;
    loop {
        let asked = core.clock_now();
        let left = until.since(asked).max(Duration::from_millis(1));
        let limit = left.min(core.settings.response_limit);
        let error = match core.engine.ask(lane, step(), limit).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        if matches!(error.cause, Cause::Late) {
            late += 1;
            if late <= LATE_REPEATS {
                continue;
            }
        }
        // What takes longer than the caller waits is reported at once.
        let pause = match error.cause {
            Cause::Quarantined { left } => left,
            _ => backoff.next(),
        };
        let again = core.clock_now().plus(pause);
        let is_last = !error.is_transient() || is_final(&error) || again >= until;
        let known = Trouble::after(&core.settings, trouble.take(), error, asked, core.clock_now());
        if is_last {
            return Err(known.error);
        }
        tracing::debug!(name = %name, error = ?known.error, "repeating a request");
        trouble = Some(known);
        sleep_until(core, again).await;
    }
}

/// Whether a failure shows that the server is unreachable. A missing reply does only after a while, since the client or the server may be
/// busy; `silent_for` is how long this caller has had none.
pub(crate) fn is_outage(settings: &Settings, error: &StepError, silent_for: Duration) -> bool {
    !error.is_inconclusive() || is_silence(settings, silent_for)
}

/// What keeps attempts from an answer: there was none since `since`.
#[derive(Clone, Debug)]
pub(crate) struct Trouble {
    pub(crate) since: Moment,
    /// The last failure that says why.
    pub(crate) error: StepError,
}

impl Trouble {
    /// What is known after one more attempt, begun at `began` and failed by now. A reply that is not there yet says less than the
    /// server's own word before it, and what an earlier attempt may have done, a later failure does not undo.
    pub(crate) fn after(
        settings: &Settings,
        known: Option<Self>,
        error: StepError,
        began: Moment,
        now: Moment,
    ) -> Self {
        let Some(known) = known else {
            return Self { since: began, error };
        };
        let says_why = is_outage(settings, &error, now.since(began)) || known.error.is_inconclusive();
        let effect = match known.error.effect {
            Effect::Possible => Effect::Possible,
            Effect::None => error.effect,
        };
        let cause = if says_why { error.cause } else { known.error.cause };
        Self {
            since: known.since,
            error: StepError { cause, effect },
        }
    }
}

/// Why a wait that ended at `end` was in vain, if the server was not there: its last trouble, or a request without a reply since `asked`.
pub(crate) fn outage(
    settings: &Settings,
    trouble: Option<&Trouble>,
    asked: Option<Moment>,
    end: Moment,
) -> Option<StepError> {
    if let Some(Trouble { since, error }) = trouble
        && is_outage(settings, error, end.since(*since))
    {
        return Some(error.clone());
    }
    let silent_for = end.since(asked?);
    is_silence(settings, silent_for).then(|| StepError::possible(Cause::NoReply("answer", silent_for)))
}

/// Whether this is longer than a reply usually takes.
fn is_silence(settings: &Settings, silent_for: Duration) -> bool {
    silent_for >= NO_REPLY_AFTER.min(settings.response_limit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Refusal;

    #[test]
    fn a_reply_that_is_not_there_yet_hides_no_refusal() {
        let (settings, now) = (Settings::default(), Moment::from_nanos(1));
        let silent_for = |millis| StepError::possible(Cause::NoReply("answer", Duration::from_millis(millis)));
        let refused = StepError::none(Cause::Refused(Refusal::NotReady, "LOADING".to_owned()));
        let after = |known: Option<&Trouble>, error: &StepError| {
            Trouble::after(&settings, known.cloned(), error.clone(), now, now)
        };

        let slow = after(None, &silent_for(3));
        assert_eq!(after(Some(&slow), &refused).error.cause, refused.cause);

        let first = after(None, &refused);
        let then_slow = after(Some(&first), &silent_for(3)).error;
        assert_eq!((then_slow.cause, then_slow.effect), (refused.cause, Effect::Possible));
        assert_eq!(after(Some(&first), &silent_for(2_000)).error, silent_for(2_000));
    }
}
