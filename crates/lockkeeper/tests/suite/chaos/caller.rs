//! The callers of a chaos run. Each is a task that acquires, holds and releases in a loop, as its `Job` describes.
//!
//! The callers leave two kinds of evidence for the checker. They record each attempt and each hold in the history.
//! Under the lock [`HOT`] they also increment the two [`Registers`], and log each suspicious write in [`WRITES`].

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;
use lockkeeper::{Error, HoldState, HoldView, Keeper, Lease, Refusal, Token};
use lockkeeper_testkit::boot_time_ns;
use lockkeeper_testkit::history::{Attempt, RecordedHold, Recorder};
use lockkeeper_testkit::register::RegisterClient;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::job::{HOT, Held, Job, Work};
use crate::fixture::{LONG_TIMEOUT, ms};

/// How long a call may outlast its timeout before it counts as hung.
const HUNG_AFTER: Duration = Duration::from_secs(8);

/// The file, shared by all processes, with one word for each suspicious write to the registers:
///
/// - `late`: the writer had lost its hold by the end of the write.
/// - `refused`: the writer still held the lock, but the fenced register had seen a higher token.
/// - `harmed`: the writer still held the lock, but the blind register had changed since its read.
pub(super) const WRITES: &str = "writes.log";

/// The two numbers that the lock [`HOT`] protects. `T` is a register's server, its address or its client.
pub(super) struct Registers<T> {
    /// Refuses a write whose token is lower than an earlier one.
    pub(super) fenced: T,
    /// Accepts every write, and counts those that overwrite an unread change.
    pub(super) blind: T,
}

impl<T> Registers<T> {
    pub(super) fn map<U>(&self, convert: impl Fn(&T) -> U) -> Registers<U> {
        Registers {
            fenced: convert(&self.fenced),
            blind: convert(&self.blind),
        }
    }
}

/// All callers of one process.
pub(super) struct Callers {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

/// What the callers of one process share.
struct Shared {
    jobs: Vec<Job>,
    /// The number of grants of each job.
    grants: Vec<AtomicU64>,
    is_stopping: AtomicBool,
    recorder: Recorder,
    registers: Registers<SocketAddr>,
    /// The file [`WRITES`].
    write_log: File,
}

impl Callers {
    /// The callers record their history in `folder`, in a file named after `process`.
    pub(super) fn new(jobs: Vec<Job>, folder: &Path, process: &str, registers: Registers<SocketAddr>) -> Self {
        let recorder = Recorder::open(folder.join(format!("{process}.jsonl")), process).unwrap();
        let write_log = File::options().create(true).append(true).open(folder.join(WRITES));

        let shared = Shared {
            grants: jobs.iter().map(|_| AtomicU64::new(0)).collect(),
            jobs,
            is_stopping: AtomicBool::new(false),
            recorder,
            registers,
            write_log: write_log.unwrap(),
        };

        Self {
            shared: Arc::new(shared),
            tasks: JoinSet::new(),
        }
    }

    /// Starts `count` callers for each job.
    pub(super) fn start(&mut self, keeper: &Keeper, count: usize, random: &mut Rng) {
        for _ in 0..count {
            for job_index in 0..self.shared.jobs.len() {
                let caller = Caller {
                    shared: Arc::clone(&self.shared),
                    job_index,
                    keeper: keeper.clone(),
                    random: random.fork(),
                    registers: None,
                };
                self.tasks.spawn(caller.run_until_stopped());
            }
        }
    }

    /// Each job with its number of grants.
    pub(super) fn grants(&self) -> impl Iterator<Item = (&Job, u64)> {
        let counts = self.shared.grants.iter().map(|count| count.load(Ordering::SeqCst));
        self.shared.jobs.iter().zip(counts)
    }

    /// Lets each caller finish its current call, and passes on its panic, if any.
    pub(super) async fn stop(&mut self) {
        self.shared.is_stopping.store(true, Ordering::SeqCst);
        while let Some(task) = timeout(LONG_TIMEOUT, self.tasks.join_next())
            .await
            .expect("every waiter ends")
        {
            task.unwrap();
        }
    }
}

/// One task that performs one job.
struct Caller {
    shared: Arc<Shared>,
    job_index: usize,
    keeper: Keeper,
    random: Rng,
    /// Connected on first use.
    registers: Option<Registers<RegisterClient>>,
}

/// How a caller's use of a hold has ended.
#[derive(PartialEq)]
enum HoldEnd {
    StillHeld,
    Lost,
}

impl Caller {
    async fn run_until_stopped(mut self) {
        let job = self.shared.jobs[self.job_index].clone();

        while !self.shared.is_stopping.load(Ordering::SeqCst) {
            if let Err(error) = self.acquire_hold_and_release(&job).await {
                // Only the jobs with a wait timeout meet a server that is out of memory.
                let is_full = matches!(
                    error,
                    Error::Refused {
                        refusal: Refusal::OutOfMemory,
                        ..
                    }
                );
                let is_expected = error.is_retryable() || error.is_lost() || is_full && job.wait.is_some();
                assert!(is_expected, "{job:?}: {error:?}");
                sleep(ms(20)).await;
            }

            if !job.pause.is_zero() {
                sleep(job.pause.mul_f64(self.random.f64())).await;
            }
        }
    }

