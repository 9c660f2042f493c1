//! The Rust side of a random load that Rust and Java processes run on a few shared names.
//!
//! A holder updates the keys `inside:NAME` and `counter:NAME`, and records its hold in a history. The Java driver does
//! the same.

mod contended;
mod section;

use std::path::Path;
use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Lease};
use lockkeeper_testkit::boot_time_ns;
use lockkeeper_testkit::history::{Recorder, Sharing};

pub use contended::{Contended, Limit};
use section::Section;

use crate::holding::Hold;

/// A renewed lease well below [`LONG_TIMEOUT`]. A Redisson waiter that misses a message sleeps for the remaining lease.
const LEASE: Lease = Lease::renewed(Duration::from_secs(10));

/// A wait this long must succeed, because holds last only milliseconds.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

/// The parameters of one load process.
#[derive(Debug, Clone)]
pub struct Order {
    /// The server.
    pub url: String,
    /// The process's name in the history.
    pub process: String,
    /// The history file.
    pub file: String,
    /// The duration of the load.
    pub time: Duration,
    /// The random seed.
    pub seed: u64,
    /// How many tasks work at once.
    pub tasks: u64,
    /// The objects, in the format of [`Contended::read`].
    pub objects: Vec<String>,
}

/// Runs the load and returns the number of grants.
///
/// # Panics
///
/// If holders overlapped, data changed under a reader, or a call failed unexpectedly.
pub async fn run(order: Order) -> u64 {
    let keeper = Keeper::connect(&order.url).await.expect("a server");
    let recorder = Recorder::open(Path::new(&order.file), &order.process).expect("a file for the history");
    let client = redis::Client::open(order.url.as_str()).expect("a server's address");

    let end = Instant::now() + order.time;
    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..order.tasks {
        let seed = order.seed.wrapping_mul(31).wrapping_add(task);
        let worker = Worker {
            keeper: keeper.clone(),
            recorder: recorder.clone(),
            section: Section::new(
                client.get_multiplexed_async_connection().await.expect("a connection"),
                fastrand::Rng::with_seed(!seed),
            ),
            random: fastrand::Rng::with_seed(seed),
            all: order.objects.iter().flat_map(|text| Contended::read(text)).collect(),
        };
        tasks.spawn(worker.work(end));
    }

    let mut grants = 0;
    while let Some(done) = tasks.join_next().await {
        grants += done.expect("a worker without a fault");
    }

    let report = keeper.close().await;
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    grants
}

struct Worker {
    keeper: Keeper,
    recorder: Recorder,
    section: Section,
    random: fastrand::Rng,
    all: Vec<Contended>,
}

impl Worker {
    async fn work(mut self, end: Instant) -> u64 {
        let mut grants = 0;
        while Instant::now() < end {
            let contended = self.all[self.random.usize(0..self.all.len())].clone();
            grants += u64::from(self.round(&contended).await);
        }
        grants
    }

    /// Acquires the object once, works under it and releases it. Returns whether it was granted.
    async fn round(&mut self, contended: &Contended) -> bool {
        let waits_long = self.random.u8(0..4) > 0;
        let wait = if waits_long {
            LONG_TIMEOUT
        } else {
            Duration::from_millis(self.random.u64(0..20))
        };

        let sharing = match contended.limit {
            Limit::One => Sharing::Exclusive,
            _ => Sharing::Shared,
        };
        let attempts: Vec<_> = contended
            .names()
            .into_iter()
            .map(|name| self.recorder.call(name, sharing))
            .collect();

        let acquired = contended
            .kind
            .acquire(&self.keeper, &contended.name, Some(wait), LEASE)
            .await;
        let hold = match acquired {
            Ok(hold) => hold,
            Err(error) if error.is_busy() || matches!(error, Error::TimedOut { .. }) => {
                for attempt in attempts {
                    attempt.refused(if waits_long { "stuck" } else { "impatient" });
                }
                return false;
            }
            // The wait was too short for a reply. Any grant is released in the background.
            Err(Error::Unreachable { .. }) if !waits_long => {
                for attempt in attempts {
                    attempt.refused("impatient");
                }
                return false;
            }
            Err(error) => panic!("{contended:?}: {error}"),
        };

        let recorded: Vec<_> = attempts
            .into_iter()
            .map(|attempt| attempt.granted(hold.owner(), hold.token(), deadline(&hold)))
            .collect();
        self.section.run(contended).await;

        for hold in &recorded {
            hold.release_called();
        }
        if hold.is_guarded() && self.random.bool() {
            drop(hold);
        } else {
            hold.release().await.expect("a hold that was kept");
        }
        true
    }
}

fn deadline(hold: &Hold) -> Option<u64> {
    // Read the clock first, so that the recorded deadline is never too late.
    let now = boot_time_ns();
    let left = hold.remaining()?;
    Some(now + u64::try_from(left.as_nanos()).expect("a lease fits 64 bits"))
}
