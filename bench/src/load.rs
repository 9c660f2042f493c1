//! Runs tasks that lock and unlock in a loop, and measures them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::task::{JoinSet, yield_now};

use crate::client::Lock;
use crate::processor::processor_time;

/// Limit on the critical sections per task, in case the stop flag is never set.
const MAX_SECTIONS: u64 = 200_000_000;

/// How long the last sections may take to end once time is up.
const WIND_DOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// The parameters of a load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) time: Duration,
    /// Whether each critical section yields to the runtime once.
    pub(crate) yields: bool,
}

/// The measurements of a load.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    /// Critical sections completed before the time was up.
    pub(crate) sections: u64,
    pub(crate) elapsed: Duration,
    /// Processor time that this process used, in seconds.
    pub(crate) processor: f64,
    /// Wait times in nanoseconds. Only [`Load::waits`] records them.
    pub(crate) waits: Histogram<u64>,
}

impl Outcome {
    pub(crate) fn rate(&self) -> f64 {
        count(self.sections) / self.elapsed.as_secs_f64()
    }

    /// Microseconds of processor time for each section.
    pub(crate) fn processor_each(&self) -> f64 {
        self.processor * 1e6 / count(self.sections.max(1))
    }
}

/// Converts a count to `f64`. All counts here are far below 2^53, so this is exact.
#[expect(clippy::cast_precision_loss)]
pub(crate) fn count(number: u64) -> f64 {
    number as f64
}

impl Load {
    /// Measures throughput with one task per lock. The tasks do nothing but lock and unlock.
    pub(crate) async fn rate<L: Lock>(self, locks: Vec<L>) -> Outcome {
        self.run::<L, false>(locks).await
    }

    /// Like [`rate`](Self::rate), but also records wait times, which costs two clock reads per section.
    pub(crate) async fn waits<L: Lock>(self, locks: Vec<L>) -> Outcome {
        self.run::<L, true>(locks).await
    }

    async fn run<L: Lock, const TIMED: bool>(self, locks: Vec<L>) -> Outcome {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        let (start, processor) = (Instant::now(), processor_time());
        for lock in locks {
            tasks.spawn(sections::<L, TIMED>(lock, self.yields, Arc::clone(&stop)));
        }
        tokio::time::sleep(self.time).await;
        stop.store(true, Ordering::Relaxed);
        let elapsed = start.elapsed();
        let processor = processor_time() - processor;

        let mut outcome = Outcome {
            sections: 0,
            elapsed,
            processor,
            waits: waits(),
        };
        let wind_down = async {
            while let Some(ended) = tasks.join_next().await {
                let (sections, waits) = ended.expect("no task fails");
                outcome.sections += sections;
                outcome.waits.add(&waits).expect("the histograms are alike");
            }
        };
        tokio::time::timeout(WIND_DOWN_TIMEOUT, wind_down)
            .await
            .expect("every caller eventually gets the lock");
        outcome
    }
}

fn waits() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 120_000_000_000, 3).expect("the bounds are valid")
}

async fn sections<L: Lock, const TIMED: bool>(lock: L, yields: bool, stop: Arc<AtomicBool>) -> (u64, Histogram<u64>) {
    let mut waits = waits();
    let mut sections = 0;
    while sections < MAX_SECTIONS && !stop.load(Ordering::Relaxed) {
        let asked = TIMED.then(Instant::now);
        let held = lock.acquire().await;
        if let Some(asked) = asked {
            let waited = u64::try_from(asked.elapsed().as_nanos()).unwrap_or(u64::MAX);
            waits.saturating_record(waited.max(1));
        }
        if yields {
            yield_now().await;
        }
        lock.release(held).await;
        if !stop.load(Ordering::Relaxed) {
            sections += 1;
        }
    }
    (sections, waits)
}
