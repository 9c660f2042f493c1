//! `KeeperBuilder::max_running_jobs`. The wall clock of each test starts ten seconds before the hourly jobs are due.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use lockkeeper::simulation::{Network, RedisModel};
use lockkeeper::{InvalidInput, JobRun};
use lockkeeper_testkit::is_thorough;

use super::*;
use crate::fixture::{WallClock, Warnings, duration_of};

const UNTIL_DUE: Duration = secs(10);
const HOUR: Duration = secs(3_600);
const MISSED: &str = "no slot became free";

struct Platform {
    fleet: Fleet,
    clock: WallClock,
    /// The replica and the tenant of each run that has started.
    starts: Arc<Mutex<Vec<(usize, usize)>>>,
}

impl Platform {
    fn on(store: Store) -> Self {
        let fleet = Fleet::on(store);
        fleet.network.keep_log(false);
        Self {
            fleet,
            clock: WallClock::at("2027-01-10 09:59:50"),
            starts: Arc::default(),
        }
    }

    fn replica(&self, slots: usize) -> (Link, Keeper) {
        (self.fleet).process(Keeper::builder().clock(self.clock.clone()).max_running_jobs(slots))
    }

    /// Starts the loop of a tenant, whose work takes `length`.
    fn repeat(&self, link: &Link, job: Job, tenant: usize, length: Duration) {
        let (starts, replica) = (Arc::clone(&self.starts), link.number());
        spawn(job.repeat(async move |run| {
            assert_eq!(run.try_number(), 1);
            starts.lock().unwrap().push((replica, tenant));
            succeeding(sleep(length)).await
        }));
    }

    fn deploy(&self, slots: usize, tenants: Range<usize>, length: Duration, adapt: fn(Job) -> Job) -> Keeper {
        let (link, keeper) = self.replica(slots);
        for tenant in tenants {
            self.repeat(&link, adapt(job_of(&keeper, tenant)), tenant, length);
        }
        keeper
    }

    /// Waits, and returns the tenants that have started since the last call.
    async fn tenants_within(&self, time: Duration) -> Vec<usize> {
        sleep(time).await;
        self.starts.lock().unwrap().drain(..).map(|start| start.1).collect()
    }
}

fn job_of(keeper: &Keeper, tenant: usize) -> Job {
    hourly(keeper, &format!("tenant:{tenant}"))
}

fn sorted(mut tenants: Vec<usize>) -> Vec<usize> {
    tenants.sort_unstable();
    tenants
}

#[test(paused, model = STORES)]
async fn three_replicas_share_the_jobs(store: Store) {
    let tenants = if store == Store::Redis && is_thorough() {
        2_000
    } else {
        240
    };
    let platform = Platform::on(store);
    platform.fleet.network.set_latency(ms(1));
    let _keepers = [(); 3].map(|()| platform.deploy(8, 0..tenants, secs(1), |job| job));

    // Each of the 24 slots runs one job a second.
    sleep(UNTIL_DUE + ms(1_100) * u32::try_from(tenants).unwrap() / 24 + secs(1)).await;

    let starts = platform.starts.lock().unwrap().clone();
    for (replica, _) in &starts[..24] {
        assert!(starts.iter().filter(|start| start.0 == *replica).count() <= tenants / 2);
    }
    assert_eq!(
        sorted(platform.tenants_within(secs(60)).await),
        Vec::from_iter(0..tenants)
    );
}

#[test(paused, model = STORES)]
async fn a_rolling_deployment_neither_fails_nor_loses_a_job(store: Store) {
    for adapt in [|job: Job| job.tries(1), Job::at_most_once] {
        let platform = Platform::on(store);
        let warnings = Warnings::collect();
        let deploy = || platform.deploy(4, 0..100, secs(3), adapt);
        let old = [(); 2].map(|()| deploy());
        sleep(UNTIL_DUE).await;

        for keeper in old {
            sleep(secs(4)).await;
            assert!(keeper.stats().held <= 4);
            let took = duration_of(keeper.close_within(secs(10))).await;
            assert!(took < ms(3_100), "{took:?}");
            deploy();
        }

        assert_eq!(sorted(platform.tenants_within(secs(100)).await), Vec::from_iter(0..100));
        assert_eq!(warnings.total(), 0);
    }
}

