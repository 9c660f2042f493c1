//! Replicas with random limits repeat healthy and failing jobs, while deployments replace them.
//!
//! The server stays healthy, so the numbers of tries are exact. `random.rs` has its faults.

mod history;

use std::mem::DropGuard;
use std::sync::{Arc, Mutex};

use lockkeeper::{JobRun, KeeperBuilder, LossReason};
use lockkeeper_testkit::{first_seed, repetitions, run_length};
use tokio::time::{Instant, sleep_until, timeout};

use self::history::{CHECK_INTERVAL, End, History};
use super::*;
use crate::fixture::{WallClock, Warnings};

const PERIOD: Duration = secs(1_800);
const PERIODS: u32 = 2;
const UNTIL_DUE: Duration = secs(10);
const JOBS: usize = 6;
/// Fewer than the tries that a scheduled time can get back.
const DEPLOYMENTS: usize = 9;
/// For how long a view keeps its lock.
const LONGEST_WIND_DOWN: Duration = secs(300);

/// A job's options, and how its work behaves.
#[derive(Clone, Copy, Debug)]
struct Tenant {
    number: usize,
    tries: Option<u32>,
    is_at_most_once: bool,
    /// How many tries fail.
    failures: u32,
    longest_run_ms: u64,
}

impl Tenant {
    fn random(number: usize) -> Self {
        let failures = [0, 0, 0, 1, 2, u32::MAX][fastrand::usize(..6)];
        let is_long = failures <= 1 && fastrand::bool();
        Self {
            number,
            tries: [None, None, Some(1), Some(3)][fastrand::usize(..4)],
            is_at_most_once: fastrand::u8(..5) == 0,
            failures,
            longest_run_ms: if is_long { 60_000 } else { 3_000 },
        }
    }

    /// The least and the most tries that are not cancelled.
    fn tries(self) -> (u32, u32) {
        let (least, most) = self.tries.map_or((5, 10), |tries| (tries, tries));
        let needed = self.failures.saturating_add(1);
        (least.min(needed), most.min(needed))
    }
}

#[derive(Clone)]
struct Worker {
    history: Arc<Mutex<History>>,
    tenant: Tenant,
    replica: usize,
}

impl Worker {
    async fn work(self, run: JobRun) -> anyhow::Result<()> {
        let failures = (self.history.lock().unwrap()).note_start(self.replica, self.tenant, run.try_number());
        let cancelled = DropGuard::new((), |()| self.clone().end(&run, End::Cancelled));
        sleep(ms(fastrand::u64(..self.tenant.longest_run_ms))).await;
        DropGuard::dismiss(cancelled);

        let succeeds = failures >= self.tenant.failures;
        self.end(&run, if succeeds { End::Succeeded } else { End::Failed });
        anyhow::ensure!(succeeds, "the provider is down");
        Ok(())
    }

    /// Work that has not succeeded leaves a task behind, which is told to stop, and may take its time.
    fn end(self, run: &JobRun, end: End) {
        let (tenant, number) = (self.tenant.number, run.try_number());
        let time_to_stop = match fastrand::u8(..4) {
            _ if end == End::Succeeded => None,
            0 | 1 if tenant < 2 && number == 1 => Some(LONGEST_WIND_DOWN + secs(30)),
            0 => Some(secs(fastrand::u64(12..20))),
            1 => Some(ms(fastrand::u64(..5_000))),
            _ => None,
        };
        self.history.lock().unwrap().note_end(tenant, end);
        if time_to_stop.is_none() {
            self.history.lock().unwrap().note_stopped(tenant, number);
        }
        let reason = match end {
            End::Succeeded => return,
            End::Failed => LossReason::WorkFailed,
            End::Cancelled => LossReason::KeeperClosed,
        };

        let (lost, view) = (run.hold().lost(), time_to_stop.map(|_| run.hold().clone()));
        spawn(async move {
            let told = timeout(ms(1), lost).await;
            if told != Ok(reason) {
                let fault = format!("a worker of {:?} was told {told:?}", self.tenant);
                self.history.lock().unwrap().faults.push(fault);
            }

            if let Some(time) = time_to_stop {
                if timeout(LONGEST_WIND_DOWN - secs(1), sleep(time)).await.is_err() {
                    self.history.lock().unwrap().note_overdue(tenant, number);
                    sleep(time - LONGEST_WIND_DOWN).await;
                }
                self.history.lock().unwrap().note_stopped(tenant, number);
            }
            drop(view);
        });
    }
}

