//! Decides whether a scheduled time gets another try, and after which pause. It has no I/O and no clock.
//!
//! `time_left` is always the time until the next scheduled one, which ends the tries.

use std::time::Duration;

use crate::engine::Tally;

const DEFAULT_TRIES: u32 = 5;

/// The most tries that loops which start can bring about. Work that ends its process starts a loop each time.
const MAX_TRIES_WITH_RESTARTS: u32 = 10;

/// The pause before each try that a starting loop adds, except the first.
const RESTART_PAUSE: Duration = Duration::from_mins(5);

/// The pauses after the first tries. Any further ones are as long as the last.
const PAUSES: [Duration; 4] = [
    Duration::from_secs(10),
    Duration::from_secs(30),
    Duration::from_secs(90),
    Duration::from_secs(270),
];

/// How much longer a replica pauses after its own try. The cause may be local, so the other replicas go first.
const OWN_FAILURE_FACTOR: f64 = 1.1;

/// What one replica knows and plans about the tries of one scheduled time.
#[derive(Debug)]
pub(super) struct TryPlan {
    /// The number of tries, if the user has chosen one.
    chosen: Option<u32>,
    gap: Duration,
    tally: Tally,
    /// How many more than the job's own number are allowed, because a loop has started.
    extra: u32,
}

impl TryPlan {
    pub(super) fn new(chosen: Option<u32>, gap: Duration) -> Self {
        Self {
            chosen,
            gap,
            tally: Tally::default(),
            extra: 0,
        }
    }

    pub(super) const fn tally(&self) -> Tally {
        self.tally
    }

    pub(super) const fn failed(&self) -> u32 {
        self.tally.failed()
    }

    pub(super) fn is_used_up(&self) -> bool {
        self.failed() >= self.tries() + self.extra
    }

    /// Notes the tries of all replicas together. Returns whether more have failed than was known.
    pub(super) fn note(&mut self, tally: Tally) -> bool {
        let known = self.failed();
        self.tally = self.tally.merged(tally);
        self.failed() > known
    }

    /// Notes that this replica's try has failed.
    pub(super) const fn note_own_failure(&mut self) {
        self.tally.begun += 1;
    }

    /// Notes the tries before one that is running. Their pauses are over, so none is due if that try is returned.
    pub(super) fn note_running(&mut self, tally: Tally) {
        let earlier = Tally::new(tally.begun.saturating_sub(1), tally.returned);
        if earlier.failed() < self.tries() {
            self.note(earlier);
        }
    }

    /// Lets a loop that starts add a try if the `tally` leaves none, because a deployed fix should repair the job.
    ///
    /// Returns the pause before that try, or `None` if it adds none.
    pub(super) fn add_for_restart(&mut self, tally: Tally, time_left: Duration) -> Option<Duration> {
        if self.chosen.is_some() || !(DEFAULT_TRIES..MAX_TRIES_WITH_RESTARTS).contains(&tally.failed()) {
            return None;
        }

        self.tally = tally;
        self.extra = tally.failed() + 1 - DEFAULT_TRIES;
        let pause = if self.extra > 1 { RESTART_PAUSE } else { Duration::ZERO };
        Some(in_time(pause, time_left))
    }

    /// The pause after another replica's failed try. All pauses together take at most half of the gap.
    pub(super) fn pause(&self, time_left: Duration) -> Duration {
        let full = |number: u32| PAUSES[(number as usize).clamp(1, PAUSES.len()) - 1];
        let total: Duration = (1..self.tries()).map(full).sum();
        let share = (self.gap / 2).div_duration_f64(total).min(1.0);
        in_time(full(self.failed()).mul_f64(share), time_left)
    }

    pub(super) fn pause_after_own_try(&self, time_left: Duration) -> Duration {
        self.pause(time_left).mul_f64(OWN_FAILURE_FACTOR)
    }

    /// The pause of a single call that has waited for a failed try, so that several callers outlast a short fault.
    ///
    /// It began with `time_allowed`, and has `waited` since. The second half of that time is for the callers' tries.
    pub(super) fn pause_of_single_call(&self, time_allowed: Duration, waited: Duration) -> Duration {
        self.pause(Duration::MAX).min((time_allowed / 2).saturating_sub(waited))
    }

    fn tries(&self) -> u32 {
        self.chosen.unwrap_or(DEFAULT_TRIES)
    }
}

/// The store keeps no time, so each replica that starts begins its pause again. That must leave time for the try.
fn in_time(pause: Duration, time_left: Duration) -> Duration {
    pause.min(time_left / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    #[test]
    fn no_pause_reaches_the_next_time() {
        for chosen in (1..=100).map(Some).chain([None]) {
            for time_left in [DAY, Duration::from_mins(4), Duration::from_millis(1)] {
                let mut plan = TryPlan::new(chosen, DAY);
                plan.note(Tally::new(4, 0));
                assert!(plan.pause(time_left) < plan.pause_after_own_try(time_left));
                assert!(plan.pause_after_own_try(time_left) < time_left);
                assert!(plan.add_for_restart(Tally::new(7, 0), time_left) < Some(time_left));
            }
        }
    }

    #[test]
    fn a_restart_adds_one_try_only_to_the_default_and_only_up_to_ten() {
        for (chosen, begun) in (0..20).flat_map(|begun| [(None, begun), (Some(1), begun), (Some(5), begun)]) {
            let mut plan = TryPlan::new(chosen, DAY);
            let is_added = plan.add_for_restart(Tally::new(begun + 3, 3), DAY).is_some();
            assert_eq!(is_added, chosen.is_none() && (5..10).contains(&begun));
            assert!(!plan.is_used_up());

            plan.note(Tally::new(begun + 4, 3));
            assert_eq!(plan.is_used_up(), begun + 1 >= chosen.unwrap_or(5));
        }
    }
}