#[test(paused, model = STORES)]
async fn a_loop_keeps_its_place_when_a_new_time_comes(store: Store) {
    let platform = Platform::on(store);
    let warnings = Warnings::collect();
    let _keeper = platform.deploy(1, 0..6, secs(1_000), |job| job);

    let mut order = platform.tenants_within(UNTIL_DUE + HOUR + secs(1)).await;
    assert_eq!((order.len(), warnings.count(MISSED)), (4, 2));

    order.extend(platform.tenants_within(secs(1_500)).await);
    assert_eq!(sorted(order), Vec::from_iter(0..6));
}

#[test(paused, model = STORES)]
async fn a_time_that_another_replica_has_run_is_not_missed(store: Store) {
    // The other replica has finished, or is still running.
    for length in [secs(1), HOUR * 2] {
        let platform = Platform::on(store);
        let warnings = Warnings::collect();
        let _busy = platform.deploy(1, 0..3, HOUR * 3, |job| job);
        sleep(UNTIL_DUE + secs(1)).await;
        let _other = platform.deploy(3, 0..3, length, |job| job);

        assert_eq!(platform.tenants_within(secs(100)).await.len(), 3);
        sleep(HOUR).await;

        assert_eq!(warnings.count("missed"), 0);
    }
}

#[test(paused, model = STORES)]
async fn a_loop_that_finds_its_lock_busy_returns_its_slot_and_keeps_its_place(store: Store) {
    let platform = Platform::on(store);
    let other = platform.fleet.keeper();
    let held = other.mutex("tenant:0").lock().await.unwrap();
    let (link, keeper) = platform.replica(1);
    for tenant in 0..4 {
        // The jobs come due a second apart, so their places follow their numbers.
        let job = keeper.job(format!("tenant:{tenant}"));
        platform.repeat(&link, job.cron(format!("{tenant} 0 * * * *"), "UTC"), tenant, secs(10));
    }
    assert_eq!(platform.tenants_within(UNTIL_DUE + secs(5)).await, [1]);

    held.unlock().await.unwrap();
    sleep(secs(1)).await;

    assert!(!other.inspect("tenant:0").await.unwrap().is_held());
    assert_eq!(platform.tenants_within(secs(40)).await, [0, 2, 3]);
}

#[test(paused, model = STORES)]
async fn a_view_keeps_the_slot_but_a_pause_and_a_single_call_take_none(store: Store) {
    let platform = Platform::on(store);
    let (link, keeper) = platform.replica(1);
    let inner = hourly(&keeper, "inner");
    spawn(hourly(&keeper, "failing").repeat(async move |run: JobRun| {
        let view = run.hold().clone();
        spawn(sleep(secs(20)).map(|()| drop(view)));
        inner.run(async |_| Err(Error::Closed)).await.map(|_: Option<()>| ())
    }));
    let later = keeper.job("later").cron("1 0 * * * *", "UTC");
    platform.repeat(&link, later, 0, secs(1));

    assert_eq!(platform.tenants_within(UNTIL_DUE + secs(19)).await, [0; 0]);
    assert_eq!(platform.tenants_within(secs(2)).await, [0]);
}

#[test(paused, model = STORES)]
async fn a_loop_that_is_stopped_or_dropped_passes_its_slot_on(store: Store) {
    let platform = Platform::on(store);
    let (link, keeper) = platform.replica(1);
    let endless = async |_| succeeding(sleep(HOUR)).await;
    let at = |second: u32| {
        keeper
            .job(second.to_string())
            .cron(format!("{second} 0 * * * *"), "UTC")
    };
    let running = spawn(at(0).repeat(endless));
    let stopped = spawn(at(1).repeat_until(sleep(UNTIL_DUE + secs(5)), endless));
    platform.repeat(&link, at(2), 2, secs(1));
    assert_eq!(platform.tenants_within(UNTIL_DUE + secs(6)).await, [0; 0]);
    assert!(stopped.is_finished());

    running.abort();

    assert_eq!(platform.tenants_within(secs(1)).await, [2]);
}

