//! Passes a keeper's events to the *recorder* that the application has installed for the crate `metrics`, such as a
//! Prometheus exporter. Until one is installed, a placeholder discards them.
//!
//! A test compares the table in `guide/monitoring.md` with this file.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{OnceLock, RwLock};

use metrics::{Counter, Histogram, Recorder, counter, histogram, with_recorder};

use super::{Counted, Label, Timed};
use crate::base::random::HashMap;
use crate::base::{read_lock, write_lock};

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
    /// The handles of each label, from its first event on. Empty in those handles themselves.
    labelled: RwLock<HashMap<&'static str, Self>>,
}

impl MetricHandles {
    pub(super) const fn histogram(&self, what: Timed) -> &Histogram {
        match what {
            Timed::Wait => &self.wait,
            Timed::Hold => &self.hold,
            Timed::RenewalSlack => &self.renewal_slack,
        }
    }

    /// Calls `record` with these handles, or with those of a label.
    pub(super) fn with_label(&self, label: Label, record: impl FnOnce(&Self)) {
        let Some(text) = label else { return record(self) };
        if let Some(handles) = read_lock(&self.labelled).get(text) {
            return record(handles);
        }

        let mut labelled = write_lock(&self.labelled);
        record(labelled.entry(text).or_insert_with(|| Self::register(label)));
    }

    /// Registers the metrics with the recorder that is currently installed.
    fn register(label: Label) -> Self {
        let labels = || Vec::from_iter(label.map(|text| metrics::Label::new("label", text)));
        let labels_with = |key, value| [vec![metrics::Label::new(key, value)], labels()].concat();
        let counters = Counted::all().map(|event| match event {
            Counted::Acquired => counter!("lockkeeper_acquired_total", labels()),
            Counted::Busy => counter!("lockkeeper_busy_total", labels()),
            Counted::TimedOut => counter!("lockkeeper_timed_out_total", labels()),
            Counted::Failed => counter!("lockkeeper_failed_total", labels()),
            Counted::LocalHandoff => counter!("lockkeeper_local_handoffs_total", labels()),
            Counted::Revocation => counter!("lockkeeper_revocations_total", labels()),
            Counted::Lost(reason) => {
                counter!("lockkeeper_lost_total", labels_with("reason", reason))
            }
        });

        Self {
            counters: counters.collect(),
            wait: histogram!("lockkeeper_wait_seconds", labels()),
            hold: histogram!("lockkeeper_hold_seconds", labels()),
            renewal_slack: histogram!("lockkeeper_renewal_slack_seconds", labels()),
            labelled: RwLock::default(),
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
            first: MetricHandles::register(None),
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
            let later = MetricHandles::register(None);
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
