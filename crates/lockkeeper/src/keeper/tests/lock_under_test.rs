//! The keeper and the lock of one trial, and the promises that they must keep.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use lockkeeper_testkit::with_parameters;

use crate::base::lock;
use crate::{CloseReport, Error, HoldState, Keeper, KeeperBuilder, Scope};

/// For how long `close` waits for a guard that is not dropped.
pub(super) const MARGIN: Duration = Duration::from_millis(10);

/// An action that takes this long waits for the other one. It is enough for `close` to wait for work and margins.
pub(super) const BLOCKED_AFTER: Duration = MARGIN.saturating_mul(8);

/// Shorter than a waiter's longest sleep, so that a lost wake-up counts as a hang.
pub(super) const HUNG_AFTER: Duration = Duration::from_secs(25);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// No expiry can stand in for a release.
pub(super) const LEASE: Duration = Duration::from_mins(2);

pub(super) enum Store {
    Embedded,
    Server { url: String, peer: Keeper },
}

impl Store {
    pub(super) fn at(url: &str) -> Self {
        let url = with_parameters(url, "connect-timeout=30s");
        let peer = builder().blocking_connect(&url).unwrap();
        Self::Server { url, peer }
    }
}

fn builder() -> KeeperBuilder {
    // The default budget would end during a pause, and prevent each local hand-off.
    Keeper::builder().default_lease(LEASE).handoff_budget(Duration::MAX)
}

/// Owns a guard of any type, and returns its state.
pub(super) type AnyGuard = Box<dyn Fn() -> HoldState + Send>;

fn is_valid(guard: &AnyGuard) -> bool {
    !matches!(guard(), HoldState::Lost(_))
}

/// What an action has achieved.
pub(super) enum Outcome {
    Guard(AnyGuard),
    Closed(CloseReport),
    Nothing,
}

pub(super) struct LockUnderTest {
    pub(super) keeper: Keeper,
    /// Another process.
    pub(super) peer: Keeper,
    pub(super) name: String,
    pub(super) scope: Scope,
    /// The guards that the actions have got. No pair has two that may share the lock.
    guards: Mutex<Vec<AnyGuard>>,
    has_unfinished_work: AtomicBool,
    /// The report of the latest call of `close` that has returned.
    report: Mutex<Option<CloseReport>>,
}

impl LockUnderTest {
    pub(super) fn new(store: &Store, name: String) -> Result<Self> {
        let (keeper, peer) = match store {
            Store::Embedded => {
                let peer = builder().embedded();
                (peer.embedded_peer()?, peer)
            }
            Store::Server { url, peer } => (builder().blocking_connect(url)?, peer.clone()),
        };

        Ok(Self {
            keeper,
            peer,
            name,
            scope: Scope::new(),
            guards: Mutex::default(),
            has_unfinished_work: AtomicBool::new(false),
            report: Mutex::default(),
        })
    }

    pub(super) fn second_name(&self) -> String {
        format!("{}:second", self.name)
    }

    /// Work that outlasts the margin, so that it finishes only if `close` drains it.
    pub(super) fn work(self: Arc<Self>) -> impl Future<Output = Result<Outcome, Error>> {
        self.has_unfinished_work.store(true, Ordering::SeqCst);
        async move {
            tokio::time::sleep(2 * MARGIN).await;
            self.has_unfinished_work.store(false, Ordering::SeqCst);
            Ok(Outcome::Nothing)
        }
    }

    pub(super) fn keep(&self, guard: AnyGuard) {
        lock(&self.guards).push(guard);
    }

    pub(super) fn drop_guards(&self) {
        lock(&self.guards).clear();
    }

    /// Checks the promises right after an action, while the other one may still be paused.
    pub(super) fn check_outcome(&self, outcome: Result<Outcome, Error>) -> Result<()> {
        match outcome {
            Ok(Outcome::Guard(guard)) => self.keep(guard),
            Ok(Outcome::Closed(report)) => {
                ensure!(!report.timed_out, "close has timed out");
                *lock(&self.report) = Some(report);
            }
            // The other action or a stall of the machine can make a try fail.
            Ok(Outcome::Nothing) | Err(Error::Busy { .. } | Error::Unreachable { .. }) => {}
            Err(Error::Closed | Error::Lost { .. }) if self.is_closing() => {}
            Err(error) => return Err(error.into()),
        }

        self.check_holders()?;
        let report = lock(&self.report).clone();
        report.map_or(Ok(()), |report| self.check_closed(&report))
    }

    /// Checks the promises after both actions, and closes the keeper.
    pub(super) fn check_end(&self) -> Result<()> {
        // Closing would also release a hold that was leaked.
        if lock(&self.guards).is_empty() {
            self.wait_until_free()?;
        }

        let report = self.keeper.blocking_close()?;
        let has_guard = !lock(&self.guards).is_empty();
        ensure!(has_guard != report.unconfirmed.is_empty(), "{report:?}");
        ensure!(has_guard != self.is_free_on_server()?, "close has ignored a guard");
        self.check_outcome(Ok(Outcome::Closed(report)))?;

        self.drop_guards();
        self.wait_until_free()
    }

    fn wait_until_free(&self) -> Result<()> {
        let began = Instant::now();
        while !self.is_free_on_server()? {
            ensure!(began.elapsed() < HUNG_AFTER, "the lock stays in use without a guard");
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// A guard never becomes valid again. So one that is valid after an inspection was valid during it.
    fn check_holders(&self) -> Result<()> {
        let guards = lock(&self.guards);
        if guards.is_empty() {
            return Ok(());
        }

        let is_held_on_server = self.peer.block_on(self.peer.inspect(&self.name))?.is_held();
        let holders = guards.iter().filter(|guard| is_valid(guard)).count();
        ensure!(holders <= 1, "two holders");
        ensure!(
            holders == 0 || is_held_on_server,
            "a guard is valid, but its lock is free"
        );
        Ok(())
    }

    /// The process may exit as soon as `close` returns, so nothing may be left but what it has reported.
    fn check_closed(&self, report: &CloseReport) -> Result<()> {
        ensure!(self.holders() == 0, "a guard is valid after close");
        ensure!(!self.has_unfinished_work.load(Ordering::SeqCst), "work was cut");
        ensure!(
            !report.unconfirmed.is_empty() || self.is_free_on_server()?,
            "close has left something on the server"
        );
        Ok(())
    }

    fn is_closing(&self) -> bool {
        self.keeper.core.drain.check_not_begun().is_err()
    }

    fn holders(&self) -> usize {
        lock(&self.guards).iter().filter(|guard| is_valid(guard)).count()
    }

    fn is_free_on_server(&self) -> Result<bool> {
        for name in [&self.name, &self.second_name()] {
            let found = self.peer.block_on(self.peer.inspect(name))?;
            if found.is_held() || !found.waiting.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
