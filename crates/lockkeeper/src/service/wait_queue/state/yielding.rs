//! Fairness between processes: when this process leaves a contended lock to others.

use crate::base::clock::Moment;
use crate::service::{HandoffBudget, Settings};

/// Tracks a run of consecutive grants to this process, and the pause that follows a long run.
#[derive(Debug, Default)]
pub(super) struct Yielding {
    /// The start of the run and its number of grants, including local hand-offs.
    run: Option<(Moment, u32)>,
    /// The end of the pause, and the signal count at which it ends early.
    pause: Option<(Moment, u64)>,
    signals_at_release: u64,
}

impl Yielding {
    pub(super) fn count_grant(&mut self, now: Moment) {
        let (_, grants) = self.run.get_or_insert((now, 0));
        *grants = grants.saturating_add(1);
    }

    /// Ends the run because another process has the lock. Processes that alternate therefore never pause.
    pub(super) const fn refused(&mut self) {
        self.run = None;
    }

    pub(super) const fn begin_release(&mut self, signals: u64) {
        self.signals_at_release = signals;
    }

    /// Starts a pause if the run has used up the hand-off budget and the release signalled other processes.
    pub(super) fn freed(&mut self, receivers: u64, is_subscribed: bool, settings: &Settings, now: Moment) {
        let Some((started, grants)) = self.run else { return };
        let (budget, least) = (settings.handoff, HandoffBudget::default());
        if grants < budget.count.max(least.count) && now.since(started) <= budget.time.max(least.time) {
            return;
        }
        self.run = None;
        if receivers > u64::from(is_subscribed) {
            // Expect one release signal per subscriber, this process included.
            self.pause = Some((now.plus(settings.yield_time), self.signals_at_release + receivers));
        }
    }

    /// The end of the current pause, given the number of signals received so far.
    pub(super) fn until(&mut self, signals: u64, now: Moment) -> Option<Moment> {
        self.pause = self.pause.filter(|&(until, enough)| now < until && signals < enough);
        self.pause.map(|(until, _)| until)
    }
}
