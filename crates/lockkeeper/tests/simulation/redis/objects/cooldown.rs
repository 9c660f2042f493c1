//! A job runs at most once in its period, whatever is lost at the end of a run.

use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::Fault;
use lockkeeper::{JobLock, Layout, Unlocked};
use tokio::time::{Instant, sleep, sleep_until};

use crate::fixture::{Bed, Client, LAYOUTS, ROUND_TRIP, Started, acquires, ms, releases, secs, spawn};

const PERIOD: Duration = secs(50);

fn job(bed: &Bed, client: &Client) -> JobLock {
    client.job_lock("job").layout(bed.layout).at_least(PERIOD)
}

/// Asserts that the next run can start exactly one period after the one that was requested at `began`.
async fn assert_period(bed: &Bed, began: Instant) {
    let end = began + ROUND_TRIP / 2 + PERIOD;
    assert_eq!(bed.server().ttl("job"), Some(end - Instant::now()));
    let next = job(bed, &bed.client());
    sleep_until(end - ROUND_TRIP).await;
    assert!(next.try_start().await.unwrap().is_skipped());
    assert!(next.try_start().await.unwrap().is_started());
}

/// The clean-up repeats the request for a cooldown until it is answered. It never sends a plain release.
#[test(paused, model = LAYOUTS)]
async fn a_failed_request_at_the_end_of_a_run_never_shortens_the_cooldown(layout: Layout) {
    for fault in [Fault::Lose, Fault::LoseReply, Fault::ResetInsteadOfReply] {
        for is_dropped in [false, true] {
            let bed = Bed::new(layout);
            let (client, began) = (bed.client_within(ms(200)), Instant::now());
            let run = job(&bed, &client).at_most(PERIOD * 4).try_start().await;
            let run = run.unwrap().started().unwrap();
            client.link.on(releases("job")).nth(1).inject(fault);
            if is_dropped {
                drop(run);
            } else {
                assert_eq!(run.unlock().await, Ok(Unlocked::Cooldown), "{fault:?}");
            }
            sleep(secs(10)).await;
            assert_eq!(client.traffic("job"), [1, 0, 2], "{fault:?}");
            let found = bed.server().inspect("job");
            assert!(found.holders.is_empty() && found.cooldown.is_some(), "{found:?}");
            assert_eq!(bed.leftovers(), ["job"]);
            assert_period(&bed, began).await;
        }
    }
}

/// The caller was cancelled before its grant arrived. No work started, so there is no cooldown.
#[test(paused, model = LAYOUTS)]
async fn a_start_that_nobody_took_counts_as_no_run(layout: Layout) {
    let bed = Bed::new(layout);
    let held_back = bed.network.on(acquires("job")).hold_replies();
    let cancelled = job(&bed, &bed.client());
    let starting = cancelled.clone();
    let call = spawn(async move { starting.try_start().await.map(drop) });
    held_back.fired().await;
    call.abort();
    assert!(call.await.unwrap_err().is_cancelled());
    held_back.release();
    bed.nothing_left().await;
    assert!(job(&bed, &bed.client()).try_start().await.unwrap().is_started());
}

#[test(paused, model = LAYOUTS)]
async fn a_dead_run_keeps_its_period(layout: Layout) {
    let bed = Bed::new(layout);
    let (client, began) = (bed.client(), Instant::now());
    let _run = job(&bed, &client).at_most(PERIOD / 2).try_start().await;
    client.link.crash();
    assert_period(&bed, began).await;
}

/// All processes try in a tight loop, and each run ends at once.
#[test(paused, model = LAYOUTS)]
async fn racing_processes_start_one_run_in_each_period(layout: Layout) {
    let bed = Bed::new(layout);
    let jobs = [(); 3].map(|()| job(&bed, &bed.client()).at_least(ms(400)));
    let (began, mut runs) = (Instant::now(), Vec::new());
    while began.elapsed() < ms(1_900) {
        let at = began.elapsed();
        for started in join_all(jobs.iter().map(JobLock::try_start)).await {
            runs.extend(started.unwrap().started().map(|run| (at, run.token())));
        }
    }
    let starts = Vec::from_iter(runs.iter().map(|(at, _)| *at));
    assert_eq!(starts, [0, 400, 800, 1_200, 1_600].map(ms));
    assert!(runs.is_sorted_by(|one, next| one.1 < next.1), "{runs:?}");
}
