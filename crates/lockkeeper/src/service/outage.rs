//! Decides whether a server is unavailable, or only busy. Nothing here reads a clock or sends a request.
//!
//! One rule holds throughout: a silence counts from the server's last answer to *any* request of the keeper.
//!
//! - [`Patience`] says how long a call goes on retrying, and [`FailureStreak`] since when it has been failing.
//! - [`ServerHealth`] says whether a call that reaches its time limit reports an outage or a timeout.

use std::time::Duration;

use super::Settings;
use crate::base::clock::Moment;
use crate::engine::{Cause, NO_REPLY_AFTER, StepError};

/// Failures belong to one outage if they are at most this far apart. It exceeds the longest pause before a retry.
const MAX_GAP: Duration = Duration::from_millis(1_500);

/// How long a call waits for an answer: through a silence of `span` after `since`, and never beyond `deadline`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    pub(super) since: Moment,
    pub(super) span: Duration,
    pub(super) deadline: Moment,
    /// No retry is sent after this, although a reply may still be awaited.
    pub(super) last_retry: Moment,
    /// The call ends this long after its first request that may have run, before the server forgets that request.
    pub(super) repeat_window: Duration,
}

impl Patience {
    /// Lasts for as long as the server answers others.
    pub(crate) const fn for_silence(span: Duration, since: Moment) -> Self {
        Self {
            since,
            span,
            deadline: Moment::MAX,
            last_retry: Moment::MAX,
            repeat_window: Duration::MAX,
        }
    }

    /// Ends at `deadline`, whatever the server does.
    pub(crate) fn until(deadline: Moment) -> Self {
        Self::for_silence(Duration::ZERO, deadline).at_most(deadline)
    }

    pub(super) fn at_most(mut self, deadline: Moment) -> Self {
        self.deadline = self.deadline.min(deadline);
        self
    }

    /// Starts the silence anew at an answer of the server.
    pub(super) fn after_answer(mut self, answered: Moment) -> Self {
        self.since = self.since.max(answered);
        self
    }

    /// Whether only a silence can end the call. One that lasts [`until`](Self::until) the end of time is cancelled.
    pub(super) fn depends_on_silence(&self) -> bool {
        self.deadline == Moment::MAX && self.since < Moment::MAX
    }

    /// When the call gives up, unless the server answers before.
    pub(super) fn end(&self) -> Moment {
        self.since.plus(self.span).min(self.deadline)
    }
}

/// The consecutive failed requests of one call, or of one wait queue.
#[derive(Clone, Debug)]
pub(crate) struct FailureStreak {
    /// When the first of them was sent.
    pub(super) sent: Moment,
    /// The last answer to others during a silence of the streak.
    busy_at: Option<Moment>,
    /// The latest error that explains the failure.
    pub(crate) error: StepError,
}

impl FailureStreak {
    /// One request that was sent at `sent`, to a server whose last answer to any request came at `answered`.
    pub(super) fn of(error: StepError, sent: Moment, answered: Moment) -> Self {
        let busy_at = error.silence().map(|_| answered);
        Self { sent, busy_at, error }
    }

    /// Joins these requests to the `earlier` ones.
    pub(super) fn after(self, earlier: Option<Self>) -> Self {
        let Some(mut streak) = earlier else { return self };
        streak.busy_at = streak.busy_at.max(self.busy_at);
        streak.error.follow_with(self.error);
        streak
    }