/// Their requests get no reply, from before their time or from the end of their work, as on a dead shard.
#[test(paused)]
async fn jobs_that_cannot_reach_their_server_starve_no_others() {
    for silent_from in [UNTIL_DUE / 2, UNTIL_DUE + ms(500)] {
        let platform = Platform::on(Store::Redis);
        let (link, keeper) = platform.replica(1);
        for tenant in 0..4 {
            platform.repeat(&link, hourly(&keeper, &format!("far:{tenant}")), tenant, secs(1));
        }
        platform.repeat(&link, keeper.job("near").cron("1 0 * * * *", "UTC"), 9, secs(1));
        sleep(silent_from).await;

        let is_far = |call: &Call| call.names.iter().any(|name| name.starts_with("far"));
        link.on(Matcher::requests().when(is_far)).black_hole();

        assert_eq!(platform.tenants_within(secs(60)).await.last(), Some(&9));
    }
}

#[test(paused)]
async fn a_loop_that_waits_for_a_slot_learns_of_a_run_before_redis_forgets_it() {
    let network = Network::new();
    let (model, clock) = (RedisModel::new(&network), WallClock::at("2027-01-10 09:59:50"));
    let (on_start, starts) = std::sync::mpsc::channel();
    // The first replica's only slot is taken for ten minutes. The other runs the remaining jobs at once.
    for slots in [1, 20] {
        let builder = Keeper::builder().clock(clock.clone()).max_running_jobs(slots);
        let keeper = model.keeper(&network.link(), builder);
        for tenant in 0..20 {
            let job = keeper.job(tenant.to_string()).cron("1 0 * * * *", "UTC");
            let on_start = on_start.clone();
            spawn(job.repeat(async move |_| {
                on_start.send(()).unwrap();
                succeeding(sleep(secs(1))).await
            }));
        }
        if slots == 1 {
            spawn(hourly(&keeper, "long").repeat(async |_| succeeding(sleep(secs(600))).await));
        }
    }

    sleep(UNTIL_DUE + secs(70)).await;
    assert_eq!(starts.try_iter().count(), 20);
    model.servers()[0].flush();

    sleep(secs(1_000)).await;
    assert_eq!(starts.try_iter().count(), 0);
}

#[test(paused, model = STORES)]
async fn a_frequent_job_waits_behind_others_unless_it_is_exempt(store: Store) {
    for (is_exempt, runs, missed) in [(false, 0, 4), (true, 5, 0)] {
        let platform = Platform::on(store);
        let warnings = Warnings::collect();
        let (link, keeper) = platform.replica(1);
        platform.repeat(&link, hourly(&keeper, "slow"), 0, secs(600));
        sleep(UNTIL_DUE + secs(1)).await;
        let job = keeper.job("frequent").once_per(secs(60));
        platform.repeat(&link, if is_exempt { job.exempt_from_limit() } else { job }, 1, secs(1));

        assert_eq!(platform.tenants_within(secs(310)).await.len(), 1 + runs);
        assert_eq!(
            (warnings.total(), warnings.count(r#"running=["slow"]"#)),
            (missed, missed)
        );
        keeper.close().await;
    }
}

#[test(paused)]
async fn no_slots_are_a_mistake() {
    let keeper = Keeper::builder().max_running_jobs(0).embedded();
    let ended = hourly(&keeper, "job").repeat(async |_| Ok(())).await;
    assert_matches!(
        ended,
        Err(Error::Invalid {
            what: InvalidInput::Configuration,
            ..
        })
    );
}
