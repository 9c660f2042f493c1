//! Starts the callers, injects the faults, and has the result checked.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use fastrand::Rng;
use lockkeeper::Keeper;
use lockkeeper_testkit::history::History;
use lockkeeper_testkit::register::RegisterServer;
use lockkeeper_testkit::{boot_time_ns, lanes, setting, wait_until};
use tempfile::TempDir;

use super::caller::Callers;
use super::checker::{self, Promise};
use super::job::Job;
use crate::fixture::LONG_TIMEOUT;

/// A history with no more grants than this proves little.
const FEW_GRANTS: u64 = 50;

pub(super) struct Run {
    pub(super) random: Rng,
    /// Worker processes that were killed, with the moment at which they were gone.
    pub(super) killed: Vec<(String, u64)>,
    callers: Callers,
    /// How soon every job must be served again.
    recovery: Duration,
    registers: [RegisterServer; 2],
    folder: TempDir,
}

impl Run {
    pub(super) fn new(jobs: Vec<Job>, recovery: Duration) -> Self {
        let seed = lockkeeper_testkit::first_seed();
        note!("seed {seed}");
        let folder = TempDir::new().unwrap();
        let registers = [(); 2].map(|()| RegisterServer::start());
        let addresses = registers.each_ref().map(RegisterServer::address);
        Self {
            random: Rng::with_seed(seed),
            killed: Vec::new(),
            callers: Callers::new(jobs, folder.path(), "test", addresses),
            recovery,
            registers,
            folder,
        }
    }

    /// Starts `count` callers of `keeper` for each job.
    pub(super) fn add(&mut self, keeper: &Keeper, count: usize) {
        self.callers.start(keeper, count, &mut self.random);
    }

    /// What the callers of another process need to take part.
    pub(super) fn folder_and_registers(&self) -> (&Path, [SocketAddr; 2]) {
        (
            self.folder.path(),
            self.registers.each_ref().map(RegisterServer::address),
        )
    }

    /// Injects each fault once. `inject` also ends the fault.
    pub(super) async fn inject<F: Copy + Debug>(&mut self, faults: &[F], inject: &mut impl AsyncFnMut(&mut Self, F)) {
        for &fault in faults {
            note!("{}: {fault:?}", boot_time_ns());
            inject(self, fault).await;
        }
    }

    /// Injects all faults again and again, for at least `length`. A slow machine gets more time for enough grants.
    pub(super) async fn repeat<F: Copy + Debug>(
        &mut self,
        faults: &[F],
        length: Duration,
        mut inject: impl AsyncFnMut(&mut Self, F),
    ) {
        self.is_served(1).await;

        let length = setting("LOCKKEEPER_SOAK_SECONDS").map_or(length, Duration::from_secs);
        // Without a soak, a scenario takes up to about a minute.
        lanes::extend_watchdog(1 + length.as_secs() / 60);

        let end = Instant::now() + length;
        loop {
            self.inject(faults, &mut inject).await;
            let grants = self
                .callers
                .grants()
                .map(|(_, grants)| grants)
                .reduce(|sum, more| sum + more);
            let is_short = grants.is_some_and(|grants| grants <= FEW_GRANTS);
            if Instant::now() >= if is_short { end + LONG_TIMEOUT } else { end } {
                return;
            }
        }
    }

    /// Waits until each job of this process has got `count` more grants.
    pub(super) async fn is_served(&self, count: u64) {
        let before: Vec<_> = self.callers.grants().map(|(_, grants)| grants).collect();
        wait_until("every job to be served", self.recovery, async || {
            let mut jobs = self.callers.grants().zip(&before);
            let stuck = jobs.find(|((_, grants), before)| *grants < **before + count);
            stuck.map_or(Ok(()), |((job, _), _)| Err(format!("{job:?}")))
        })
        .await;
    }

    /// How many writes the register with fencing has accepted.
    pub(super) fn fenced_writes(&self) -> u64 {
        self.registers[0].register().tally().writes
    }

    /// Sleeps for a random part of `longest`.
    pub(super) async fn sleep_up_to(&mut self, longest: Duration) {
        tokio::time::sleep(longest.mul_f64(self.random.f64())).await;
    }

    /// Stops the callers, checks `promise`, and returns the history.
    pub(super) async fn check(mut self, promise: Promise) -> History {
        self.callers.stop().await;
        let files = self
            .folder
            .path()
            .read_dir()
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let files = files.filter(|file| file.extension().is_some_and(|ending| ending == "jsonl"));
        let mut history = History::read(files).unwrap();
        for (process, at) in &self.killed {
            history.process_ended(process, *at);
        }
        let [fenced, blind] = self.registers.each_ref().map(|server| server.register().tally());
        let grants = history.grants() as u64;
        note!("{} attempts, {grants} grants, {fenced:?}", history.entries().len());
        assert!(grants > FEW_GRANTS, "{grants} grants prove little");
        checker::check(&promise, &history, self.folder.path(), blind);
        history
    }
}
