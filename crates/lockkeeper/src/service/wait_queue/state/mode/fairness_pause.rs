//! Makes this process pause after it has had a contended lock for a long time, so that other processes get it.
//!
//! A process that releases and at once acquires again is usually faster than the waiters that its release wakes. So it
//! counts its *run*: its consecutive grants without a busy reply. If the run has used up the hand-off budget, and a
//! release has signalled other processes, this process sends no attempt for `Settings::fairness_pause`.

use crate::base::clock::Moment;
use crate::service::{HandoffBudget, Settings};

#[derive(Clone, Copy, Debug)]
struct GrantRun {
    started: Moment,
    /// Includes local hand-offs.
    grants: u32,
}

#[derive(Clone, Copy, Debug)]
struct PauseEnd {
    at_time: Moment,
    at_signal_count: u64,
}

#[derive(Debug, Default)]
pub(super) struct FairnessPause {
    run: Option<GrantRun>,
    pause: Option<PauseEnd>,
    /// How many signals the dispatcher had received when the latest release began. The early end of a pause counts from
    /// there.
    signals_at_release: u64,
}

impl FairnessPause {
    pub(super) fn count_grant(&mut self, now: Moment) {
        let run = self.run.get_or_insert(GrantRun {
            started: now,
            grants: 0,
        });
        run.grants = run.grants.saturating_add(1);
    }

    /// Ends the run because another process has the lock. Processes that alternate therefore never pause.
    pub(super) const fn found_busy(&mut self) {
        self.run = None;
    }

    pub(super) const fn begin_release(&mut self, signals: u64) {
        self.signals_at_release = signals;
    }

    /// Handles the reply to a release that signalled `receivers` subscribers. `is_subscribed` says if this process is
    /// one of them.
    ///
    /// Starts a pause if the run has used up the hand-off budget, and another process was signalled. A user may
    /// configure a smaller budget than the default, to have fewer local hand-offs. That should not cause more pauses,
    /// so at least the default budget applies here.
    pub(super) fn freed(&mut self, receivers: u64, is_subscribed: bool, settings: &Settings, now: Moment) {
        let Some(GrantRun { started, grants }) = self.run else {
            return;
        };
        let least = HandoffBudget::default();
        if grants < least.count && now.since(started) <= settings.handoff.time.max(least.time) {
            return;
        }

        self.run = None;
        if receivers > u64::from(is_subscribed) {
            // The pause ends early once each other subscriber can have had its turn. For example, with this process and
            // two others, that is after three signals: that of this release, and one for each other's release.
            self.pause = Some(PauseEnd {
                at_time: now.plus(settings.fairness_pause),
                at_signal_count: self.signals_at_release + receivers,
            });
        }
    }

    /// The end of the current pause, given the number of signals received so far.
    pub(super) fn until(&mut self, signals: u64, now: Moment) -> Option<Moment> {
        self.pause = self
            .pause
            .filter(|end| now < end.at_time && signals < end.at_signal_count);
        self.pause.map(|end| end.at_time)
    }
}
