//! Detects when the tasks and threads that use a manual clock have nothing left to do.
//!
//! An advance moves the clock several times, from each due timer to the next, and waits for idleness before each move.
//! If the clock moved while a task still had work, it would look to that task as if the process had stalled. A barrier
//! would break for lack of a heartbeat, and a waiter would time out although the lock was free.
//!
//! Tokio cannot be asked whether all tasks are idle. So this module calls `yield_now` repeatedly, and watches counters
//! that rise with any activity. If they stay the same over several yields, the tasks count as idle.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeFlavor};

use super::{ManualTime, upgraded};
use crate::service::parking::check_may_block;

/// How long the clock waits for busy tasks, in real time.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout of each further wait, once one wait of the same advance has reached [`BUSY_TIMEOUT`].
///
/// A task that never becomes idle would otherwise cost two seconds at each timer on the way.
const REPEATED_BUSY_TIMEOUT: Duration = Duration::from_millis(1);

/// The pause between two checks while another thread is busy.
const BUSY_PAUSE: Duration = Duration::from_micros(20);

/// How many yields in a row must pass without activity.
///
/// One is not enough, because tokio does not reveal whether other tasks are still queued on the yielding thread.
const QUIET_YIELDS: usize = 4;

/// A low estimate of how many tasks tokio runs during one yield. A runtime with many tasks needs more quiet yields.
const TASKS_PER_YIELD: usize = 32;

/// Waits for idleness, before each move of the clock during one advance.
pub(super) struct IdleWait<'a> {
    time: &'a ManualTime,
    /// The runtime on which the advance itself runs. `None` in a blocking call.
    own: Option<Handle>,
    timeout: Duration,
}

impl<'a> IdleWait<'a> {
    pub(super) fn new(time: &'a ManualTime) -> Self {
        Self {
            time,
            // `check_may_block` fails exactly in async code, which has a current runtime.
            own: check_may_block().is_err().then(Handle::current),
            timeout: BUSY_TIMEOUT,
        }
    }

    /// Yields until everything else is idle, or the timeout is reached.
    pub(super) async fn wait(&mut self) {
        let tasks = self.own.as_ref().map_or(0, |own| own.metrics().num_alive_tasks());
        let started = Instant::now();
        let mut last = None;
        let mut quiet = 0;

        while quiet < QUIET_YIELDS + tasks / TASKS_PER_YIELD {
            tokio::task::yield_now().await;
            let activity = self.activity();
            if activity.is_some() && activity == last {
                quiet += 1;
            } else if started.elapsed() < self.timeout {
                last = activity;
                quiet = 0;
            } else {
                self.timeout = REPEATED_BUSY_TIMEOUT;
                return;
            }

            if activity.is_none() {
                // Sleep on the thread, because tokio's timers are too coarse and may be paused.
                std::thread::sleep(BUSY_PAUSE);
            }
        }
    }

    /// A count that rises with any activity, or `None` while another thread has work.
    ///
    /// It adds up how often the runtimes' workers have parked or resumed, and how often the clock was read. Every lock
    /// call reads the clock.
    fn activity(&self) -> Option<u64> {
        if upgraded(&self.time.threads)
            .iter()
            .any(|thread| thread.is_busy_elsewhere())
        {
            return None;
        }

        let cores = upgraded(&self.time.cores);
        let runtimes = cores.iter().map(|core| core.executor.handle()).chain(&self.own);
        let parks: Option<u64> = runtimes.map(|runtime| self.park_count(runtime)).sum();
        Some(parks? + self.time.readings.load(Ordering::SeqCst))
    }

    /// How often the workers of a runtime have parked and resumed, or `None` while they have other work.
    fn park_count(&self, runtime: &Handle) -> Option<u64> {
        // The advance itself may keep one worker active, which must not count as other work. The exception is the main
        // future of a multi-threaded runtime, which is not a task and runs on no worker.
        let occupies_worker = self.own.as_ref().is_some_and(|own| own.id() == runtime.id())
            && (runtime.runtime_flavor() == RuntimeFlavor::CurrentThread || tokio::task::try_id().is_some());

        let metrics = runtime.metrics();
        let counts = (0..metrics.num_workers()).map(|worker| metrics.worker_park_unpark_count(worker));
        // The count is odd while a worker is parked.
        let active = counts.clone().filter(|count| count % 2 == 0).count();

        // The runtime is idle if no other worker is active, and no task waits in its shared queue.
        (active <= usize::from(occupies_worker) && metrics.global_queue_depth() == 0).then(|| counts.sum())
    }
}
