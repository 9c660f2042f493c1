//! Measures how the embedded engine's cost for each caller changes with their number.
//!
//! All callers of a crowd wait at once, and are then served. Those that can share the object hold it together.

use std::sync::Arc;
use std::time::Instant;

use lockkeeper::{Error, Keeper};
use tokio::sync::Barrier;
use tokio::task::{JoinSet, yield_now};

use crate::figure::{Figure, median};
use crate::growth::growth;
use crate::table::Table;

const SIZES: [u32; 3] = [100, 1_000, 10_000];
const NAME: &str = "crowd";

/// What each caller of a crowd does.
#[derive(Clone, Copy)]
enum Caller {
    Locks,
    LocksFairly,
    LocksTwo,
    Campaigns,
    Reads,
    Writes,
    /// The first half of the crowd writes, and the second half reads.
    WritesOrReads,
    SharesPermits,
    HoldsPermit,
    CountsPermits,
    AwaitsLatch,
    Meets,
}

const CROWDS: [(&str, Caller); 12] = [
    ("mutex", Caller::Locks),
    ("fair mutex", Caller::LocksFairly),
    ("multi lock", Caller::LocksTwo),
    ("election", Caller::Campaigns),
    ("readers", Caller::Reads),
    ("writers", Caller::Writes),
    ("readers behind as many writers", Caller::WritesOrReads),
    ("semaphore with 4 permits", Caller::SharesPermits),
    ("semaphore with a permit for each", Caller::HoldsPermit),
    ("counting semaphore", Caller::CountsPermits),
    ("latch", Caller::AwaitsLatch),
    ("barrier", Caller::Meets),
];

/// Returns a table with a row for each object, and a column for each size.
pub(crate) async fn measure(rounds: u16) -> Table {
    let mut table = Table::of_sizes("The embedded engine", &SIZES);
    for (title, caller) in CROWDS {
        let mut results = Vec::new();
        for size in SIZES {
            let mut costs = Vec::new();
            for _ in 0..rounds {
                let start = Instant::now();
                serve_crowd(caller, size).await.expect("the crowd is served");
                costs.push(start.elapsed().as_secs_f64() * 1e6 / f64::from(size));
            }
            results.push(median(costs));
        }
        eprintln!("embedded: {title}");
        table.add_row(title, Figure::ClientTime, &results, growth(&results));
    }
    table
}

async fn serve_crowd(caller: Caller, size: u32) -> Result<(), Error> {
    let keeper = Keeper::embedded();
    let obstacle = caller.block(&keeper, size).await?;

    let all_inside = Arc::new(Barrier::new(size as usize));
    let mut callers = JoinSet::new();
    for number in 0..size {
        callers.spawn(caller.call(keeper.clone(), number, size, Arc::clone(&all_inside)));
    }
    // The runtime has one thread, so this task runs when all callers have begun to wait.
    tokio::spawn(yield_now()).await.expect("it does not panic");

    drop(obstacle);
    caller.admit(&keeper).await?;
    callers.join_all().await.into_iter().collect()
}

impl Caller {
    /// Makes the object busy. Dropping the result, and then [`admit`](Self::admit), lets the crowd in.
    async fn block(self, keeper: &Keeper, size: u32) -> Result<Box<dyn Send>, Error> {
        Ok(match self {
            Self::Locks | Self::LocksTwo => Box::new(keeper.mutex(NAME).lock().await?),
            Self::LocksFairly => Box::new(keeper.fair_mutex(NAME).lock().await?),
            Self::Campaigns => Box::new(keeper.election(NAME).campaign().await?),
            Self::Reads | Self::Writes | Self::WritesOrReads => Box::new(keeper.rwlock(NAME).write().await?),
            Self::SharesPermits => Box::new(keeper.semaphore(NAME).permits(4).acquire_many(4).await?),
            Self::HoldsPermit => {
                let semaphore = keeper.semaphore(NAME).permits(size);
                let mut permits = Vec::new();
                for _ in 0..size {
                    permits.push(semaphore.acquire().await?);
                }
                Box::new(permits)
            }
            Self::AwaitsLatch => Box::new(keeper.latch(NAME).try_set_count(1).await?),
            Self::CountsPermits | Self::Meets => Box::new(()),
        })
    }

    async fn admit(self, keeper: &Keeper) -> Result<(), Error> {
        match self {
            Self::CountsPermits => keeper.counting_semaphore(NAME).release(4).await,
            Self::AwaitsLatch => keeper.latch(NAME).count_down().await.map(drop),
            _ => Ok(()),
        }
    }

    async fn call(self, keeper: Keeper, number: u32, size: u32, all_inside: Arc<Barrier>) -> Result<(), Error> {
        match self {
            Self::Locks => keeper.mutex(NAME).lock().await.map(drop),
            Self::LocksFairly => keeper.fair_mutex(NAME).lock().await.map(drop),
            Self::LocksTwo => keeper.multi_lock([NAME, "second"]).lock().await.map(drop),
            Self::Campaigns => keeper.election(NAME).campaign().await.map(drop),
            Self::WritesOrReads if number >= size / 2 => keeper.rwlock(NAME).read().await.map(drop),
            Self::Writes | Self::WritesOrReads => keeper.rwlock(NAME).write().await.map(drop),
            Self::SharesPermits => keeper.semaphore(NAME).permits(4).acquire().await.map(drop),
            Self::AwaitsLatch => keeper.latch(NAME).wait().await.map(drop),
            Self::Meets => keeper.barrier(NAME, size).wait().await.map(drop),
            Self::Reads => {
                let _guard = keeper.rwlock(NAME).read().await?;
                all_inside.wait().await;
                Ok(())
            }
            Self::HoldsPermit => {
                let _permit = keeper.semaphore(NAME).permits(size).acquire().await?;
                all_inside.wait().await;
                Ok(())
            }
            Self::CountsPermits => {
                let semaphore = keeper.counting_semaphore(NAME);
                semaphore.acquire().await?;
                semaphore.release(1).await
            }
        }
    }
}
