//! Keeps a *crowd* of many holds or waiters alive at once, so that `growth.rs` can measure their cost.
//!
//! This runs in Lockkeeper's worker process. Any error panics, and so does a lost hold.

use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use lockkeeper::{Keeper, Lease, Mutex};
use tokio::sync::{Semaphore, SetOnce};
use tokio::task::JoinSet;

/// A third of the lease, which is half as long as the default so that the benchmark can wait for a renewal.
pub(crate) const RENEWAL_PERIOD: Duration = Duration::from_secs(5);

/// The tasks that acquire and release the holds. It divides each size.
const HOLDING_TASKS: u32 = 250;

/// How many waiters arrive at once. The requests of thousands would time out in the client, behind each other.
const BURST: u32 = 250;

/// The waiters count as queued once the keeper has sent no request for this long.
const QUIET_TIME: Duration = Duration::from_millis(50);
const MAX_QUIET_CHECKS: u32 = 600;

/// What a keeper has many of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum Members {
    /// Holds of different mutexes.
    Holds,
    /// Callers of one mutex, which wait in the process.
    Waiters,
    /// Callers of one fair mutex, each with a queue entry on the server.
    FairWaiters,
}

/// Tasks that keep their locks until the crowd disperses.
#[derive(Debug)]
pub(crate) struct Crowd {
    tasks: JoinSet<()>,
    end: Arc<SetOnce<()>>,
}

impl Crowd {
    /// Returns when `size` members hold or wait.
    pub(crate) async fn gather(keeper: &Keeper, name: &str, members: Members, size: u32) -> Self {
        let (tasks, holders) = match members {
            Members::Holds => (HOLDING_TASKS, HOLDING_TASKS),
            Members::Waiters | Members::FairWaiters => (size, 1),
        };
        let mut crowd = Self {
            tasks: JoinSet::new(),
            end: Arc::default(),
        };
        let arrived = Arc::new(Semaphore::new(0));

        for task in 0..tasks {
            let mutex = |number| match members {
                Members::Holds => {
                    let mutex = keeper.mutex(format!("{name}:{task}:{number}"));
                    mutex.lease(Lease::renewed(3 * RENEWAL_PERIOD))
                }
                Members::Waiters => keeper.mutex(name),
                Members::FairWaiters => keeper.fair_mutex(name),
            };
            let mutexes = (0..size / tasks).map(mutex).collect();
            crowd
                .tasks
                .spawn(hold(mutexes, Arc::clone(&arrived), Arc::clone(&crowd.end)));
            if (task + 1) % BURST == 0 {
                wait_until_quiet(keeper).await;
            }
        }

        tokio::select! {
            _ = arrived.acquire_many(holders) => {}
            ended = crowd.tasks.join_next() => panic!("a task ended early: {ended:?}"),
        }
        wait_until_quiet(keeper).await;
        crowd
    }

    /// Returns when each member has had its lock and released it.
    pub(crate) async fn disperse(self) {
        self.end.set(()).expect("a crowd disperses once");
        self.tasks.join_all().await;
    }
}

async fn wait_until_quiet(keeper: &Keeper) {
    for _ in 0..MAX_QUIET_CHECKS {
        let sent = keeper.round_trips();
        tokio::time::sleep(QUIET_TIME).await;
        if keeper.round_trips() == sent {
            return;
        }
    }
}

async fn hold(mutexes: Vec<Mutex>, arrived: Arc<Semaphore>, end: Arc<SetOnce<()>>) {
    let mut guards = Vec::with_capacity(mutexes.len());
    for mutex in mutexes {
        guards.push(mutex.lock().await.expect("the lock is granted"));
    }

    arrived.add_permits(1);
    end.wait().await;

    for guard in guards {
        guard.unlock().await.expect("the lock was held until now");
    }
}
