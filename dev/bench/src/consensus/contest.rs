//! The one load that all contenders run, and the figures that follow from the times of its holds.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::load::count;
use crate::samples::Samples;
use crate::stage::CHILD_TIMEOUT;

/// Tasks that lock one name in a loop.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contest {
    /// The tasks are spread over this many clients, each with its own connection.
    pub(super) clients: usize,
    pub(super) tasks: usize,
    /// How long a task holds the lock. It pauses for a quarter of that after the release, to stay out of the hand-off.
    pub(super) hold: Duration,
    /// No task requests the lock after this time.
    pub(super) length: Duration,
}

impl Contest {
    /// Runs the tasks. `pair` locks and unlocks once with the client of the given index.
    pub(super) async fn run<F>(self, pair: impl Fn(usize) -> F + Clone + Send + 'static) -> Vec<HoldTimes>
    where
        F: Future<Output = HoldTimes> + Send,
    {
        let (start, mut tasks) = (Instant::now(), JoinSet::new());
        for task in 0..self.tasks {
            let pair = pair.clone();
            tasks.spawn(async move {
                let mut holds = Vec::new();
                while start.elapsed() < self.length {
                    holds.push(pair(task % self.clients).await);
                    pause(self.hold / 4).await;
                }
                holds
            });
        }
        let ended = timeout(self.length + CHILD_TIMEOUT, tasks.join_all()).await;
        ended.expect("every caller eventually gets the lock").concat()
    }
}

/// A sleep of no time would still wait for the timer's next tick.
pub(super) async fn pause(length: Duration) {
    if !length.is_zero() {
        sleep(length).await;
    }
}

/// The times of one hold, on a clock that all tasks of a contest share.
#[derive(Clone, Copy, Debug)]
pub(super) struct HoldTimes {
    pub(super) requested: Duration,
    pub(super) granted: Duration,
    /// When the release began.
    pub(super) released: Duration,
}

/// The holds of one contest, in the order of their grants.
#[derive(Debug)]
pub(super) struct History(Vec<HoldTimes>);

impl History {
    /// Returns `None` if two holds overlap.
    pub(super) fn checked(mut holds: Vec<HoldTimes>) -> Option<Self> {
        holds.sort_by_key(|hold| hold.granted);
        holds
            .is_sorted_by(|hold, next| hold.released <= next.granted)
            .then_some(Self(holds))
    }

    pub(super) fn pairs(&self) -> f64 {
        count(self.0.len() as u64)
    }

    /// Pairs per second, from the first request to the last release.
    pub(super) fn rate(&self) -> f64 {
        let first = self.0.iter().map(|hold| hold.requested).min().unwrap_or_default();
        self.0
            .last()
            .map_or(0.0, |last| self.pairs() / (last.released - first).as_secs_f64())
    }

    pub(super) fn worst_wait_ms(&self) -> f64 {
        let waits = self.0.iter().map(|hold| hold.granted - hold.requested);
        waits.max().unwrap_or_default().as_secs_f64() * 1e3
    }

    /// The median time from a release to the grant for a caller that was already waiting.
    pub(super) fn handoff_ms(&self) -> f64 {
        let mut samples = Samples::default();
        for holds in self.0.windows(2).filter(|holds| holds[1].requested < holds[0].released) {
            samples.push((holds[1].granted - holds[0].released).as_secs_f64() * 1e3);
        }
        samples.median()
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, History, HoldTimes};

    #[test]
    fn a_history_refuses_overlaps_and_counts_only_waiters_as_handoffs() {
        let hold = |seconds: [u64; 3]| {
            let [requested, granted, released] = seconds.map(Duration::from_secs);
            HoldTimes {
                requested,
                granted,
                released,
            }
        };
        assert!(History::checked([[0, 2, 3], [0, 1, 4]].map(hold).into()).is_none());
        let history = History::checked([[0, 4, 5], [1, 1, 2], [9, 10, 12]].map(hold).into()).unwrap();
        assert_eq!(
            [history.rate(), history.handoff_ms(), history.worst_wait_ms()],
            [0.25, 2e3, 4e3]
        );
    }
}
