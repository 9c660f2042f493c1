//! Passes a keeper's events to the *recorder* that the application has installed for the crate `metrics`, such as a
//! Prometheus exporter. Until one is installed, a placeholder discards them.
//!
//! A test compares the table in `guide/monitoring.md` with this file.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, Histogram, Recorder, counter, histogram, with_recorder};

use super::{Counted, Timed};

/// The counters and histograms of one recorder.
///
/// They are cached, because looking one up by its name would take longer than a whole local hand-off of a lock.
#[derive(Debug)]
pub(super) struct MetricHandles {
    /// One counter for each event, in the order of [`Counted::all`].
    pub(super) counters: Vec<Counter>,
    wait: Histogram,
    hold: Histogram,
    renewal_slack: Histogram,
}

impl MetricHandles {
    pub(super) const fn histogram(&self, what: Timed) -> &Histogram {
        match what {
            Timed::Wait => &self.wait,
            Timed::Hold => &self.hold,
            Timed::RenewalSlack => &self.renewal_slack,
        }
    }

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

/// Follows a recorder that is installed before or after the keeper's creation.
#[derive(Debug)]
pub(super) struct CurrentRecorder {
    /// The handles of the recorder that was current at the keeper's creation.
    first: MetricHandles,
    /// The memory address of that recorder if it may be the placeholder, and `None` if it is certainly a real one. Once
    /// the current recorder has another address, a real one has been installed.
    placeholder: Option<usize>,
    /// The handles of the recorder that replaced the placeholder.
    later: OnceLock<MetricHandles>,
}

impl CurrentRecorder {
    pub(super) fn new() -> Self {
        // The `metrics` crate does not report whether a recorder is installed. But its placeholder is a zero-sized
        // type, so any recorder of size zero is assumed to be the placeholder. If it is in fact a real one, no harm is
        // done. An installed recorder is never replaced, so `handles` keeps returning `first`.
        let placeholder = with_recorder(|recorder| (size_of_val(recorder) == 0).then(|| address_of(recorder)));
        Self {
            first: MetricHandles::register(),
            placeholder,
            later: OnceLock::new(),
        }
    }

    /// The handles of the current recorder. A newly installed recorder first receives the totals so far.
    pub(super) fn handles(&self, totals: &[AtomicU64]) -> &MetricHandles {
        if let Some(later) = self.later.get() {
            return later;
        }

        // The recorder is unchanged if it was a real one from the start, or if the placeholder is still in place.
        if self.placeholder.is_none_or(|known| known == with_recorder(address_of)) {
            return &self.first;
        }

        self.later.get_or_init(|| {
            let later = MetricHandles::register();
            for (counter, total) in later.counters.iter().zip(totals) {
                counter.increment(total.load(Ordering::Relaxed));
            }
            later
        })
    }
}

fn address_of(recorder: &dyn Recorder) -> usize {
    std::ptr::from_ref(recorder).addr()
}
