//! The tries of a scheduled time belong to all replicas together.
//!
//! The wall clock of each test starts ten seconds before a nightly job is due.

use std::future::pending;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockkeeper::JobRun;
use lockkeeper::simulation::{Network, RedisModel};
use lockkeeper_testkit::{first_seed, repetitions};
use tokio::time::Instant;

use super::*;
use crate::fixture::{WallClock, Warnings, soon, timed, utc};

const DAY: Duration = secs(86_400);
const UNTIL_DUE: Duration = secs(10);
const ALWAYS: Duration = Duration::MAX;
const GIVING_UP: &str = "because its tries have failed";

/// One start of the work.
#[derive(Clone, Copy, Debug)]
struct Start {
    /// The time since the job was due.
    at: Duration,
    replica: usize,
    number: u32,
}

struct Service {
    fleet: Fleet,
    clock: WallClock,
    due: Instant,
    starts: Arc<Mutex<Vec<Start>>>,
}

impl Service {
    fn on(store: Store) -> Self {
        Self::seeded(store, 1)
    }

    fn seeded(store: Store, seed: u64) -> Self {
        Self {
            fleet: Fleet::seeded(store, seed),
            clock: WallClock::at("2027-01-10 23:59:50"),
            due: Instant::now() + UNTIL_DUE,
            starts: Arc::default(),
        }
    }

    fn replica(&self) -> Replica {
        let (link, keeper) = self.fleet.process(Keeper::builder().clock(self.clock.clone()));
        let job = keeper.job("job").once_per(DAY);
        Replica { link, job, keeper }
    }

    /// Work that takes a tenth of a second, and fails unless the job has been due for `fault`.
    fn work(
        &self,
        replica: &Replica,
        fault: Duration,
    ) -> impl Fn(JobRun) -> BoxFuture<'static, anyhow::Result<()>> + Clone + Send + use<> {
        let (starts, due, replica) = (Arc::clone(&self.starts), self.due, replica.link.number());
        move |run| {
            let (at, number) = (due.elapsed(), run.try_number());
            starts.lock().unwrap().push(Start { at, replica, number });
            Box::pin(async move {
                sleep(ms(100)).await;
                anyhow::ensure!(at >= fault, "the database is down");
                Ok(())
            })
        }
    }

    fn deploy(&self, fault: Duration) -> Replica {
        let replica = self.replica();
        spawn(replica.job.clone().repeat(self.work(&replica, fault)));
        replica
    }

    /// Waits, and returns the starts since the last call.
    async fn starts_within(&self, time: Duration) -> Vec<Start> {
        sleep(time).await;
        std::mem::take(&mut self.starts.lock().unwrap())
    }
}

fn numbers(starts: &[Start]) -> Vec<u32> {
    starts.iter().map(|start| start.number).collect()
}

/// Asserts the times between the starts. A replica that has failed itself waits a tenth longer.
#[track_caller]
fn assert_pauses(starts: &[Start], seconds: &[f64]) {
    let pauses = starts
        .array_windows()
        .map(|[one, next]| (next.at - one.at).as_secs_f64());
    let is_near = |(pause, expected): (f64, &f64)| (*expected..expected * 1.1 + 0.3).contains(&pause);
    assert!(
        starts.len() == seconds.len() + 1 && pauses.zip(seconds).all(is_near),
        "{starts:?}"
    );
}

#[test(paused, model = STORES)]
async fn a_short_fault_of_the_work_costs_one_try(store: Store) {
    let service = Service::on(store);
    let replicas = [(); 3].map(|()| service.deploy(secs(3)));

    assert_pauses(&service.starts_within(secs(900)).await, &[10.0]);
    let found = replicas[0].keeper.inspect("job").await.unwrap();
    assert_eq!(
        (found.mark, found.failed_tries),
        (Some(utc("2027-01-11 00:00:00")), None)
    );
}

#[test(paused, model = STORES)]
async fn any_number_of_replicas_makes_five_tries_and_takes_turns(store: Store) {
    for count in [1, 2, 8] {
        let service = Service::on(store);
        let warnings = Warnings::collect();
        let replicas: Vec<_> = (0..count).map(|_| service.deploy(ALWAYS)).collect();

        let starts = service.starts_within(secs(900)).await;

        assert_pauses(&starts, &[10.0, 30.0, 90.0, 270.0]);
        assert_eq!(numbers(&starts), [1, 2, 3, 4, 5]);
        let mut tried: Vec<_> = starts.iter().map(|start| start.replica).take(count).collect();
        tried.sort_unstable();
        assert!(tried.is_sorted_by(|one, next| one < next), "{starts:?}");
        assert_eq!(warnings.count(GIVING_UP), count);
        let failed = replicas[0].keeper.inspect("job").await.unwrap().failed_tries.unwrap();
        assert_eq!((failed.due, failed.count), (utc("2027-01-11 00:00:00"), 5));
    }
}

