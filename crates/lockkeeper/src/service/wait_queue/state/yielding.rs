//! When this process leaves a contended lock to others.

use super::QueueState;
use crate::base::clock::Moment;
use crate::service::core::{HandoffBudget, Settings};

/// Grants to this process that followed each other.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    started: Moment,
    grants: u32,
}

/// The time after a run that belongs to other processes: until each of those who heard of the release can have had its turn.
#[derive(Clone, Copy, Debug)]
pub(super) struct Yielding {
    until: Moment,
    /// The count of signals at which it ends sooner.
    signals: u64,
}

impl QueueState {
    pub(super) fn count_grant(&mut self, now: Moment) {
        let run = self.run.get_or_insert(Run {
            started: now,
            grants: 0,
        });
        run.grants = run.grants.saturating_add(1);
    }

    /// After a run that used up its budget, the others who heard of the release get a moment to come first. Runs that alternate with those of
    /// others never use it up, since each refusal begins a new one.
    pub(super) fn give_way(&mut self, receivers: u64, settings: &Settings, now: Moment) {
        let Some(run) = self.run else { return };
        let least = HandoffBudget::default();
        if run.grants < settings.turn.count.max(least.count)
            && now.since(run.started) <= settings.turn.time.max(least.time)
        {
            return;
        }
        self.run = None;
        let ours = u64::from(self.live_channel().is_some());
        let others = receivers.saturating_sub(ours);
        if others > 0 {
            self.yielding = Some(Yielding {
                until: now.plus(settings.yield_time),
                // Our own release, then one of each of the others.
                signals: self.signals_at_release + ours + others,
            });
        }
    }

    /// Until when the lock is left to other processes.
    pub(in crate::service::wait_queue) fn yields_until(&mut self, now: Moment) -> Option<Moment> {
        let yielding = self.yielding?;
        let signals = self.signals();
        if now < yielding.until && signals < yielding.signals {
            return Some(yielding.until);
        }
        self.yielding = None;
        None
    }
}