    async fn acquire_hold_and_release(&mut self, job: &Job) -> Result<(), Error> {
        let work = *self.random.choice(&job.works).unwrap();
        let lease = *self.random.choice(&job.leases).unwrap();
        let names = self.choose_names(job, work);

        let attempts = self.record_attempts(work, &names);
        let Some(held) = self.acquire_or_cancel(job, work, &names, lease).await? else {
            return Ok(());
        };
        let records = self.record_grant(work, &names, attempts, &held.view);

        // The read and the write enclose the hold, so that an overlapping hold causes a lost update.
        let value_read = if names == [HOT] {
            Some(self.registers().blind.read().unwrap())
        } else {
            None
        };
        let end = self.hold_for_a_while(job, &held.view, &records).await;
        if end == HoldEnd::StillHeld {
            if let Some(value) = value_read {
                self.write_to_registers(&held.view, value + 1);
            }
            for record in &records {
                record.release_called();
            }
        }

        // Half of the guards are unlocked, and the others are dropped.
        if self.random.bool() {
            held.unlock.await;
        }
        Ok(())
    }

    /// A random name of the job, or two neighbouring ones for a multi-lock.
    fn choose_names<'job>(&mut self, job: &'job Job, work: Work) -> Vec<&'job str> {
        let count = if work == Work::Multi { 2 } else { 1 };
        let first = self.random.usize(..job.names.len());
        job.names
            .iter()
            .cycle()
            .skip(first)
            .take(count)
            .map(String::as_str)
            .collect()
    }

    /// Records the start of a call for each name. An attempt that is dropped counts as cancelled.
    fn record_attempts(&self, work: Work, names: &[&str]) -> Vec<Attempt> {
        let mut attempts = Vec::new();
        for &name in names {
            attempts.push(self.shared.recorder.call(name, work.sharing()));
        }
        attempts
    }

    /// Returns `None` if the caller has cancelled the call on purpose. Panics if the call hangs.
    async fn acquire_or_cancel(
        &mut self,
        job: &Job,
        work: Work,
        names: &[&str],
        lease: Lease,
    ) -> Result<Option<Held>, Error> {
        let cancels_early = job.cancels && self.random.u8(0..4) == 0;
        let call_timeout = if cancels_early {
            Duration::from_micros(self.random.u64(0..10_000))
        } else {
            job.wait.map_or(Duration::MAX, |wait| wait + HUNG_AFTER)
        };

        match timeout(call_timeout, job.acquire(&self.keeper, work, names, lease)).await {
            Ok(acquired) => acquired.map(Some),
            Err(_) if cancels_early => Ok(None),
            Err(_) => panic!("{work:?} hangs on {names:?}"),
        }
    }

    /// Records the grant of each name, and counts one grant for the job.
    fn record_grant(
        &self,
        work: Work,
        names: &[&str],
        attempts: Vec<Attempt>,
        hold: &HoldView<()>,
    ) -> Vec<RecordedHold> {
        let mut records = Vec::new();
        for (name, attempt) in names.iter().zip(attempts) {
            let token = hold.token_of(name).map(Token::get);
            records.push(attempt.granted(format!("{work:?}"), token, Some(deadline(hold))));
        }

        self.shared.grants[self.job_index].fetch_add(1, Ordering::SeqCst);
        records
    }

    /// Keeps a hold for a random time. Checks it every 20 ms, and records its current deadline.
    async fn hold_for_a_while(&mut self, job: &Job, hold: &HoldView<()>, records: &[RecordedHold]) -> HoldEnd {
        let length = match job.long_hold {
            Some(long) if self.random.u32(0..long.one_in) == 0 => long.length,
            _ => job.hold.mul_f64(self.random.f64()),
        };
        let end = Instant::now() + length;

        let mut last_seen_held = boot_time_ns();
        loop {
            sleep(end.saturating_duration_since(Instant::now()).min(ms(20))).await;
            let now = boot_time_ns();
            let deadline = deadline(hold);

            if is_lost(hold) {
                // Without this record, the hold counts until its last deadline. That exposes a server which has ended
                // it too early.
                if job.may_vanish {
                    for record in records {
                        record.lost_since(last_seen_held);
                    }
                }
                return HoldEnd::Lost;
            }

            last_seen_held = now;
            for record in records {
                record.renewed(deadline);
            }

            if Instant::now() >= end || self.shared.is_stopping.load(Ordering::SeqCst) {
                return HoldEnd::StillHeld;
            }
        }
    }

    fn registers(&mut self) -> &mut Registers<RegisterClient> {
        let addresses = &self.shared.registers;
        self.registers
            .get_or_insert_with(|| addresses.map(|address| RegisterClient::connect(*address).unwrap()))
    }

    /// Writes `value` to both registers, and logs a suspicious outcome in [`WRITES`].
    fn write_to_registers(&mut self, hold: &HoldView<()>, value: i64) {
        let Registers { fenced, blind } = self.registers();
        let is_harmed = !blind.write(value).unwrap();
        let token = hold.token_of(HOT).unwrap().get();
        let is_refused = fenced.write_guarded(token, value).unwrap().is_err();

        let line = if is_lost(hold) {
            "late\n"
        } else if is_refused {
            "refused\n"
        } else if is_harmed {
            "harmed\n"
        } else {
            return;
        };
        (&self.shared.write_log).write_all(line.as_bytes()).unwrap();
    }
}

fn is_lost(hold: &HoldView<()>) -> bool {
    matches!(hold.state(), HoldState::Lost(_))
}

/// The hold's deadline, in nanoseconds of the boot clock. Reads the clock first, so that the result is never too late.
fn deadline(hold: &HoldView<()>) -> u64 {
    boot_time_ns() + u64::try_from(hold.remaining().as_nanos()).unwrap()
}