    /// Since when the server has been unavailable.
    pub(super) fn since(&self) -> Moment {
        self.busy_at.map_or(self.sent, |busy_at| busy_at.max(self.sent))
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

/// What the requests of one keeper have shown about one server.
///
/// Only a request that is being polled reports here. So a caller that does not read its reply proves no silence.
#[derive(Clone, Debug)]
pub(super) struct ServerHealth {
    answered: Moment,
    trouble: Option<Trouble>,
}

/// A time after the last answer, during which requests failed or waited.
#[derive(Clone, Debug)]
struct Trouble {
    since: Moment,
    until: Moment,
    error: Option<StepError>,
}

impl ServerHealth {
    pub(super) const fn new() -> Self {
        Self {
            answered: Moment::ZERO,
            trouble: None,
        }
    }

    /// Records an answer to any request.
    pub(super) fn answered(&mut self, at: Moment) {
        if at > self.answered {
            self.answered = at;
            self.trouble.take_if(|trouble| trouble.until <= at);
            if let Some(trouble) = &mut self.trouble {
                trouble.since = trouble.since.max(at);
            }
        }
    }

    /// Records that a request had no answer from `sent` to `until`. It has ended with `error`, or else still waits.
    pub(super) fn unanswered(&mut self, sent: Moment, until: Moment, error: Option<&StepError>) {
        let since = sent.max(self.answered);
        if until < since {
            return;
        }
        self.trouble.take_if(|earlier| earlier.until.plus(MAX_GAP) < since);
        let trouble = self.trouble.get_or_insert(Trouble {
            since,
            until,
            error: None,
        });
        (trouble.since, trouble.until) = (trouble.since.min(since), trouble.until.max(until));
        match error {
            Some(error) => (trouble.error.get_or_insert_with(|| error.clone())).follow_with(error.clone()),
            // A server that has fallen silent no longer refuses.
            None => drop(trouble.error.take_if(|earlier| earlier.silence().is_none())),
        }
    }

    /// The error of the requests since `started`, if none was answered and they failed with more than a timeout.
    pub(super) fn failure_since(&self, started: Moment) -> Option<&StepError> {
        let trouble = self.trouble.as_ref()?;
        let is_current = self.answered <= started && trouble.until >= started;
        (trouble.error.as_ref()).filter(|error| is_current && error.silence().is_none())
    }

    /// The error of a call that began at `started` and gives up `now`. `None` if the server is not the cause.
    ///
    /// `own` is the error of the call's last request, if that failed.
    pub(super) fn outage(
        &self,
        settings: &Settings,
        own: Option<&StepError>,
        started: Moment,
        now: Moment,
    ) -> Option<StepError> {
        if own.is_some_and(|error| error.silence().is_none()) {
            return own.cloned();
        }
        let trouble = (self.trouble.as_ref()).filter(|trouble| now <= trouble.until.plus(MAX_GAP))?;
        let (length, limit) = (trouble.until.since(trouble.since), settings.response_limit);
        let is_long = if self.answered > started {
            // A waiter sends few requests, and one slow reply says little about a server that has answered it.
            length >= limit / 2 && trouble.until.since(self.answered) >= limit
        } else {
            length >= NO_REPLY_AFTER.min(limit)
        };
        // The failures of other callers may say more than this one's silence.
        let shared = trouble.error.as_ref();
        let known = shared.filter(|error| error.silence().is_none()).or(own).or(shared);
        let cause = match known.map(|error| error.cause.clone()) {
            Some(Cause::NoReply(missing, _)) => Cause::NoReply(missing, length),
            Some(cause) => cause,
            None => Cause::no_reply("answer", &settings.servers, length),
        };
        is_long.then(|| match own {
            Some(&StepError { effect, .. }) => StepError { cause, effect },
            None => StepError::possible(cause),
        })
    }
}

#[cfg(all(test, repository))]
mod tests {
    use super::*;
    use crate::error::{Effect, Refusal};

    fn at(milliseconds: u64) -> Moment {
        Moment::from_nanos(milliseconds * 1_000_000)
    }

    fn silent_for(milliseconds: u64) -> StepError {
        StepError::possible(Cause::no_reply("answer", "host", Duration::from_millis(milliseconds)))
    }

    fn refused() -> StepError {
        StepError::none(Cause::Refused(Refusal::NotReady, "LOADING".to_owned()))
    }

    #[test]
    fn a_silence_counts_from_the_last_answer_and_a_refusal_from_the_first() {
        for (error, since) in [(silent_for(2_000), 5), (refused(), 1)] {
            let first = FailureStreak::of(error.clone(), at(1), at(0));
            let second = FailureStreak::of(error, at(3), at(5)).after(Some(first));
            assert_eq!(second.since(), at(since));
        }
    }

    #[test]
    fn a_briefly_missing_reply_does_not_hide_a_refusal() {
        let of = |error| FailureStreak::of(error, at(1), at(0));
        let after = |earlier, later| of(later).after(Some(of(earlier))).error;
        assert_eq!(after(silent_for(3), refused()).cause, refused().cause);
        let then_slow = after(refused(), silent_for(3));
        assert_eq!((then_slow.cause, then_slow.effect), (refused().cause, Effect::Possible));
        assert_eq!(after(refused(), silent_for(2_000)), silent_for(2_000));
    }

    #[test]
    fn the_verdict_on_a_call_that_began_after_a_second() {
        for (answered, unanswered, now, is_outage) in [
            (0, &[][..], 9_000, false),
            (0, &[(1_000, 1_249)], 1_249, false),
            (1_000, &[(1_000, 1_250)], 1_250, true),
            // Short waits add up, unless they are far apart.
            (0, &[(1_000, 1_010), (2_510, 2_520)], 2_520, true),
            (0, &[(1_000, 1_010), (2_511, 2_520)], 2_520, false),
            (0, &[(1_000, 3_000)], 4_501, false),
            // The server has answered during the call.
            (7_001, &[(1_000, 9_000)], 9_000, false),
            (7_000, &[(1_000, 9_000)], 9_000, true),
            (1_001, &[(8_001, 9_000)], 9_000, false),
            (1_001, &[(8_000, 9_000)], 9_000, true),
            (9_000, &[(1_000, 9_000)], 9_000, false),
        ] {
            // The threads of a keeper may report in either order.
            let (mut early, mut late) = (ServerHealth::new(), ServerHealth::new());
            early.answered(at(answered));
            for &(sent, until) in unanswered {
                early.unanswered(at(sent), at(until), None);
                late.unanswered(at(sent), at(until), None);
            }
            late.answered(at(answered));
            for health in [early, late] {
                let outage = |own| health.outage(&Settings::default(), own, at(1_000), at(now));
                assert_eq!(outage(None).is_some(), is_outage, "{answered}, {unanswered:?}");
                let refused = refused();
                assert_eq!(outage(Some(&refused)).as_ref(), Some(&refused));
            }
        }
    }
}
