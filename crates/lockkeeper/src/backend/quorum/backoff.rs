//! Randomised exponential backoff after a refused attempt.
//!
//! Competing clients may each get some nodes, and none a majority. Their records are removed without a signal, because
//! a signal would also wake all waiters while the lock is held. So a refused client retries by a timer. The pause is
//! random, to keep clients out of step, and grows, so that a long wait costs few requests.

use std::sync::Mutex;
use std::time::Duration;

use crate::base::clock::Moment;
use crate::base::lock;
use crate::base::name::Name;
use crate::base::random::HashMap;

/// Upper bound of the first pause.
const FIRST_PAUSE_MS: u64 = 4;

const MAX_PAUSE_MS: u64 = 1_000;

/// The backoff of a name starts again after this long without a refusal.
const RESET_AFTER: Duration = Duration::from_secs(10);

/// A smaller table is not swept for stale names.
const MIN_SWEEP_SIZE: usize = 1_024;

/// The recent refusals of each name.
#[derive(Default)]
pub(super) struct ContentionBackoff(Mutex<HashMap<Name, BusyStreak>>);

#[derive(Default)]
struct BusyStreak {
    /// Attempts that no node granted.
    unanimous: u32,
    /// Consecutive attempts that a minority granted.
    split: u32,
    last: Option<Moment>,
}

impl ContentionBackoff {
    /// Counts a refusal and returns the pause before the next attempt. `is_split` means that a minority granted.
    pub(super) fn next_pause_ms(&self, name: &Name, is_split: bool, now: Moment) -> u64 {
        let is_recent = |streak: &BusyStreak| streak.last.is_some_and(|last| now.since(last) < RESET_AFTER);
        let mut names = lock(&self.0);
        if names.len() >= MIN_SWEEP_SIZE {
            names.retain(|_, streak| is_recent(streak));
        }
        let streak = names.entry(name.clone()).or_default();
        if !is_recent(streak) {
            *streak = BusyStreak::default();
        }
        streak.last = Some(now);
        streak.split = if is_split { streak.split + 1 } else { 0 };
        streak.unanimous += u32::from(!is_split);
        let count = if is_split { streak.split } else { streak.unanimous };
        let pause = (FIRST_PAUSE_MS << (count - 1).min(10)).min(MAX_PAUSE_MS);
        fastrand::u64(pause / 4..=pause)
    }

    /// Forgets the refusals of a name after a grant.
    pub(super) fn reset(&self, name: &Name) {
        lock(&self.0).remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_a_second_and_a_grant_resets_them() {
        let backoff = ContentionBackoff::default();
        let name = Name::new("a").unwrap();
        let now = Moment::from_nanos(1);
        assert!(backoff.next_pause_ms(&name, false, now) <= FIRST_PAUSE_MS);
        for _ in 0..20 {
            assert!(backoff.next_pause_ms(&name, false, now) <= MAX_PAUSE_MS);
        }
        assert!(backoff.next_pause_ms(&name, false, now) >= MAX_PAUSE_MS / 4);
        // A split vote suggests competing attempts, not a long hold.
        assert!(backoff.next_pause_ms(&name, true, now) <= FIRST_PAUSE_MS);
        backoff.reset(&name);
        assert!(backoff.next_pause_ms(&name, false, now) <= FIRST_PAUSE_MS);
    }
}