#[test(paused, model = STORES)]
async fn loops_that_start_share_one_more_try_and_such_tries_are_five_minutes_apart(store: Store) {
    let service = Service::on(store);
    service.deploy(ALWAYS);
    assert_eq!(service.starts_within(secs(600)).await.len(), 5);

    let _first = [(); 8].map(|()| service.deploy(ALWAYS));
    assert_eq!(numbers(&service.starts_within(secs(10)).await), [6]);

    let repaired = [(); 8].map(|()| service.deploy(Duration::ZERO));
    assert_eq!(numbers(&service.starts_within(secs(299)).await), [0; 0]);
    assert_eq!(numbers(&service.starts_within(secs(600)).await), [7]);
    assert!(repaired[0].keeper.inspect("job").await.unwrap().mark.is_some());
}

#[test(paused, model = STORES)]
async fn loops_that_start_add_no_try_to_a_chosen_number(store: Store) {
    for tries in [1, 2, 5] {
        let service = Service::on(store);
        let mut starts = Vec::new();
        for _ in 0..3 {
            let replica = service.replica();
            spawn(replica.job.clone().tries(tries).repeat(service.work(&replica, ALWAYS)));
            starts.extend(service.starts_within(secs(600)).await);
        }

        assert_eq!(numbers(&starts), Vec::from_iter(1..=tries));
        let repaired = call_together(&service, 1, DAY, Duration::ZERO).await;
        assert_eq!(numbers(&repaired), [tries + 1]);
    }
}

#[test(paused, model = STORES)]
async fn deployments_during_the_last_pause_do_not_cost_the_last_try(store: Store) {
    for between_deployments in [secs(190), secs(100), secs(45)] {
        let service = Service::on(store);
        let deploy = || {
            let replica = service.replica();
            let job = replica.keeper.job("job").once_per(secs(600));
            spawn(job.repeat(service.work(&replica, ALWAYS)));
            replica.keeper
        };

        let mut keeper = deploy();
        assert_eq!(service.starts_within(secs(200)).await.len(), 4);
        let deploying = async {
            for _ in 0..10 {
                std::mem::replace(&mut keeper, deploy()).close().await;
                sleep(between_deployments).await;
            }
        };
        drop(tokio::time::timeout(secs(409), deploying).await);

        let starts = service.starts_within(Duration::ZERO).await;
        assert_eq!(numbers(&starts).first(), Some(&5), "{between_deployments:?}");
    }
}

#[test(paused, model = STORES)]
async fn work_that_ends_its_process_is_counted(store: Store) {
    // The process starts again while its lock is still there, or after that.
    for downtime in [secs(1), secs(40)] {
        let service = Service::on(store);
        let supervise = async {
            for _ in 0..100 {
                let replica = service.replica();
                let (work, crashed) = (service.work(&replica, ALWAYS), &tokio::sync::Notify::new());
                let repeating = replica.job.repeat(async |run| {
                    drop(work(run));
                    replica.link.crash();
                    crashed.notify_one();
                    pending::<anyhow::Result<()>>().await
                });
                tokio::select! {
                    biased;
                    () = crashed.notified() => sleep(downtime).await,
                    ended = repeating => panic!("{ended:?}"),
                }
            }
        };

        let starts = tokio::select! {
            biased;
            starts = service.starts_within(secs(20_000)) => starts,
            () = supervise => panic!("a hundred crashes"),
        };

        assert_eq!(numbers(&starts), Vec::from_iter(1..=10));
        let is_spaced = |[one, next]: &[Start; 2]| next.at - one.at >= secs(300);
        assert!(
            starts[4].at > secs(400) && starts[5..].array_windows().all(is_spaced),
            "{starts:?}"
        );
    }
}

