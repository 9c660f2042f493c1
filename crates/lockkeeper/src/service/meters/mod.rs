//! Counts a keeper's events: in its own totals, and with the feature `metrics-0_25` also in the application's recorder.

mod loops;
#[cfg(feature = "metrics-0_25")]
mod recorder;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) use self::loops::{JobMeters, LeaderMeter, RunResult};
use crate::error::{Error, LossReason};

/// What a handle adds to its counters and histograms, as their label `label`.
pub(crate) type Label = Option<&'static str>;

/// An event that the keeper counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counted {
    /// An acquiring call got its guard. `Busy`, `TimedOut` and `Failed` are the other ways in which such a call ends.
    Acquired,
    Busy,
    TimedOut,
    Failed,
    LocalHandoff,
    Revocation,
    /// A hold was lost. The value names the reason, and becomes the counter's label `reason`.
    Lost(&'static str),
}

impl Counted {
    /// Every event that has a counter. `Lost` occurs once for each counted reason.
    fn all() -> impl Iterator<Item = Self> {
        use Counted::{Acquired, Busy, Failed, LocalHandoff, Lost, Revocation, TimedOut};
        let others = [Acquired, LocalHandoff, Busy, TimedOut, Failed, Revocation];
        others
            .into_iter()
            .chain(LossReason::COUNTED_LABELS.iter().copied().map(Lost))
    }
}

/// How an acquiring call has ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum CallOutcome {
    Acquired,
    Busy,
    TimedOut,
    Failed,
}

impl CallOutcome {
    pub(super) const fn of(error: Option<&Error>) -> Self {
        match error {
            None => Self::Acquired,
            Some(Error::Busy { .. }) => Self::Busy,
            Some(Error::TimedOut { .. } | Error::AttemptsExhausted { .. }) => Self::TimedOut,
            Some(_) => Self::Failed,
        }
    }

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Acquired => "acquired",
            Self::Busy => "busy",
            Self::TimedOut => "timed_out",
            Self::Failed => "failed",
        }
    }
}

/// A duration that goes into a histogram.
#[derive(Clone, Copy, Debug)]
pub(super) enum Timed {
    Wait,
    Hold,
    /// The time that was left until a hold's deadline when its renewal was confirmed.
    RenewalSlack,
}

#[derive(Debug)]
pub(crate) struct Meters {
    /// In the order of [`Counted::all`].
    totals: Vec<AtomicU64>,
    #[cfg(feature = "metrics-0_25")]
    recorder: recorder::CurrentRecorder,
}

impl Meters {
    pub(super) fn new() -> Self {
        Self {
            totals: Counted::all().map(|_| AtomicU64::new(0)).collect(),
            #[cfg(feature = "metrics-0_25")]
            recorder: recorder::CurrentRecorder::new(),
        }
    }

    #[cfg_attr(not(feature = "metrics-0_25"), expect(unused_variables))]
    pub(super) fn time(&self, what: Timed, duration: Duration, label: Label) {
        #[cfg(feature = "metrics-0_25")]
        (self.recorder.handles(&self.totals)).with_label(label, |handles| handles.histogram(what).record(duration));
    }

    #[cfg_attr(not(feature = "metrics-0_25"), expect(unused_variables))]
    pub(super) fn count(&self, event: Counted, label: Label) {
        if let Some(index) = Counted::all().position(|known| known == event) {
            // The order matters. If `handles` finds a new recorder, it copies the totals to it. Had the total risen
            // first, that recorder would get this event twice: with the copy, and with the increment.
            #[cfg(feature = "metrics-0_25")]
            (self.recorder.handles(&self.totals)).with_label(label, |handles| handles.counters[index].increment(1));
            self.totals[index].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts an acquiring call that succeeded or ended with `error`.
    ///
    /// `waited` goes into the histogram of waits only if the call got a guard, timed out or ran out of attempts. A try
    /// that found the lock busy and a call that failed are only counted.
    pub(super) fn count_call(&self, error: Option<&Error>, waited: Duration, label: Label) {
        match CallOutcome::of(error) {
            CallOutcome::Acquired => self.count(Counted::Acquired, label),
            CallOutcome::TimedOut => self.count(Counted::TimedOut, label),
            CallOutcome::Busy => return self.count(Counted::Busy, label),
            CallOutcome::Failed => return self.count(Counted::Failed, label),
        }
        self.time(Timed::Wait, waited, label);
    }

    /// How often each event has happened.
    pub(crate) fn totals(&self) -> impl Iterator<Item = (Counted, u64)> {
        let totals = self.totals.iter().map(|total| total.load(Ordering::Relaxed));
        Counted::all().zip(totals)
    }
}
