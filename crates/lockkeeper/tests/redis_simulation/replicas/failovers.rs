//! No failover gives a lock two holders, unless `replicas=0` allows it.

use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::future::join_all;
use lockkeeper::{Error, HoldState, MutexGuard};
use lockkeeper_redis_model::Cut;
use tokio::time::{Instant, sleep};

use super::Replicas::{self, Automatic, Off, Strict};
use super::{assert_unconfirmed, client, fault_times, replicated, replicated_without_failover, stall_replica};
use crate::fixture::{Client, MASTER, Model, REPLICA, cut, hourly, in_virtual_time, ms, secs, spawn, wait_until};

#[derive(Clone, Copy, Debug)]
enum Failure {
    /// The master crashes while its replica lags, before the sentinels could excuse that.
    CrashWithLag,
    /// The sentinels replace a master that its clients still reach.
    CutOff,
    /// The same, but the master and the sentinels see at once that the replica's link is down.
    CutOffWithReset,
}

impl Failure {
    const ALL: [Self; 3] = [Self::CrashWithLag, Self::CutOff, Self::CutOffWithReset];

    async fn begin(self, model: &Model) {
        let sentinels: Vec<_> = model.deployment.sentinels().collect();
        match self {
            Self::CrashWithLag => {
                stall_replica(model);
                sleep(ms(900)).await;
                model.crash(MASTER);
            }
            Self::CutOff => {
                stall_replica(model);
                model.begin(cut(Cut::Drop, &[MASTER], &sentinels));
            }
            Self::CutOffWithReset => {
                model.begin(cut(Cut::Reset, &[MASTER], &[REPLICA]));
                model.begin(cut(Cut::Drop, &[MASTER], &sentinels));
            }
        }
    }
}

/// Waits until the sentinels have promoted the replica, and brings the old master back as its replica.
async fn finish_failover(model: &Model) {
    wait_until("the failover", || model.master_for("") == REPLICA).await;
    model.heal();
    model.demote(MASTER, REPLICA);
}

/// Kills the master, and lets the sentinels replace it at once.
async fn replace_master(model: &Model) {
    model.crash(MASTER);
    model.fail_over(model.deployment.sentinels().start);
    finish_failover(model).await;
}

/// Locks new names with a mix of tries and waiting calls. Returns the guards, and when each was granted.
async fn lock_rows(client: Client) -> Vec<(MutexGuard, Instant)> {
    let lock = async |number: u64| {
        sleep(ms(number * 200 + fastrand::u64(..200))).await;
        let mutex = client.mutex(format!("row:{}:{number}", client.process));
        let guard = mutex.max_wait(secs(fastrand::u64(..4))).lock().await.ok()?;
        Some((guard, Instant::now()))
    };
    join_all((0..120).map(lock)).await.into_iter().flatten().collect()
}

/// Counts the guards that a caller has got, and whose lock the failover has lost.
fn locks_lost(failure: Failure, replicas: Replicas) -> usize {
    in_virtual_time(async {
        let model = replicated();
        let callers = [(); 3].map(|()| spawn(lock_rows(model.connect_lazy(replicas.parameter()))));

        sleep(ms(fastrand::u64(..3_000))).await;
        failure.begin(&model).await;
        finish_failover(&model).await;
        let failed_over = Instant::now();

        let grants: Vec<_> = join_all(callers).await.into_iter().flat_map(Result::unwrap).collect();
        let later_grants = grants.iter().filter(|(_, granted)| *granted > failed_over);
        assert!(later_grants.count() > 30, "locks go on after the failover");
        grants
            .iter()
            .filter(|(guard, _)| guard.state() != HoldState::Held)
            .count()
    })
}

#[test(model = Failure::ALL)]
fn a_failover_loses_no_granted_lock(failure: Failure) {
    assert!(locks_lost(failure, Off) > 0);
    assert_eq!(locks_lost(failure, Automatic), 0);
    assert_eq!(locks_lost(failure, Strict), 0);
}

