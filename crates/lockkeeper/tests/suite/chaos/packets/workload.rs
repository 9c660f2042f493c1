//! Keepers with the default lease that hold, wait and try throughout a fault.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::{Keeper, MutexGuard};
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::fixture::HOUR;

/// Small workloads share the processor. A fleet needs all of it, and would delay any other workload.
pub(super) static PROCESSOR: RwLock<()> = RwLock::const_new(());

const HOLDS_PER_KEEPER: usize = 4;

#[derive(Clone, Copy, Debug)]
pub(super) enum Activity {
    Idle,
    /// The keeper also waits for one lock, and tries another once a second.
    Busy,
}

/// When the tries of one keeper have succeeded.
type Successes = Arc<Mutex<Vec<Instant>>>;

#[derive(Default)]
pub(super) struct Workload {
    callers: JoinSet<()>,
    guards: Vec<MutexGuard>,
    successes: Vec<Successes>,
}

impl Workload {
    /// Adds a keeper. The names of its locks begin with `prefix`, and it waits for one of the previous keeper's.
    pub(super) async fn add_keeper(&mut self, url: &str, prefix: &str, activity: Activity) {
        let keeper = Keeper::connect(url).await.unwrap();
        let awaited = self.guards.len().saturating_sub(1);
        for hold in 0..HOLDS_PER_KEEPER {
            let mutex = keeper.mutex(format!("{prefix}:{hold}"));
            self.guards.push(mutex.lock().await.unwrap());
        }

        if matches!(activity, Activity::Busy) {
            let awaited = keeper.mutex(self.guards[awaited].name()).max_wait(HOUR);
            self.callers.spawn(async move { drop(awaited.lock().await) });

            let successes = Successes::default();
            self.successes.push(Arc::clone(&successes));
            self.callers
                .spawn(keep_trying(keeper, format!("{prefix}:free"), successes));
        }
    }

    pub(super) fn outcome_since(&self, fault_end: Instant) -> Outcome {
        let recovery_of = |successes: &Successes| {
            let first = successes.lock().unwrap().iter().copied().find(|at| *at > fault_end);
            first.unwrap_or_else(Instant::now) - fault_end
        };
        Outcome {
            lost_holds: self.guards.iter().filter(|guard| guard.remaining().is_zero()).count(),
            recovery: self.successes.iter().map(recovery_of).max().unwrap_or_default(),
        }
    }
}

async fn keep_trying(keeper: Keeper, name: String, successes: Successes) {
    let mutex = keeper.mutex(name);
    loop {
        if mutex.try_lock().await.is_ok() {
            successes.lock().unwrap().push(Instant::now());
        }
        sleep(Duration::from_secs(1)).await;
    }
}

#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) lost_holds: usize,
    /// How long after the fault some busy keeper was still without a successful try.
    pub(super) recovery: Duration,
}
