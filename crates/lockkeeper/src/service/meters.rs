//! The metrics of a keeper.
//!
//! Each event is counted in two places: in the keeper's own totals, and in the `metrics` crate. That crate is only a
//! facade, which passes values on to the *recorder* that the application has installed, such as a Prometheus exporter.
//! Until one is installed, a placeholder discards them.
//!
//! The application may install its recorder after it has created the keeper. So [`Meters`] notices a new recorder, and
//! adds the totals so far to its counters.
//!
//! A test compares the table in `guide/observing.md` with this file.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metrics::{Counter, Histogram, Recorder, counter, histogram, with_recorder};

use crate::error::{Error, LossReason};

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
    /// Every event that has a counter. `Lost` occurs once for each reason.
    fn all() -> impl Iterator<Item = Self> {
        use Counted::{Acquired, Busy, Failed, LocalHandoff, Lost, Revocation, TimedOut};
        let others = [Acquired, LocalHandoff, Busy, TimedOut, Failed, Revocation];
        others.into_iter().chain(LossReason::LABELS.iter().copied().map(Lost))
    }
}

/// The counters and histograms of one recorder.
///
/// They are cached, because looking one up by its name would take longer than a whole local hand-off of a lock.
#[derive(Debug)]
pub(super) struct MetricHandles {
    /// One counter for each event, in the order of [`Counted::all`].
    counters: Vec<Counter>,
    /// How long calls have waited.
    wait: Histogram,
    /// How long guards have lived.
    pub(super) hold: Histogram,
    /// The time that was left until a hold's deadline when its renewal was confirmed.
    pub(super) renewal_slack: Histogram,
}

impl MetricHandles {
    /// Registers the metrics with the recorder that is currently installed.
    fn register() -> Self {
        let counters = Counted::all().map(|event| match event {
            Counted::Acquired => counter!("lockkeeper_acquired_total"),
            Counted::Busy => counter!("lockkeeper_busy_total"),
            Counted::TimedOut => counter!("lockkeeper_timed_out_total"),
            Counted::Failed => counter!("lockkeeper_failed_total"),
            Counted::LocalHandoff => counter!("lockkeeper_local_handoffs_total"),
            Counted::Revocation => counter!("lockkeeper_revocations_total"),
            Counted::Lost(reason) => counter!("lockkeeper_lost_total", "reason" => reason),
        });
        Self {
            counters: counters.collect(),
            wait: histogram!("lockkeeper_wait_seconds"),
            hold: histogram!("lockkeeper_hold_seconds"),
            renewal_slack: histogram!("lockkeeper_renewal_slack_seconds"),
        }
    }
}

/// Counts events, and passes them to a recorder that is installed before or after the keeper's creation.
#[derive(Debug)]
pub(crate) struct Meters {
    /// The keeper's own count of each event, in the order of [`Counted::all`].
    totals: Vec<AtomicU64>,
    /// The handles of the recorder that was current at the keeper's creation.
    first: MetricHandles,
    /// The memory address of that recorder if it may be the placeholder, and `None` if it is certainly a real one. Once
    /// the current recorder has another address, a real one has been installed.
    placeholder: Option<usize>,
    /// The handles of the recorder that replaced the placeholder.
    later: OnceLock<MetricHandles>,
}

impl Meters {
    pub(super) fn new() -> Self {
        // The `metrics` crate does not report whether a recorder is installed. But its placeholder is a zero-sized
        // type, so any recorder of size zero is assumed to be the placeholder. If it is in fact a real one, no harm is
        // done. An installed recorder is never replaced, so `handles` keeps returning `first`.
        let placeholder = with_recorder(|recorder| (size_of_val(recorder) == 0).then(|| address_of(recorder)));
        Self {
            totals: Counted::all().map(|_| AtomicU64::new(0)).collect(),
            first: MetricHandles::register(),
            placeholder,
            later: OnceLock::new(),
        }
    }

    /// The handles of the current recorder. A newly installed recorder first receives the totals so far.
    pub(super) fn handles(&self) -> &MetricHandles {
        if let Some(later) = self.later.get() {
            return later;
        }
        // The recorder is unchanged if it was a real one from the start, or if the placeholder is still in place.
        if self.placeholder.is_none_or(|known| known == with_recorder(address_of)) {
            return &self.first;
        }
        self.later.get_or_init(|| {
            let later = MetricHandles::register();
            for (counter, (_, total)) in later.counters.iter().zip(self.totals()) {
                counter.increment(total);
            }
            later
        })
    }

    pub(super) fn count(&self, event: Counted) {
        if let Some(index) = Counted::all().position(|known| known == event) {
            // The order matters. If `handles` finds a new recorder, it copies the totals to it. Had the total risen
            // first, that recorder would get this event twice: with the copy, and with the increment.
            self.handles().counters[index].increment(1);
            self.totals[index].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts an acquiring call that succeeded or ended with `error`.
    ///
    /// `waited` goes into the histogram of waits only if the call got a guard, timed out or ran out of attempts. A try
    /// that found the lock busy and a call that failed are only counted.
    pub(super) fn count_call(&self, error: Option<&Error>, waited: Duration) {
        match error {
            None => self.count(Counted::Acquired),
            Some(Error::TimedOut { .. } | Error::AttemptsExhausted { .. }) => self.count(Counted::TimedOut),
            Some(Error::Busy { .. }) => return self.count(Counted::Busy),
            Some(_) => return self.count(Counted::Failed),
        }
        self.handles().wait.record(waited);
    }

    /// How often each event has happened.
    pub(crate) fn totals(&self) -> impl Iterator<Item = (Counted, u64)> {
        let totals = self.totals.iter().map(|total| total.load(Ordering::Relaxed));
        Counted::all().zip(totals)
    }
}

fn address_of(recorder: &dyn Recorder) -> usize {
    std::ptr::from_ref(recorder).addr()
}