#[test(paused, model = STORES)]
async fn a_frequent_job_has_shorter_pauses_and_each_time_has_its_own_tries(store: Store) {
    let service = Service::on(store);
    let replica = service.replica();
    let job = replica.keeper.job("job").once_per(secs(40)).tries(3);
    spawn(job.repeat(service.work(&replica, ALWAYS)));

    let starts = service.starts_within(UNTIL_DUE + secs(79)).await;

    assert_eq!(numbers(&starts), [1, 2, 3, 1, 2, 3]);
    assert_pauses(&starts[..3], &[5.0, 15.0]);
}

#[test(paused, model = STORES)]
async fn the_pause_begins_when_the_view_of_a_failed_try_is_dropped(store: Store) {
    let service = Service::on(store);
    let (on_start, watchers) = std::sync::mpsc::channel();
    for replica in [(); 2].map(|()| service.replica()) {
        let (work, on_start) = (service.work(&replica, ALWAYS), on_start.clone());
        spawn(replica.job.repeat(async move |run| {
            let view = run.hold().clone();
            on_start.send(spawn(view.lost()))?;
            spawn(sleep(secs(45)).map(|()| drop(view)));
            work(run).await
        }));
    }

    let starts = service.starts_within(secs(120)).await;

    assert_pauses(&starts, &[55.0]);
    assert_ne!(starts[0].replica, starts[1].replica);
    assert!(watchers.try_iter().all(|watcher| watcher.is_finished()));
}

#[test(paused, model = STORES)]
async fn a_loop_waits_for_the_view_of_its_failed_try_until_the_next_time(store: Store) {
    for (kept, expected) in [(secs(1_000), [1, 2]), (secs(9_000), [1, 1])] {
        let service = Service::on(store);
        let replica = service.replica();
        let work = service.work(&replica, ALWAYS);
        spawn(
            replica
                .keeper
                .job("job")
                .once_per(secs(3_600))
                .repeat(async move |run| {
                    let view = run.hold().clone();
                    spawn(sleep(kept).map(|()| drop(view)));
                    work(run).await
                }),
        );

        let gap = (kept + secs(10)).min(secs(3_600));
        let starts = service.starts_within(gap + secs(100)).await;

        assert_eq!(numbers(&starts), expected);
        assert_pauses(&starts, &[gap.as_secs_f64() - 1.0]);
    }
}

#[test(paused, model = STORES)]
async fn an_inspection_shows_the_failed_tries_while_a_retry_runs(store: Store) {
    let fleet = Fleet::on(store);
    let Replica { job, keeper, .. } = fleet.replica();
    job.run(async |_| Err::<(), _>(Error::Closed)).await.unwrap_err();

    let retry = job.run(async |_| keeper.inspect("job").await);

    let found = retry.await.unwrap().unwrap();
    assert!(found.is_held());
    assert_eq!(found.failed_tries.map(|failed| failed.count), Some(1));
}

#[test(paused, model = STORES)]
async fn a_try_that_loses_its_lock_before_its_work_is_not_the_last(store: Store) {
    let service = Service::on(store);
    let replica = service.replica();
    replica.link.on(count_writes()).nth(1).delay_replies(ms(1_500));
    let job = replica.job.clone().tries(1).max_hold(secs(1));
    spawn(job.repeat(service.work(&replica, Duration::ZERO)));

    assert_eq!(numbers(&service.starts_within(secs(60)).await), [2]);
}

#[test(paused, model = STORES)]
async fn a_silent_record_delays_a_patient_call_only_briefly(store: Store) {
    let fleet = Fleet::on(store);
    fleet.network.on(Matcher::requests().when(is_for_tries)).black_hole();

    let (has_run, took) = timed(runs(&fleet.replica().job.max_wait(DAY))).await;

    // The replies to renewals show that the server is alive, so the read is retried for one retry window.
    assert!(has_run.unwrap() && took < secs(35), "{took:?}");
}

#[test(paused, model = STORES)]
async fn closing_ends_a_pause(store: Store) {
    let service = Service::on(store);
    let replica = service.replica();
    let repeating = spawn(replica.job.clone().repeat(service.work(&replica, ALWAYS)));
    assert_eq!(service.starts_within(secs(200)).await.len(), 4);

    let (_, took) = timed(replica.keeper.close()).await;

    soon("the end of the loop", repeating).await.unwrap().unwrap();
    assert!(took < ms(100), "{took:?}");
}

async fn call_together(service: &Service, count: usize, wait: Duration, fault: Duration) -> Vec<Start> {
    let call = async |_| {
        let replica = service.replica();
        let result = replica
            .job
            .clone()
            .max_wait(wait)
            .run(service.work(&replica, fault))
            .await;
        assert!(!result.is_err_and(|error| error.is::<Error>()));
    };
    join_all((0..count).map(call)).await;
    service.starts_within(Duration::ZERO).await
}

