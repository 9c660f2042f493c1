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

use super::caller::{Callers, Registers};
use super::checker::{self, Promise};
use super::job::Job;
use crate::fixture::LONG_TIMEOUT;

/// A history with no more grants than this proves little.
const FEW_GRANTS: u64 = 50;

/// One chaos run: the callers of this process, the registers, and the folder in which all processes keep records.
pub(super) struct Run {
    pub(super) random: Rng,
    /// Worker processes that were killed, with the moment at which they were gone.
    pub(super) killed: Vec<(String, u64)>,
    callers: Callers,
    /// How soon every job must be served again.
    recovery: Duration,
    registers: Registers<RegisterServer>,
    folder: TempDir,
}

impl Run {
    pub(super) fn new(jobs: Vec<Job>, recovery: Duration) -> Self {
        let seed = lockkeeper_testkit::first_seed();
        note!("seed {seed}");

        let folder = TempDir::new().unwrap();
        let registers = Registers {
            fenced: RegisterServer::start(),
            blind: RegisterServer::start(),
        };
        let addresses = registers.map(RegisterServer::address);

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
    pub(super) fn folder_and_registers(&self) -> (&Path, Registers<SocketAddr>) {
        (self.folder.path(), self.registers.map(RegisterServer::address))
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
        self.wait_until_served(1).await;

        let length = setting("LOCKKEEPER_SOAK_SECONDS").map_or(length, Duration::from_secs);
        // Without a soak, a scenario takes up to about a minute.
        lanes::extend_watchdog(1 + length.as_secs() / 60);

        let end = Instant::now() + length;
        loop {
            self.inject(faults, &mut inject).await;

            let deadline = if self.needs_more_grants() {
                end + LONG_TIMEOUT
            } else {
                end
            };
            if Instant::now() >= deadline {
                return;
            }
        }
    }

    /// Whether this process has callers, and they have too few grants so far.
    fn needs_more_grants(&self) -> bool {
        let counts: Vec<u64> = self.callers.grants().map(|(_, grants)| grants).collect();
        !counts.is_empty() && counts.iter().sum::<u64>() <= FEW_GRANTS
    }

    /// Waits until each job of this process has got `count` more grants.
    pub(super) async fn wait_until_served(&self, count: u64) {
        let targets: Vec<u64> = self.callers.grants().map(|(_, grants)| grants + count).collect();

        wait_until("every job to be served", self.recovery, async || {
            for ((job, grants), target) in self.callers.grants().zip(&targets) {
                if grants < *target {
                    return Err(format!("{job:?}"));
                }
            }
            Ok(())
        })
        .await;
    }

    /// How many writes the register with fencing has accepted.
    pub(super) fn fenced_writes(&self) -> u64 {
        self.registers.fenced.register().tally().writes
    }

    /// Sleeps for a random part of `longest`.
    pub(super) async fn sleep_up_to(&mut self, longest: Duration) {
        tokio::time::sleep(longest.mul_f64(self.random.f64())).await;
    }

    /// Stops the callers, checks `promise`, and returns the history.
    pub(super) async fn check(mut self, promise: Promise) -> History {
        self.callers.stop().await;

        let history = self.read_history();
        let Registers { fenced, blind } = self.registers.map(|server| server.register().tally());
        let grants = history.grants() as u64;
        note!("{} attempts, {grants} grants, {fenced:?}", history.entries().len());

        assert!(grants > FEW_GRANTS, "{grants} grants prove little");
        checker::assert_kept(&promise, &history, self.folder.path(), blind);
        history
    }

    /// Merges the records of all processes.
    fn read_history(&self) -> History {
        let entries = self.folder.path().read_dir().unwrap();
        let files = entries
            .map(|entry| entry.unwrap().path())
            .filter(|file| file.extension().is_some_and(|ending| ending == "jsonl"));

        let mut history = History::read(files).unwrap();
        for (process, at) in &self.killed {
            history.process_ended(process, *at);
        }
        history
    }
}
