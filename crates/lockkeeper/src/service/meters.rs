//! The metrics of a keeper.

use std::time::Duration;

use metrics::{Counter, Histogram, counter, histogram};

use crate::error::{Error, LossReason};

/// The metric handles. They are created once, because a lookup costs more than a local hand-off.
///
/// A test checks the table in `guide/observing.md` against this file.
#[derive(Debug)]
pub(super) struct Meters {
    acquired: Counter,
    busy: Counter,
    timed_out: Counter,
    failed: Counter,
    pub(super) local_handoffs: Counter,
    pub(super) revocations: Counter,
    wait: Histogram,
    pub(super) hold: Histogram,
    pub(super) renewal_slack: Histogram,
    lost: [(LossReason, Counter); 5],
}

impl Meters {
    /// Registers the metrics with the recorder that is currently installed.
    pub(super) fn new() -> Self {
        let lost = |reason: LossReason| (reason, counter!("lockkeeper_lost_total", "reason" => reason.as_str()));
        Self {
            acquired: counter!("lockkeeper_acquired_total"),
            busy: counter!("lockkeeper_busy_total"),
            timed_out: counter!("lockkeeper_timed_out_total"),
            failed: counter!("lockkeeper_failed_total"),
            local_handoffs: counter!("lockkeeper_local_handoffs_total"),
            revocations: counter!("lockkeeper_revocations_total"),
            wait: histogram!("lockkeeper_wait_seconds"),
            hold: histogram!("lockkeeper_hold_seconds"),
            renewal_slack: histogram!("lockkeeper_renewal_slack_seconds"),
            lost: [
                lost(LossReason::DeadlinePassed),
                lost(LossReason::GoneOnServer),
                lost(LossReason::MaxHoldReached),
                lost(LossReason::Forked),
                lost(LossReason::KeeperClosed),
            ],
        }
    }

    /// Counts an acquiring call that succeeded or ended with `error`.
    pub(super) fn count_call(&self, error: Option<&Error>, waited: Duration) {
        match error {
            None => self.acquired.increment(1),
            Some(Error::TimedOut { .. } | Error::AttemptsExhausted { .. }) => self.timed_out.increment(1),
            Some(Error::Busy { .. }) => return self.busy.increment(1),
            Some(_) => return self.failed.increment(1),
        }
        self.wait.record(waited);
    }

    pub(super) fn count_loss(&self, reason: LossReason) {
        if let Some((_, counter)) = self.lost.iter().find(|(known, _)| *known == reason) {
            counter.increment(1);
        }
    }
}
