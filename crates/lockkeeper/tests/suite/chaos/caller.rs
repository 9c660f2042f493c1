//! The callers of a chaos run. Each performs its `Job` in a loop, and records its holds in the history.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;
use lockkeeper::{Error, HoldState, HoldView, Keeper};
use lockkeeper_testkit::boot_time_ns;
use lockkeeper_testkit::history::{RecordedHold, Recorder};
use lockkeeper_testkit::register::RegisterClient;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::job::{HOT, Job, Work};
use crate::fixture::{LONG_TIMEOUT, ms};

/// How long a call may outlast its timeout before it counts as hung.
const HUNG_AFTER: Duration = Duration::from_secs(8);

/// The file, shared by all processes, with a line for each late, harmed or refused write.
pub(super) const WRITES: &str = "writes.log";

/// All callers of one process.
pub(super) struct Callers {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    jobs: Vec<Job>,
    /// The number of grants of each job.
    grants: Vec<AtomicU64>,
    is_over: AtomicBool,
    recorder: Recorder,
    /// The register with fencing, and the one without.
    registers: [SocketAddr; 2],
    writes: File,
}

impl Callers {
    /// The callers record their history in `folder`, in a file named after `process`.
    pub(super) fn new(jobs: Vec<Job>, folder: &Path, process: &str, registers: [SocketAddr; 2]) -> Self {
        let shared = Shared {
            grants: jobs.iter().map(|_| AtomicU64::new(0)).collect(),
            jobs,
            is_over: AtomicBool::new(false),
            recorder: Recorder::open(folder.join(format!("{process}.jsonl")), process).unwrap(),
            registers,
            writes: File::options()
                .create(true)
                .append(true)
                .open(folder.join(WRITES))
                .unwrap(),
        };
        Self {
            shared: Arc::new(shared),
            tasks: JoinSet::new(),
        }
    }

    /// Starts `count` callers for each job.
    pub(super) fn start(&mut self, keeper: &Keeper, count: usize, random: &mut Rng) {
        for job in (0..count).flat_map(|_| 0..self.shared.jobs.len()) {
            let caller = Caller {
                shared: Arc::clone(&self.shared),
                job,
                keeper: keeper.clone(),
                random: random.fork(),
                registers: None,
            };
            self.tasks.spawn(caller.repeat());
        }
    }

    /// Each job with its number of grants.
    pub(super) fn grants(&self) -> impl Iterator<Item = (&Job, u64)> {
        let counts = self.shared.grants.iter().map(|count| count.load(Ordering::SeqCst));
        self.shared.jobs.iter().zip(counts)
    }

    pub(super) async fn stop(&mut self) {
        self.shared.is_over.store(true, Ordering::SeqCst);
        while let Some(task) = timeout(LONG_TIMEOUT, self.tasks.join_next())
            .await
            .expect("every waiter ends")
        {
            task.unwrap();
        }
    }
}

struct Caller {
    shared: Arc<Shared>,
    /// The index of its job.
    job: usize,
    keeper: Keeper,
    random: Rng,
    registers: Option<[RegisterClient; 2]>,
}

impl Caller {
    async fn repeat(mut self) {
        let job = self.shared.jobs[self.job].clone();
        while !self.shared.is_over.load(Ordering::SeqCst) {
            if let Err(error) = self.turn(&job).await {
                let is_expected = job.wait.is_some() || error.is_retryable() || error.is_lost();
                assert!(is_expected, "{job:?}: {error:?}");
                sleep(ms(20)).await;
            }
            if !job.pause.is_zero() {
                sleep(job.pause.mul_f64(self.random.f64())).await;
            }
        }
    }

