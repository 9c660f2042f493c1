//! A lost request or reply at the end of a job's run never shortens the cooldown.

use std::time::Duration;

use lockkeeper::{Keeper, Layout, Unlocked};
use lockkeeper_testkit::{Matcher, wait_until};

use crate::fixture::scripts::acquires;
use crate::fixture::{Bed, LAYOUTS, SOON, soon, spawn};

const LEAST: Duration = Duration::from_secs(50);
const LIMIT: Duration = Duration::from_millis(200);

/// Matches requests that start a cooldown. No other step sends this prefix.
fn cooldowns() -> Matcher {
    Matcher::scripts().containing("lockkeeper_cooldown:")
}

/// Asserts that `name` has no holder and cools down until `at_least` has passed, regardless of the lease.
async fn assert_cooldown(bed: &Bed, keeper: &Keeper, name: &str) {
    let found = keeper.inspect(name).await.unwrap();
    assert!(found.holders.is_empty(), "{found:?}");
    let left = found.cooldown.expect("a cooldown");
    assert!(left <= LEAST && left > LEAST - SOON, "{left:?}");
    bed.nobody_listens().await;
    bed.every_key_ends().await;
}

async fn start(bed: &Bed, name: &str) -> (lockkeeper::MutexGuard, Keeper) {
    let keeper = bed.behind_proxy_within(LIMIT).await;
    let job = keeper
        .job_lock(name)
        .layout(bed.layout)
        .at_least(LEAST)
        .at_most(4 * LEAST);
    let run = job.try_start().await.unwrap().expect("nobody else is here");
    (run, keeper)
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_lost_cooldown_reply_does_not_free_the_name(layout: Layout) {
    let bed = Bed::new(layout);
    let (run, _keeper) = start(&bed, "unheard").await;
    let lost = bed.proxy().on(cooldowns()).nth(1).swallow_reply_then_reset();
    // The retry finds the cooldown and gets the same reply.
    assert_eq!(soon("the end", run.unlock()).await, Ok(Unlocked::Cooldown));
    lost.fired().await;
    assert_cooldown(&bed, &bed.direct().await, "unheard").await;
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_lost_cooldown_request_is_repeated(layout: Layout) {
    let bed = Bed::new(layout);
    let (run, _keeper) = start(&bed, "swallowed").await;
    let hole = bed.proxy().on(cooldowns()).nth(1).black_hole();
    assert_eq!(soon("the end", run.unlock()).await, Ok(Unlocked::Cooldown));
    hole.fired().await;
    assert_cooldown(&bed, &bed.direct().await, "swallowed").await;
}

#[test(multi_thread, wire = LAYOUTS)]
async fn clean_up_starts_the_cooldown_of_a_dropped_run(layout: Layout) {
    let bed = Bed::new(layout);
    let (run, _keeper) = start(&bed, "dropped").await;
    let lost = bed.proxy().on(cooldowns()).nth(1).swallow_reply_then_reset();
    drop(run);
    lost.fired().await;
    let other = bed.direct().await;
    wait_until("the cooldown", SOON, async || {
        other.inspect("dropped").await.unwrap().cooldown.is_some()
    })
    .await;
    // The clean-up retries the cooldown request until it is answered. It never sends a plain release.
    wait_until("a repeat", SOON, async || {
        let log = bed.proxy().log();
        let cooldowns = log.iter().filter(|request| request.contains("lockkeeper_cooldown:"));
        cooldowns.count() >= 2
    })
    .await;
    assert_cooldown(&bed, &other, "dropped").await;
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_repeated_cooldown_request_has_one_effect(layout: Layout) {
    let bed = Bed::recorded(layout);
    let (run, _keeper) = start(&bed, "twice").await;
    let twice = bed.proxy().on(cooldowns()).times(10).repeat_request();
    assert_eq!(soon("the end", run.unlock()).await, Ok(Unlocked::Cooldown));
    twice.fired().await;
    assert_cooldown(&bed, &bed.direct().await, "twice").await;
    // One write for the run, and one for its cooldown.
    wait_until("the record", SOON, async || bed.grants("twice") >= 2).await;
    assert_eq!(bed.grants("twice"), 2);
}

/// The caller was cancelled before its grant arrived. No work started, so there is no cooldown.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_start_that_nobody_took_counts_as_no_run(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.behind_proxy().await;
    let held_back = bed.proxy().on(acquires("cancelled")).hold_replies();
    let job = keeper.job_lock("cancelled").layout(layout).at_least(LEAST);
    let call = spawn(async move { job.try_start().await.map(|run| run.is_some()) });
    held_back.fired().await;
    call.abort();
    assert!(call.await.unwrap_err().is_cancelled());
    held_back.release();
    let other = bed.direct().await;
    let job = other.job_lock("cancelled").layout(layout).at_least(LEAST).wait(SOON);
    let run = soon("a run", job.try_start()).await.unwrap();
    assert!(run.is_some());
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_server_without_memory_starts_the_cooldown(layout: Layout) {
    let bed = Bed::new(layout);
    let (run, _keeper) = start(&bed, "full").await;
    let other = bed.direct().await;
    let _: () = bed.ask(redis::cmd("CONFIG").arg("SET").arg("maxmemory").arg(1)).await;
    assert_eq!(soon("the end", run.unlock()).await, Ok(Unlocked::Cooldown));
    assert_cooldown(&bed, &other, "full").await;
}