#[test(paused, model = STORES)]
async fn single_calls_pause_only_after_a_try_for_which_they_have_waited(store: Store) {
    let service = Service::on(store);
    sleep(UNTIL_DUE).await;

    assert_pauses(&call_together(&service, 3, DAY, ALWAYS).await, &[10.0, 30.0]);

    for number in 4..9 {
        let (starts, took) = timed(call_together(&service, 1, DAY, ALWAYS)).await;
        assert!(numbers(&starts) == [number] && took < secs(1), "{starts:?} {took:?}");
    }
}

#[test(paused, model = STORES)]
async fn the_pauses_of_single_calls_make_none_of_them_time_out(store: Store) {
    let service = Service::on(store);
    sleep(UNTIL_DUE).await;

    let starts = call_together(&service, 8, secs(30), ALWAYS).await;

    assert_eq!(numbers(&starts), [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[test(paused, model = STORES)]
async fn a_job_runs_and_counts_alone_if_the_record_is_refused(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    service
        .fleet
        .network
        .on(Matcher::requests().when(is_for_tries))
        .refuse(Refusal::Permission);
    service.deploy(ALWAYS);

    assert_pauses(&service.starts_within(secs(900)).await, &[10.0, 30.0, 90.0, 270.0]);
    assert_eq!(warnings.count("cannot count"), 1);
}

#[test(paused, model = STORES)]
async fn a_job_that_has_never_succeeded_is_listed_until_its_record_is_cleared_or_expires(store: Store) {
    let fleet = Fleet::on(store);
    let keeper = fleet.keeper();
    let job = keeper.job("job").once_per(secs(60));
    let listed = async || {
        keeper
            .scan("jo*")
            .unwrap()
            .next()
            .await
            .unwrap()
            .map(|found| found.name)
    };

    for is_cleared in [true, false] {
        job.run(async |_| Err::<(), _>(Error::Closed)).await.unwrap_err();
        assert_eq!(listed().await.as_deref(), Some("job"));

        if is_cleared {
            assert!(keeper.clear_mark("job").await.unwrap());
        } else {
            sleep(secs(610)).await;
        }
        assert_eq!(listed().await, None);
    }
}

#[test(paused)]
async fn a_loop_never_restarts_what_it_has_finished_although_the_store_forgets() {
    for is_at_most_once in [true, false] {
        let network = Network::new();
        let (model, clock) = (RedisModel::new(&network), WallClock::at("2027-01-10 23:59:50"));
        let keeper = model.keeper(&network.link(), Keeper::builder().clock(clock.clone()));
        let job = keeper.job("job").once_per(DAY);
        // Only the longer work is still running when the server is flushed.
        let (job, length) = if is_at_most_once {
            (job.at_most_once(), secs(60))
        } else {
            (job, secs(1))
        };
        let (on_start, starts) = std::sync::mpsc::channel();
        spawn(job.repeat(async move |_| {
            on_start.send(()).unwrap();
            succeeding(sleep(length)).await
        }));

        sleep(UNTIL_DUE + secs(5)).await;
        model.servers()[0].flush();
        sleep(secs(600)).await;
        clock.step_to(utc("2027-01-10 23:58:00"));
        sleep(secs(600)).await;

        assert_eq!(starts.try_iter().count(), 1, "{is_at_most_once}");
    }
}

/// A lost request can leave a try uncounted, or count one that never starts. Neither may cost the run, or the pauses.
#[test(paused, model = STORES)]
async fn loops_outlast_a_fault_of_their_work_under_random_faults(store: Store) {
    let first = first_seed();
    for seed in (0..repetitions(10)).map(|run| first.wrapping_add(run)) {
        note!("LOCKKEEPER_SEED={seed}");
        let service = Service::seeded(store, seed);
        let fault = secs(fastrand::u64(..35));
        let _replicas = [(); 4].map(|()| service.deploy(fault));
        sleep(UNTIL_DUE / 2).await;
        random::inject_random_faults(&service.fleet);

        let starts = service.starts_within(secs(700)).await;

        assert!(
            starts.len() <= 5 && starts.iter().any(|start| start.at >= fault),
            "{starts:?}"
        );
        assert!(!runs(&service.replica().job).await.unwrap(), "no mark: {starts:?}");
    }
}
