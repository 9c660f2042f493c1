//! Detects stalls of the machine. A thread sleeps in short ticks, and records each time that it wakes much too late.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(20);

/// The shortest gap between two ticks that counts as a stall.
const SHORTEST_STALL: Duration = Duration::from_millis(250);

/// The stalls of this process so far.
pub(super) struct Stalls(Mutex<Ticks>);

struct Ticks {
    last: Instant,
    /// The end and the length of each stall.
    stalls: Vec<(Instant, Duration)>,
}

impl Stalls {
    /// Starts the thread, which runs until the process ends.
    pub(super) fn witness() -> Arc<Self> {
        let stalls = Arc::new(Self(Mutex::new(Ticks {
            last: Instant::now(),
            stalls: Vec::new(),
        })));

        let witness = Arc::clone(&stalls);
        thread::spawn(move || {
            loop {
                thread::sleep(TICK);
                witness.longest_since(Instant::now());
            }
        });
        stalls
    }

    /// The longest stall that ended after `began`. It ticks first, because the caller may wake before the witness.
    pub(super) fn longest_since(&self, began: Instant) -> Option<Duration> {
        let mut ticks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let gap = now - std::mem::replace(&mut ticks.last, now);
        if gap >= SHORTEST_STALL {
            ticks.stalls.push((now, gap));
        }

        let since = ticks.stalls.iter().filter(|(end, _)| *end > began);
        since.map(|(_, length)| *length).max()
    }
}
