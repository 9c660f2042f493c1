//! Replicas with random limits repeat healthy and failing jobs, while deployments replace them.
//!
//! The server stays healthy, so the numbers of tries are exact. `random.rs` has its faults.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use lockkeeper::{JobRun, KeeperBuilder, LossReason};
use lockkeeper_testkit::{first_seed, repetitions, run_length};
use tokio::time::{Instant, timeout};

use super::*;
use crate::fixture::{WallClock, Warnings};

const PERIOD: Duration = secs(600);
const PERIODS: u32 = 2;
const UNTIL_DUE: Duration = secs(10);
const JOBS: usize = 6;
const DEPLOYMENTS: usize = 8;

/// A job's options, and how its work behaves.
#[derive(Clone, Copy, Debug)]
struct Tenant {
    number: usize,
    tries: Option<u32>,
    is_at_most_once: bool,
    /// How many tries of each time fail.
    failures: u32,
}

impl Tenant {
    fn random(number: usize) -> Self {
        Self {
            number,
            tries: [None, None, Some(1), Some(3)][fastrand::usize(..4)],
            is_at_most_once: fastrand::u8(..5) == 0,
            failures: [0, 0, 1, 2, u32::MAX][fastrand::usize(..5)],
        }
    }

    /// The least and the most starts of one time.
    fn starts(self) -> (u32, u32) {
        let (least, most) = match self.tries {
            _ if self.is_at_most_once => (1, 1),
            Some(tries) => (tries, tries),
            None => (5, 10),
        };
        let needed = self.failures.saturating_add(1);
        (least.min(needed), most.min(needed))
    }
}

/// The work runs in tasks whose panics a loop would hide, so its faults are collected here.
#[derive(Default)]
struct History {
    /// The numbers of the tries of each tenant and time.
    tries: BTreeMap<(usize, SystemTime), Vec<u32>>,
    /// The replica and the tenant of each worker that is running.
    workers: Vec<(usize, usize)>,
    faults: Vec<String>,
}

#[derive(Clone)]
struct Worker {
    history: Arc<Mutex<History>>,
    tenant: Tenant,
    replica: usize,
    slots: Option<usize>,
}

impl Worker {
    /// Failing work leaves a task behind, which goes on until it is told to stop.
    async fn work(self, run: JobRun) -> anyhow::Result<()> {
        self.note_start(&run);
        sleep(ms(fastrand::u64(..3_000))).await;
        if run.try_number() > self.tenant.failures {
            self.note_end();
            return Ok(());
        }

        let has_view = fastrand::bool();
        let (lost, view) = (run.hold().lost(), has_view.then(|| run.hold().clone()));
        if !has_view {
            self.note_end();
        }
        spawn(async move {
            let told = timeout(ms(1), lost).await;
            if told != Ok(LossReason::WorkFailed) {
                let fault = format!("a worker of {:?} was told {told:?}", self.tenant);
                self.history.lock().unwrap().faults.push(fault);
            }
            if view.is_some() {
                sleep(ms(fastrand::u64(..5_000))).await;
                self.note_end();
            }
        });
        anyhow::bail!("the provider is down")
    }

    fn note_start(&self, run: &JobRun) {
        let (history, tenant) = (&mut *self.history.lock().unwrap(), self.tenant.number);
        if history.workers.iter().any(|worker| worker.1 == tenant) {
            history.faults.push(format!("two workers of {:?}", self.tenant));
        }
        if Some(history.workers.iter().filter(|worker| worker.0 == self.replica).count()) == self.slots {
            history.faults.push(format!("more than {:?} workers", self.slots));
        }

        history.workers.push((self.replica, tenant));
        history
            .tries
            .entry((tenant, run.due()))
            .or_default()
            .push(run.try_number());
    }

    fn note_end(&self) {
        let own = (self.replica, self.tenant.number);
        self.history.lock().unwrap().workers.retain(|worker| *worker != own);
    }
}

fn deploy(fleet: &Fleet, clock: &WallClock, tenants: &[Tenant], history: &Arc<Mutex<History>>) -> Keeper {
    let slots = [None, Some(1), Some(2)][fastrand::usize(..3)];
    let builder = Keeper::builder().clock(clock.clone());
    let (link, keeper) = fleet.process(slots.into_iter().fold(builder, KeeperBuilder::max_running_jobs));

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
            slots,
        };
        spawn(job.repeat(move |run| worker.work(run)));
    }
    keeper
}

/// `LOCKKEEPER_JOB_RUNS` sets the number of seeds.
#[test(paused, model = STORES)]
async fn loops_keep_their_promises_through_deployments(store: Store) {
    let first = first_seed();
    for seed in (0..run_length("LOCKKEEPER_JOB_RUNS", repetitions(6))).map(|run| first.wrapping_add(run)) {
        note!("LOCKKEEPER_SEED={seed}");
        let (fleet, warnings) = (Fleet::seeded(store, seed), Warnings::collect());
        fleet.network.keep_log(false);
        fleet.network.set_latency(ms(fastrand::u64(..10)));
        let (clock, began) = (WallClock::at("2027-01-10 09:59:50"), Instant::now());
        let (tenants, history) = (std::array::from_fn::<_, JOBS, _>(Tenant::random), Arc::default());
        let deploy = || deploy(&fleet, &clock, &tenants, &history);

        let mut replicas: Vec<_> = (0..fastrand::usize(1..4)).map(|_| deploy()).collect();
        for period in 0..PERIODS {
            // Half of the deployments come while the first tries run.
            let latest = |number: usize| if number.is_multiple_of(2) { 8_000 } else { 450_000 };
            let mut times: [_; DEPLOYMENTS] = std::array::from_fn(|number| ms(fastrand::u64(..latest(number))));
            times.sort_unstable();
            for time in times {
                tokio::time::sleep_until(began + UNTIL_DUE + PERIOD * period + time).await;
                let old = replicas.remove(0);
                spawn(async move { old.close().await });
                replicas.push(deploy());
            }
        }
        tokio::time::sleep_until(began + UNTIL_DUE + PERIOD * PERIODS - ms(1)).await;

        let History { tries, faults, .. } = std::mem::take(&mut *history.lock().unwrap());
        assert_eq!(faults, [""; 0]);
        assert_eq!(tries.len(), JOBS * PERIODS as usize, "a job was lost: {tries:?}");
        for ((tenant, _), numbers) in tries {
            let (least, most) = tenants[tenant].starts();
            let is_right = (least..=most).any(|count| numbers.iter().copied().eq(1..=count));
            assert!(is_right, "{:?} had the tries {numbers:?}", tenants[tenant]);
        }
        assert_eq!(warnings.count("missed"), 0);
        join_all(replicas.iter().map(Keeper::close)).await;
    }
}