/// Returns the number of the new replica, and its keeper.
fn deploy(fleet: &Fleet, clock: &WallClock, tenants: &[Tenant], history: &Arc<Mutex<History>>) -> (usize, Keeper) {
    let slots = [None, Some(1), Some(2)][fastrand::usize(..3)];
    let builder = Keeper::builder().clock(clock.clone());
    let (link, keeper) = fleet.process(slots.into_iter().fold(builder, KeeperBuilder::max_running_jobs));
    history.lock().unwrap().note_deployment(link.number(), slots);

    for &tenant in tenants {
        let job = keeper.job(tenant.number.to_string()).once_per(PERIOD);
        let job = tenant.tries.into_iter().fold(job, Job::tries);
        let job = if tenant.is_at_most_once {
            job.at_most_once()
        } else {
            job
        };
        let worker = Worker {
            history: Arc::clone(history),
            tenant,
            replica: link.number(),
        };
        spawn(job.repeat(move |run| worker.work(run)));
    }
    (link.number(), keeper)
}

/// Tells the history of each request that counts a try.
fn watch_counts(fleet: &Fleet, history: &Arc<Mutex<History>>) {
    let (history, counts) = (Arc::clone(history), count_writes());
    fleet.network.choose(move |call| {
        if counts.matches(call) {
            let (tenant, _) = call.names[0].split_once(':').unwrap();
            history.lock().unwrap().note_count(call.link, tenant.parse().unwrap());
        }
        None
    });
}

/// `LOCKKEEPER_JOB_RUNS` sets the number of seeds.
#[test(paused, model = STORES)]
async fn loops_keep_their_promises_through_deployments(store: Store) {
    let first = first_seed();
    for seed in (0..run_length("LOCKKEEPER_JOB_RUNS", repetitions(6))).map(|run| first.wrapping_add(run)) {
        note!("LOCKKEEPER_SEED={seed}");
        let (fleet, warnings) = (Fleet::seeded(store, seed), Warnings::collect());
        fleet.network.keep_log(false);
        let latency_ms = fastrand::u64(1..10);
        fleet.network.set_latency(ms(latency_ms));
        let (clock, first_due) = (WallClock::at("2027-01-10 09:59:50"), Instant::now() + UNTIL_DUE);
        let (tenants, history) = (std::array::from_fn::<_, JOBS, _>(Tenant::random), Arc::default());
        // Two seconds leave the work no time, so a run with `at_most_once` is lost if its mark is on its way.
        let shortest_close = secs(2 + u64::from(tenants.iter().any(|tenant| tenant.is_at_most_once)));
        watch_counts(&fleet, &history);
        let deploy = || deploy(&fleet, &clock, &tenants, &history);
        let mut replicas: Vec<_> = (0..fastrand::usize(1..4)).map(|_| deploy()).collect();

        for due in (0..PERIODS).map(|period| first_due + PERIOD * period) {
            let deploying = async {
                // They come among the first requests, while the first tries run, and during the pauses.
                let latest = |number: usize| [20 * latency_ms, 30_000, 450_000][number % 3];
                let mut times: [_; DEPLOYMENTS] = std::array::from_fn(|number| ms(fastrand::u64(..latest(number))));
                times.sort_unstable();
                // The replicas of the last period live to see the end of a long wind-down.
                for time in times.into_iter().take(if due == first_due { DEPLOYMENTS } else { 3 }) {
                    sleep_until(due + time).await;
                    let ((number, old), history) = (replicas.remove(0), Arc::clone(&history));
                    spawn(async move {
                        history.lock().unwrap().note_close(number);
                        match fastrand::u64(..4) {
                            0 => old.close().await,
                            seconds => old.close_within(shortest_close + secs(seconds - 1)).await,
                        }
                    });
                    replicas.push(deploy());
                }
            };
            let checking = async {
                sleep_until(due).await;
                while due.elapsed() + CHECK_INTERVAL < PERIOD {
                    history.lock().unwrap().check_progress(&tenants);
                    sleep(CHECK_INTERVAL).await;
                }
            };
            tokio::join!(deploying, checking);

            history.lock().unwrap().assert_right(&tenants);
            history.lock().unwrap().forget_tries();
        }
        assert_eq!(warnings.count("missed") + warnings.count("cannot"), 0);
        join_all(replicas.iter().map(|(_, keeper)| keeper.close())).await;
    }
}
