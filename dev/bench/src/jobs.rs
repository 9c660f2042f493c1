//! Measures what many scheduled jobs cost, and how they delay the other locks of their keeper.
//!
//! Each of three processes repeats all jobs, which come due at the same moment. From the start of the loops until the
//! last run, each process also locks free names, with the keeper of its jobs and with a second one.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use jiff::Timestamp;
use lockkeeper::Keeper;
use tokio::time::sleep;

use crate::contender::Contender;
use crate::figure::{Figure, Figures};
use crate::server::Server;
use crate::worker::Worker;

const PROCESSES: usize = 3;

/// The time that the loops get to start, for all and for each job.
const LEAD_TIME: Duration = Duration::from_secs(3);
const LEAD_TIME_EACH: Duration = Duration::from_millis(3);

const PROBE_PAUSE: Duration = Duration::from_millis(20);
const POLL_PAUSE: Duration = Duration::from_millis(500);
const MAX_POLLS: u32 = 1_200;

/// Runs `size` jobs twice: with the locks of free names, and then without them for the server's time.
pub(crate) async fn measure(server: &Server, size: u32) -> Figures {
    let mut figures = run_once(server, size, true).await;
    figures.extend(run_once(server, size, false).await.remove_entry(&Figure::ServerTime));
    figures
}

/// Panics if any job runs twice or not at all.
async fn run_once(server: &Server, size: u32, has_probes: bool) -> Figures {
    let due = SystemTime::now() + LEAD_TIME + LEAD_TIME_EACH * size;
    let shortly_before = due - 2 * POLL_PAUSE;
    let due = format!("{:.0}", Timestamp::try_from(due).expect("a time of this age"));
    let mut workers = [(); PROCESSES].map(|()| Worker::start(Contender::Lockkeeper));
    for worker in &mut workers {
        worker.connect(&server.url(None), 2).await;
    }
    for worker in &mut workers {
        worker.ask(&format!("repeat {size} {due} {has_probes}")).await;
    }

    sleep(shortly_before.duration_since(SystemTime::now()).unwrap_or_default()).await;
    let server_time = async || server.totals().await.get(&Figure::ServerTime).copied();
    let time_before = server_time().await;

    let mut total = Progress::default();
    for _ in 0..MAX_POLLS {
        sleep(POLL_PAUSE).await;
        let earlier = std::mem::take(&mut total);
        for worker in &mut workers {
            total.add(&worker.ask("progress").await);
        }

        // The locks of the probes are requests too, so only the runs and the waiters show the end.
        if total.runs.len() >= size as usize && total.busy == 0 && earlier.busy == 0 && earlier.runs == total.runs {
            break;
        }
    }

    total.runs.sort_unstable();
    assert!(total.runs.iter().copied().eq(0..size), "not every job has run once");
    let server_time = server_time().await.zip(time_before).map(|(end, start)| end - start);
    server.flush().await;

    let mut figures = Figures::from([
        (Figure::ExtraWait, total.extra_wait.as_secs_f64() * 1e3),
        (Figure::LastRun, total.last_run.as_secs_f64() * 1e3),
        (Figure::Requests, f64::from(total.requests) / f64::from(size)),
    ]);
    figures.extend(server_time.map(|time| (Figure::ServerTime, time / f64::from(size))));
    figures
}

/// What one process has seen so far, or all together.
#[derive(Debug, Default)]
struct Progress {
    /// The most by which a lock took longer than on the second keeper.
    extra_wait: Duration,
    /// How long after the scheduled time the latest run began.
    last_run: Duration,
    requests: u32,
    /// The jobs that hold their lock or wait for it.
    busy: u32,
    /// The number of the job of each run.
    runs: Vec<u32>,
}

impl Progress {
    /// Adds the reply of [`JobLoops::progress`].
    fn add(&mut self, reply: &str) {
        let numbers: Vec<u32> = reply.split(' ').filter_map(|word| word.parse().ok()).collect();
        let [extra_wait_us, last_run_us, requests, busy, ref runs @ ..] = numbers[..] else {
            panic!("unexpected reply from a worker: {reply:?}");
        };

        self.extra_wait = self.extra_wait.max(Duration::from_micros(extra_wait_us.into()));
        self.last_run = self.last_run.max(Duration::from_micros(last_run_us.into()));
        self.requests += requests;
        self.busy += busy;
        self.runs.extend(runs);
    }
}

/// The loops of one worker process.
#[derive(Debug)]
pub(crate) struct JobLoops {
    keeper: Keeper,
    second: Keeper,
    progress: Arc<Mutex<Progress>>,
}

impl JobLoops {
    /// Starts `size` daily jobs that are next due at `due`, and perhaps the probes.
    pub(crate) async fn start(keeper: Keeper, second: Keeper, size: u32, due: SystemTime, has_probes: bool) -> Self {
        let due = format!("{:.0}", Timestamp::try_from(due).expect("a time of this age"));
        let time_of_day: Vec<_> = due.trim_end_matches('Z').rsplit([':', 'T']).take(3).collect();
        let expression = format!("{} * * *", time_of_day.join(" "));

        // The first lock opens a session.
        tokio::join!(time_of_lock(&keeper), time_of_lock(&second));
        let progress = Arc::<Mutex<Progress>>::default();
        if has_probes {
            tokio::spawn(probe(keeper.clone(), second.clone(), Arc::clone(&progress)));
        }

        for number in 0..size {
            let progress = Arc::clone(&progress);
            let job = keeper
                .job(format!("job:{size}:{has_probes}:{number}"))
                .cron(&expression, "UTC");
            let repeating = job.repeat(async move |run| {
                let mut progress = progress.lock().expect("no task has panicked");
                progress.runs.push(number);
                progress.last_run = run.due().elapsed().unwrap_or_default();
                Ok::<_, lockkeeper::Error>(())
            });
            tokio::spawn(async move { repeating.await.expect("the loop goes on") });
        }
        Self {
            keeper,
            second,
            progress,
        }
    }

    pub(crate) fn progress(&self) -> String {
        let stats = self.keeper.stats();
        // Both keepers have made the same probes.
        let requests = stats.round_trips.saturating_sub(self.second.round_trips());
        // One of them may be a probe.
        let busy = (stats.held + stats.waiting).saturating_sub(1);

        let progress = self.progress.lock().expect("no task has panicked");
        let runs: Vec<_> = progress.runs.iter().map(u32::to_string).collect();
        let (extra_wait, last_run) = (progress.extra_wait.as_micros(), progress.last_run.as_micros());
        format!("{extra_wait} {last_run} {requests} {busy} {}", runs.join(" "))
    }
}

/// Compares the two keepers until the process is killed, or for as long as a measurement may take.
async fn probe(keeper: Keeper, second: Keeper, progress: Arc<Mutex<Progress>>) {
    let began = Instant::now();
    while began.elapsed() < POLL_PAUSE * MAX_POLLS {
        let (own, other) = tokio::join!(time_of_lock(&keeper), time_of_lock(&second));
        {
            let mut progress = progress.lock().expect("no task has panicked");
            progress.extra_wait = progress.extra_wait.max(own.saturating_sub(other));
        }
        sleep(PROBE_PAUSE).await;
    }
}

async fn time_of_lock(keeper: &Keeper) -> Duration {
    let mutex = keeper.mutex(format!("probe:{}", fastrand::u64(..)));
    let began = Instant::now();
    let guard = mutex.lock().await.expect("a free lock is granted");
    let took = began.elapsed();
    guard.unlock().await.expect("the lock was held");
    took
}
