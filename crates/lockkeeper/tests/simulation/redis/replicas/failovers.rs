//! No failover gives a lock two holders, unless `replicas=0` allows it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::seed;
use lockkeeper::{Error, HoldState, MutexGuard};
use tokio::time::sleep;

use super::{DEFAULT, OFF, STRICT, client, replicated};
use crate::fixture::{Client, SimulatedRedis, hourly, ms, secs, spawn};

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The master crashes while its replica lags, before the sentinels could excuse that.
    CrashWithLag,
    /// The sentinels replace a master that its clients still reach.
    CutOff,
    /// The same, but the master and the sentinels see at once that the replica's link is down.
    CutOffWithReset,
}

impl Fault {
    const ALL: [Self; 3] = [Self::CrashWithLag, Self::CutOff, Self::CutOffWithReset];

    /// Starts the fault, and returns the time until the failover.
    fn begin(self, redis: &SimulatedRedis) -> Duration {
        match self {
            Self::CrashWithLag => {
                redis.server().stall_replica();
                ms(900)
            }
            Self::CutOff => {
                redis.server().cut_off();
                secs(8)
            }
            Self::CutOffWithReset => {
                redis.server().cut_off_with_reset();
                secs(8)
            }
        }
    }
}

/// Locks new names with a mix of tries and waiting calls, and returns the guards of those that succeed.
async fn lock_rows(client: Client, prefix: usize) -> Vec<MutexGuard> {
    let lock = async |number: u64| {
        sleep(ms(number * 100 + fastrand::u64(..100))).await;
        let mutex = client.mutex(&format!("row:{prefix}:{number}"));
        mutex.max_wait(secs(fastrand::u64(..4))).lock().await.ok()
    };
    join_all((0..120).map(lock)).await.into_iter().flatten().collect()
}

/// Counts the guards that a caller has got, and whose lock the failover has lost.
async fn locks_lost(fault: Fault, replicas: Option<u32>) -> usize {
    let redis = replicated();
    let _seeded = seed(fastrand::u64(..));
    let callers = [0, 1, 2].map(|prefix| spawn(lock_rows(client(&redis, replicas), prefix)));

    sleep(ms(fastrand::u64(..3_000))).await;
    sleep(fault.begin(&redis)).await;
    redis.server().fail_over();
    redis.server().connect_replica();

    let guards: Vec<_> = join_all(callers).await.into_iter().flat_map(Result::unwrap).collect();
    assert!(guards.len() > 30, "locks go on after the failover");
    guards.iter().filter(|guard| guard.state() != HoldState::Held).count()
}

#[test(paused)]
async fn a_failover_loses_no_granted_lock() {
    for fault in Fault::ALL {
        assert!(locks_lost(fault, OFF).await > 0, "{fault:?}");
        for replicas in [DEFAULT, STRICT] {
            assert_eq!(locks_lost(fault, replicas).await, 0, "{fault:?} {replicas:?}");
        }
    }
}

/// The sentinels ping once a second, so the cut may come at any moment between two pings.
#[test(paused, model = [Fault::CutOff, Fault::CutOffWithReset])]
async fn a_master_that_is_cut_off_grants_nothing_to_a_new_idle_or_busy_keeper(fault: Fault) {
    for cut_at in (20_000..21_000).step_by(70) {
        let redis = replicated();
        let [new, idle, busy] = [DEFAULT; 3].map(|replicas| client(&redis, replicas));

        // The idle keeper has last seen the replica missing, and the busy one has seen it return.
        redis.server().stall_replica();
        for keeper in [&idle, &busy] {
            drop(keeper.mutex("before").lock().await.unwrap());
        }
        redis.server().connect_replica();
        for _ in 0..20 {
            drop(busy.mutex("before").lock().await.unwrap());
            sleep(ms(cut_at / 20)).await;
        }

        fault.begin(&redis);
        let lock = async |(keeper, name): (&Client, _)| keeper.mutex(name).max_wait(secs(70)).lock().await;
        for result in join_all([(&new, "a"), (&idle, "b"), (&busy, "c")].map(lock)).await {
            super::assert_unconfirmed(&result.unwrap_err());
        }
    }
}

#[test(paused)]
async fn a_leader_whose_renewals_are_not_confirmed_ends_before_the_next_begins() {
    for (replicas, overlaps) in [(DEFAULT, false), (STRICT, false), (OFF, true)] {
        let redis = replicated();
        let term = client(&redis, replicas).election("leader").campaign().await.unwrap();

        redis.server().cut_off();
        sleep(secs(31)).await;

        // By now the term has expired on the replica, which the sentinels may promote at any moment.
        assert_eq!(term.state() == HoldState::Held, overlaps, "{replicas:?}");
    }
}

#[test(paused)]
async fn a_job_does_not_run_again_because_its_mark_was_lost() {
    for (replicas, expected) in [(DEFAULT, 1), (STRICT, 1), (OFF, 2)] {
        let redis = replicated();
        let runs = Arc::new(AtomicU32::new(0));

        let server = redis.server().clone();
        let failover = async move {
            sleep(ms(500)).await;
            server.fail_over();
            server.connect_replica();
        };
        let work = async |_| {
            runs.fetch_add(1, Ordering::Relaxed);
            redis.server().stall_replica();
            spawn(failover);
            Ok::<_, Error>(())
        };
        hourly(&client(&redis, replicas), "report").run(work).await.unwrap();
        sleep(secs(1)).await;

        let again = async |_| Ok::<_, Error>(runs.fetch_add(1, Ordering::Relaxed));
        hourly(&client(&redis, replicas), "report").run(again).await.unwrap();
        assert_eq!(runs.load(Ordering::Relaxed), expected, "{replicas:?}");
    }
}

#[test(paused)]
async fn a_failover_undoes_neither_a_release_of_permits_nor_a_count_down() {
    for (replicas, permits, count) in [(DEFAULT, 1, 1), (STRICT, 1, 1), (OFF, 0, 2)] {
        let redis = replicated();
        let client = client(&redis, replicas);
        let seats = client.counting_semaphore("seats");
        let latch = client.latch("imports");
        seats.try_set_permits(1).await.unwrap();
        seats.acquire().await.unwrap();
        latch.try_set_count(2).await.unwrap();

        redis.server().stall_replica();
        let failover = async {
            sleep(ms(500)).await;
            redis.server().fail_over();
            redis.server().connect_replica();
        };
        let (released, counted, ()) = tokio::join!(seats.release(1), latch.count_down(), failover);

        released.unwrap();
        assert_eq!(counted.unwrap(), 1);
        assert_eq!(seats.available_permits().await.unwrap(), permits, "{replicas:?}");
        assert_eq!(latch.count().await.unwrap(), count, "{replicas:?}");
    }
}