/// The sentinels ping once a second, so the cut may come at any moment between two pings.
#[test(model = [Failure::CutOff, Failure::CutOffWithReset])]
fn a_master_that_is_cut_off_grants_nothing_to_a_new_idle_or_busy_keeper(failure: Failure) {
    for cut_at in fault_times(20_000..21_000, 70) {
        in_virtual_time(async {
            let model = replicated_without_failover();
            let idle = client(&model, Automatic).await;
            let busy = client(&model, Automatic).await;

            // The idle keeper has last seen the replica missing, and the busy one has seen it return.
            let stall = stall_replica(&model);
            for keeper in [&idle, &busy] {
                drop(keeper.mutex("before").lock().await.unwrap());
            }
            model.end(stall);
            for _ in 0..20 {
                drop(busy.mutex("before").lock().await.unwrap());
                sleep(ms(cut_at / 20)).await;
            }

            failure.begin(&model).await;
            let new = model.connect_lazy("");
            let lock = async |(keeper, name): (&Client, _)| keeper.mutex(name).max_wait(secs(70)).lock().await;
            for result in join_all([(&new, "a"), (&idle, "b"), (&busy, "c")].map(lock)).await {
                assert_unconfirmed(&result.unwrap_err());
            }
        });
    }
}

#[test(paused, model = [Automatic, Strict, Off])]
async fn a_leader_whose_renewals_are_not_confirmed_ends_before_the_next_begins(replicas: Replicas) {
    let model = replicated_without_failover();
    let term = client(&model, replicas)
        .await
        .election("leader")
        .campaign()
        .await
        .unwrap();

    Failure::CutOff.begin(&model).await;
    sleep(secs(31)).await;

    // By now the term has expired on the replica, which the sentinels may promote at any moment.
    assert!(!model.has(REPLICA, "leader"));
    assert_eq!(term.state() == HoldState::Held, replicas == Off);
}

#[test(paused, model = [(Automatic, 1), (Strict, 1), (Off, 2)])]
async fn a_job_does_not_run_again_because_its_mark_was_lost((replicas, expected): (Replicas, u32)) {
    let model = replicated();
    let runs = AtomicU32::new(0);
    let job = hourly(&client(&model, replicas).await.keeper, "report");

    let work = async |_| {
        runs.fetch_add(1, Ordering::Relaxed);
        stall_replica(&model);
        Ok::<_, Error>(())
    };
    let failover = async {
        wait_until("the run", || runs.load(Ordering::Relaxed) == 1).await;
        sleep(ms(500)).await;
        replace_master(&model).await;
    };
    let (outcome, ()) = tokio::join!(job.run(work), failover);
    outcome.unwrap();
    sleep(secs(1)).await;

    let again = async |_| Ok::<_, Error>(runs.fetch_add(1, Ordering::Relaxed));
    let other = model.connect_lazy(replicas.parameter());
    hourly(&other, "report").run(again).await.unwrap();
    assert_eq!(runs.load(Ordering::Relaxed), expected);
}

#[test(paused, model = [Automatic, Strict, Off])]
async fn a_failover_undoes_neither_a_release_of_permits_nor_a_count_down(replicas: Replicas) {
    let model = replicated();
    let client = client(&model, replicas).await;
    let seats = client.counting_semaphore("seats");
    let latch = client.latch("imports");
    seats.try_set_permits(1).await.unwrap();
    seats.acquire().await.unwrap();
    latch.try_set_count(2).await.unwrap();

    stall_replica(&model);
    let failover = async {
        sleep(ms(500)).await;
        replace_master(&model).await;
    };
    let (released, counted, ()) = tokio::join!(seats.release(1), latch.count_down(), failover);

    let (permits, count) = if replicas == Off { (0, 2) } else { (1, 1) };
    released.unwrap();
    assert_eq!(counted.unwrap(), 1);
    assert_eq!(seats.available_permits().await.unwrap(), permits);
    assert_eq!(latch.count().await.unwrap(), count);
}