    /// Acquires, holds and releases once.
    async fn turn(&mut self, job: &Job) -> Result<(), Error> {
        let work = *self.random.choice(&job.works).unwrap();
        let lease = *self.random.choice(&job.leases).unwrap();
        let count = if work == Work::Multi { 2 } else { 1 };
        let first = self.random.usize(..job.names.len());
        let names: Vec<&str> = (first..first + count)
            .map(|at| &*job.names[at % job.names.len()])
            .collect();
        let call = |name: &&str| self.shared.recorder.call(*name, work.sharing());
        let attempts: Vec<_> = names.iter().map(call).collect();

        let is_cancelled = job.cancels && self.random.u8(0..4) == 0;
        let call_timeout = if is_cancelled {
            Duration::from_micros(self.random.u64(0..10_000))
        } else {
            job.wait.map_or(Duration::MAX, |wait| wait + HUNG_AFTER)
        };
        let outcome = timeout(call_timeout, job.acquire(&self.keeper, work, &names, lease)).await;
        assert!(outcome.is_ok() || is_cancelled, "{work:?} hangs on {names:?}");
        let Some(held) = outcome.ok().transpose()? else {
            return Ok(());
        };

        let hold = &held.view;
        let mut records = Vec::new();
        for (name, attempt) in names.iter().zip(attempts) {
            let token = hold.token_of(name).map(lockkeeper::Token::get);
            records.push(attempt.granted(format!("{work:?}"), token, Some(deadline(hold))));
        }
        self.shared.grants[self.job].fetch_add(1, Ordering::SeqCst);
        let seen = (names == [HOT]).then(|| self.registers()[1].read().unwrap());
        if self.rely_on(job, hold, &records).await {
            if let Some(seen) = seen {
                self.write(hold, seen + 1);
            }
            records.iter().for_each(RecordedHold::release_called);
        }
        if self.random.bool() {
            held.unlock.await;
        }
        Ok(())
    }

    /// Keeps a hold for a while and records its deadlines. Returns `false` if it is lost.
    async fn rely_on(&mut self, job: &Job, hold: &HoldView<()>, records: &[RecordedHold]) -> bool {
        let length = match job.long_hold {
            Some((one_in, length)) if self.random.u32(0..one_in) == 0 => length,
            _ => job.hold.mul_f64(self.random.f64()),
        };
        let end = Instant::now() + length;
        let mut last_held = boot_time_ns();
        loop {
            sleep(end.saturating_duration_since(Instant::now()).min(ms(20))).await;
            let now = boot_time_ns();
            let deadline = deadline(hold);
            if is_lost(hold) {
                // Otherwise the hold counts until its last deadline, so that a server which ended it earlier is found.
                if job.may_vanish {
                    records.iter().for_each(|record| record.lost_since(last_held));
                }
                return false;
            }
            last_held = now;
            records.iter().for_each(|record| record.renewed(deadline));
            if Instant::now() >= end || self.shared.is_over.load(Ordering::SeqCst) {
                return true;
            }
        }
    }

    fn registers(&mut self) -> &mut [RegisterClient; 2] {
        let connect = || {
            self.shared
                .registers
                .map(|address| RegisterClient::connect(address).unwrap())
        };
        self.registers.get_or_insert_with(connect)
    }

    /// Ends a read-modify-write on both registers, and records what went wrong.
    fn write(&mut self, hold: &HoldView<()>, value: i64) {
        let [fenced, blind] = self.registers();
        let is_harmed = !blind.write(value).unwrap();
        let is_refused = fenced
            .write_guarded(hold.token_of(HOT).unwrap().get(), value)
            .unwrap()
            .is_err();
        let line = match (is_lost(hold), is_harmed, is_refused) {
            (true, ..) => "late\n",
            (_, _, true) => "refused\n",
            (_, true, _) => "harmed\n",
            _ => return,
        };
        (&self.shared.writes).write_all(line.as_bytes()).unwrap();
    }
}

fn is_lost(hold: &HoldView<()>) -> bool {
    matches!(hold.state(), HoldState::Lost(_))
}

/// Reads the clock first, so that the result is never too late.
fn deadline(hold: &HoldView<()>) -> u64 {
    boot_time_ns() + u64::try_from(hold.remaining().as_nanos()).unwrap()
}
