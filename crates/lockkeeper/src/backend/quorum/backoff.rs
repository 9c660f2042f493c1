//! The pauses between a client's attempts to acquire a busy mutex on a quorum.
//!
//! Competing clients may each get some of the nodes, and none a majority. Each of them then releases its nodes again,
//! which leaves the lock free.
//!
//! That clean-up publishes no signal. A client can also get a minority while another one holds the lock, and a signal
//! would then wake all waiters for nothing. So a client that finds the lock busy must retry on a timer.
//!
//! The pause is random, so that the same clients do not collide again. It grows exponentially, so that a long wait
//! costs few requests.

use std::sync::Mutex;
use std::time::Duration;

use crate::base::clock::Moment;
use crate::base::lock;
use crate::base::name::Name;
use crate::base::random::HashMap;

/// The upper bound of the first pause.
const FIRST_PAUSE_MS: u64 = 4;

pub(super) const MAX_PAUSE_MS: u64 = 1_000;

/// If a name was not found busy for this long, its pauses start small again.
const RESET_AFTER: Duration = Duration::from_secs(10);

/// Old entries are removed from the table only once it has this many names.
const MIN_SWEEP_SIZE: usize = 1_024;

/// For each name, how many recent attempts have found it busy.
#[derive(Default)]
pub(super) struct ContentionBackoff(Mutex<HashMap<Name, BusyStreak>>);

/// The recent attempts that found one name busy. The two kinds are counted apart, and each has its own backoff.
#[derive(Default)]
struct BusyStreak {
    /// The attempts that no node granted. They suggest that another client holds the lock.
    unanimous: u32,
    /// The consecutive attempts that a minority granted. They suggest a collision with other attempts.
    split: u32,
    /// When the latest attempt was made.
    last: Option<Moment>,
}

impl ContentionBackoff {
    /// Counts an attempt that found the name busy, and returns the pause before the next one.
    pub(super) fn next_pause_ms(&self, name: &Name, granting_nodes: usize, now: Moment) -> u64 {
        let is_split = granting_nodes > 0;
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

        // The pause doubles with each attempt. `min(10)` only keeps the shift from overflowing.
        let pause = (FIRST_PAUSE_MS << (count - 1).min(10)).min(MAX_PAUSE_MS);
        fastrand::u64(pause / 4..=pause)
    }

    /// Resets the backoff of a name after a grant.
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

        assert!(backoff.next_pause_ms(&name, 0, now) <= FIRST_PAUSE_MS);
        for _ in 0..20 {
            assert!(backoff.next_pause_ms(&name, 0, now) <= MAX_PAUSE_MS);
        }
        assert!(backoff.next_pause_ms(&name, 0, now) >= MAX_PAUSE_MS / 4);

        // A split vote suggests competing attempts, not a long hold.
        assert!(backoff.next_pause_ms(&name, 1, now) <= FIRST_PAUSE_MS);

        backoff.reset(&name);
        assert!(backoff.next_pause_ms(&name, 0, now) <= FIRST_PAUSE_MS);
    }
}
