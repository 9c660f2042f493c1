//! Runs tasks that lock and unlock in a loop, and measures them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use tokio::task::{JoinSet, yield_now};

use crate::client::{Client, Lock, connection};
use crate::processor::processor_time;

/// Limit on the pairs per task, in case the stop flag is never set.
const MAX_PAIRS: u64 = 200_000_000;

/// How long the last pairs may take to end once time is up.
const WIND_DOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Which names the tasks lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Names {
    /// All tasks contend for one name.
    One,
    /// Each task has a name of its own and keeps its handle.
    PerTask,
    /// Each pair has a new name and a new handle.
    Fresh,
}

/// What a task does while it holds the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Empty,
    /// Yields to the scheduler once.
    Yield,
    /// Reads and writes a counter on the server, over a separate connection.
    TwoRoundTrips,
}

/// The parameters of a load. Each task completes at least one pair of lock and unlock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) tasks: usize,
    pub(crate) names: Names,
    pub(crate) section: Section,
    pub(crate) time: Duration,
    /// Whether waits are timed, which costs two clock reads per pair.
    pub(crate) timed: bool,
}

/// The measurements of a load.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outcome {
    /// Pairs per second until the time was up.
    pub(crate) rate: f64,
    /// All pairs, including those that ended after the time was up.
    pub(crate) pairs: f64,
    /// The client's processor time per pair.
    pub(crate) processor_us: f64,
    /// The longest wait of a timed load.
    pub(crate) worst_ms: f64,
}

/// Converts a count to `f64`. All counts here are far below 2^53, so this is exact.
#[expect(clippy::cast_precision_loss)]
pub(crate) fn count(number: u64) -> f64 {
    number as f64
}

/// Returns a name that this process has not used before.
pub(crate) fn unused_name() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("bench:{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

impl Load {
    pub(crate) const fn new(tasks: usize, names: Names, section: Section, milliseconds: u64) -> Self {
        Self {
            tasks,
            names,
            section,
            time: Duration::from_millis(milliseconds),
            timed: false,
        }
    }

    pub(crate) const fn timed(self) -> Self {
        Self { timed: true, ..self }
    }

    /// Runs the load on `name`, or on names that start with it.
    pub(crate) async fn run<C: Client>(self, client: &Arc<C>, url: &str, name: &str) -> Outcome {
        let data = match self.section {
            Section::TwoRoundTrips => Some(connection(url).await),
            Section::Empty | Section::Yield => None,
        };
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        let (start, processor) = (Instant::now(), processor_time());
        for task in 0..self.tasks {
            let name = match self.names {
                Names::One => name.to_owned(),
                Names::PerTask | Names::Fresh => format!("{name}:{task}"),
            };
            tasks.spawn(self.task(Arc::clone(client), name, data.clone(), Arc::clone(&stop)));
        }
        tokio::time::sleep(self.time).await;
        stop.store(true, Ordering::Relaxed);
        let elapsed = start.elapsed();

        let ended = tokio::time::timeout(WIND_DOWN_TIMEOUT, tasks.join_all())
            .await
            .expect("every caller eventually gets the lock");
        let in_time: u64 = ended.iter().map(|(pairs, _)| pairs).sum();
        let worst = ended.iter().map(|(_, worst)| *worst).max().unwrap_or_default();
        self.outcome(
            in_time,
            elapsed,
            Duration::from_secs_f64(processor_time() - processor),
            worst,
        )
    }

    /// `in_time` counts the pairs that ended within `elapsed`. Each task ended one more afterwards.
    pub(crate) fn outcome(self, in_time: u64, elapsed: Duration, processor: Duration, worst: Duration) -> Outcome {
        let pairs = count(in_time + self.tasks as u64);
        Outcome {
            rate: count(in_time) / elapsed.as_secs_f64(),
            pairs,
            processor_us: processor.as_secs_f64() * 1e6 / pairs,
            worst_ms: worst.as_secs_f64() * 1e3,
        }
    }

    /// Returns the number of pairs that ended in time, which is all but the last, and the longest wait.
    async fn task<C: Client>(
        self,
        client: Arc<C>,
        name: String,
        mut data: Option<MultiplexedConnection>,
        stop: Arc<AtomicBool>,
    ) -> (u64, Duration) {
        let counter = format!("{name}:counter");
        let mut lock = client.lock_named(&name);
        let mut worst = Duration::ZERO;
        for pair in 0..MAX_PAIRS {
            if self.names == Names::Fresh {
                lock = client.lock_named(&format!("{name}:{pair}"));
            }
            let asked = self.timed.then(Instant::now);
            let held = lock.acquire().await;
            if let Some(asked) = asked {
                worst = worst.max(asked.elapsed());
            }
            if let Some(data) = &mut data {
                let value: Option<u64> = data.get(&counter).await.expect("the server answers");
                let next = value.unwrap_or(0) + 1;
                let () = data.set(&counter, next).await.expect("the server answers");
            } else if self.section == Section::Yield {
                yield_now().await;
            }
            lock.release(held).await;
            if stop.load(Ordering::Relaxed) {
                return (pair, worst);
            }
        }
        (MAX_PAIRS, worst)
    }
}
