//! Thousands of jobs in one keeper.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::*;
use crate::fixture::{WallClock, duration_of};

/// The server needs seconds for the loops' start, and again when the jobs come due.
#[test(paused, model = STORES)]
async fn jobs_do_not_starve_the_other_locks_of_their_keeper(store: Store) {
    const JOBS: usize = 600;
    let fleet = Fleet::on(store);
    fleet.network.keep_log(false);
    fleet.network.set_service_time(ms(1));
    let clock = WallClock::at("2027-01-10 09:59:50");
    let [(_, keeper), (_, other)] = [(); 2].map(|()| fleet.process(Keeper::builder().clock(clock.clone())));

    let runs = Arc::new(AtomicUsize::new(0));
    for number in 0..JOBS {
        let runs = Arc::clone(&runs);
        spawn(hourly(&keeper, &format!("job:{number}")).repeat(async move |_| {
            runs.fetch_add(1, Ordering::Relaxed);
            Ok::<_, Error>(())
        }));
    }

    for number in 0..200 {
        let time_of = |keeper: &Keeper, name: &str| {
            let mutex = keeper.mutex(format!("{name}:{number}"));
            duration_of(async move { mutex.lock().await.unwrap() })
        };
        let (own, others) = tokio::join!(time_of(&keeper, "own"), time_of(&other, "other"));
        assert!(own <= others + ms(200), "{own:?} instead of {others:?}");
        sleep(ms(100)).await;
    }
    assert_eq!(runs.load(Ordering::Relaxed), JOBS);
}

/// Starts the loops of `count` jobs that end at once. Each run adds its job's number to `runs`.
fn deploy(fleet: &Fleet, clock: &WallClock, count: usize, runs: &Arc<Mutex<Vec<usize>>>) -> (Link, Keeper) {
    let (link, keeper) = fleet.process(Keeper::builder().clock(clock.clone()));
    for number in 0..count {
        let runs = Arc::clone(runs);
        spawn(hourly(&keeper, &format!("job:{number}")).repeat(async move |_| {
            runs.lock().unwrap().push(number);
            Ok::<_, Error>(())
        }));
    }
    (link, keeper)
}

#[test(paused, model = STORES)]
async fn a_closing_keeper_starts_no_job_of_a_burst_and_records_all_that_have_run(store: Store) {
    const JOBS: usize = 400;
    let fleet = Fleet::on(store);
    fleet.network.keep_log(false);
    fleet.network.set_latency(ms(20));
    let (clock, runs) = (WallClock::at("2027-01-10 09:59:50"), Arc::default());
    let (link, old) = deploy(&fleet, &clock, JOBS, &runs);
    while runs.lock().unwrap().len() < JOBS / 10 {
        assert!(fleet.network.now() < secs(60));
        sleep(ms(10)).await;
    }

    let before_close = runs.lock().unwrap().len();
    assert!(!old.close_within(secs(4)).await.timed_out);
    link.crash();
    assert_eq!(runs.lock().unwrap().len(), before_close);

    // No job has a pause either, which would last for ten seconds.
    fleet.network.set_latency(ms(1));
    deploy(&fleet, &clock, JOBS, &runs);
    sleep(secs(5)).await;
    let mut runs = runs.lock().unwrap();
    runs.sort_unstable();
    assert_eq!(*runs, Vec::from_iter(0..JOBS));
}

#[test(paused, model = STORES)]
async fn a_closing_keeper_returns_the_tries_of_a_crowd(store: Store) {
    const JOBS: usize = 300;
    let fleet = Fleet::on(store);
    fleet.network.keep_log(false);
    fleet.network.set_latency(ms(20));
    let Replica { link, keeper, .. } = fleet.replica();
    for number in 0..JOBS {
        working(&hourly(&keeper, &format!("job:{number}")), secs(600));
    }
    sleep(secs(10)).await;

    assert_eq!(keeper.close_within(secs(5)).await.freed.len(), JOBS);

    link.crash();
    let observer = fleet.keeper();
    for found in join_all((0..JOBS).map(|number| observer.inspect(format!("job:{number}")))).await {
        assert_eq!(found.unwrap().failed_tries, None);
    }
}

#[test(paused, model = STORES)]
async fn most_replicas_skip_a_job_of_a_burst_without_its_lock(store: Store) {
    const JOBS: usize = 1_000;
    let fleet = Fleet::on(store);
    fleet.network.set_latency(ms(2));
    let (clock, runs) = (WallClock::at("2027-01-10 09:59:50"), Arc::default());
    let replicas = [(); 3].map(|()| deploy(&fleet, &clock, JOBS, &runs));
    fleet.network.keep_log(false);

    sleep(secs(20)).await;

    assert_eq!(runs.lock().unwrap().len(), JOBS);
    let grants: u64 = replicas.iter().map(|(_, keeper)| keeper.stats().acquired).sum();
    assert!(grants < 2 * JOBS as u64, "{grants}");
}

#[test(paused, model = STORES)]
async fn marks_that_wait_for_a_slot_get_the_margin_of_a_closing_keeper(store: Store) {
    let fleet = Fleet::on(store);
    let Replica { link, keeper, .. } = fleet.replica();
    link.on(mark_writes()).delay_replies(ms(100));
    let end = tokio::time::Instant::now() + secs(5);
    let call = |number| {
        let job = hourly(&keeper, &format!("job:{number}"));
        spawn(async move { job.run(|_| succeeding(tokio::time::sleep_until(end))).await })
    };
    let calls: Vec<_> = (0..100).map(call).collect();
    sleep(ms(5_080)).await;

    keeper.close_within(secs(2)).await;

    for call in calls {
        assert_eq!(call.await.unwrap().unwrap(), Some(()));
    }
}
