//! Outages that last longer than an ordinary call tolerates, before a job's work and after it.

use std::assert_matches;

use lockkeeper::Effect;

use super::*;
use crate::fixture::{WallClock, Warnings, hour, timed};

/// As long as a default failover under Sentinel. It outlasts the default lease.
const FAILOVER: Duration = secs(35);

const RETRYING: &str = "a job is retrying";

fn acquires() -> Matcher {
    crate::fixture::acquires("job")
}

#[test(paused, model = STORES)]
async fn a_call_outlasts_an_outage_of_minutes_and_warns_once(store: Store) {
    for length in [FAILOVER, secs(280)] {
        let fleet = Fleet::on(store);
        let warnings = Warnings::collect();
        fleet.network.stop(0);
        let outage = async {
            sleep(length).await;
            fleet.network.start(0);
        };

        assert_one_run(&fleet, outage, &format!("{length:?}")).await;
        assert_eq!(warnings.count(RETRYING), 3);
    }
}

/// The five minutes count from the start of the outage, and not from the call.
#[test(paused, model = STORES)]
async fn a_waiter_outlasts_an_outage_that_cuts_a_long_run_short(store: Store) {
    let fleet = Fleet::on(store);
    let [running, waiting] = [(); 2].map(|()| fleet.replica());
    let run = working(&running.job, secs(3_000));
    sleep(secs(1)).await;
    let waiter = working(&waiting.job, secs(1));

    for _ in 0..2 {
        sleep(secs(600)).await;
        waiting.link.partition_for(secs(200));
    }
    running.link.partition_for(FAILOVER);

    assert!(run.await.unwrap().unwrap_err().is_lost());
    assert!(waiter.await.unwrap().unwrap());
}

#[test(paused, model = STORES)]
async fn a_call_outlasts_a_full_server_but_a_lock_does_not(store: Store) {
    for wait in [None, Some(secs(3_600))] {
        let fleet = Fleet::on(store);
        let warnings = Warnings::collect();
        let replica = fleet.replica();
        let job = wait.map_or(replica.job.clone(), |wait| replica.job.clone().max_wait(wait));
        let refusals = replica.link.on(Matcher::requests()).refuse(Refusal::OutOfMemory);
        let call = working(&job, secs(1));

        let (locked, took) = timed(replica.keeper.mutex("other").lock()).await;
        assert!(locked.is_err() && took < secs(1), "{took:?}");
        sleep(secs(3)).await;
        refusals.remove();

        assert!(call.await.unwrap().unwrap(), "{wait:?}");
        assert_eq!(warnings.count(RETRYING), 0);
    }
}

#[test(paused)]
async fn a_server_that_stays_full_ends_the_call_in_time_with_that_cause() {
    for (wait, expected) in [(None, secs(300)), (Some(secs(20)), secs(20)), (Some(secs(0)), secs(0))] {
        let fleet = Fleet::on(Store::Redis);
        let replica = fleet.replica();
        let job = wait.map_or(replica.job.clone(), |wait| replica.job.clone().max_wait(wait));
        replica.link.on(acquires()).refuse(Refusal::OutOfMemory);

        let (result, took) = timed(runs(&job)).await;

        assert!(result.unwrap_err().to_string().contains("out of memory"));
        assert!(took.abs_diff(expected) < ms(100), "{wait:?}: {took:?}");
        assert_eq!(replica.keeper.stats().failed, 1);
    }
}

#[test(paused, model = STORES)]
async fn a_success_is_recorded_after_an_outage_that_has_cost_the_lock(store: Store) {
    for length in [FAILOVER, secs(280)] {
        let fleet = Fleet::on(store);
        let replica = fleet.replica();
        let work = |_| succeeding(async { replica.link.partition_for(length) });

        assert_eq!(replica.job.run(work).await.unwrap(), Some(()));

        assert!(!runs(&fleet.replica().job).await.unwrap());
    }
}

#[test(paused, model = STORES)]
async fn a_loop_retries_its_mark_until_the_next_time(store: Store) {
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder().clock(WallClock::at("2027-01-10 09:59:00")));
    let job = hourly(&keeper, "job");
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let _loop = spawn(job.repeat(async move |run| {
        link.partition_for(secs(3_000));
        started.send(run.due()).unwrap();
        Ok::<_, Error>(())
    }));

    let due = starts.recv().await.unwrap();
    sleep(secs(3_030)).await;

    assert_eq!(keeper.inspect("job").await.unwrap().mark, Some(due));
}

#[test(paused, model = STORES)]
async fn the_retries_of_a_mark_delay_close_by_at_most_a_lease(store: Store) {
    for (is_cut_off, closes_after, longest) in [(true, 1, 45), (true, 60, 12), (false, 1, 31), (false, 60, 2)] {
        let fleet = Fleet::on(store);
        let Replica { link, job, keeper } = fleet.replica();
        let refusals = link.on(mark_writes()).refuse(Refusal::OutOfMemory);
        let run = working(&job, secs(1));
        refusals.fired().await;
        if is_cut_off {
            link.partition();
        }
        sleep(secs(closes_after)).await;

        let (_, took) = timed(keeper.close()).await;

        assert!(took <= secs(longest), "{is_cut_off} {closes_after}: {took:?}");
        let (result, took) = timed(run).await;
        assert_matches!(result.unwrap(), Err(Error::Unrecorded { .. }));
        assert!(took < secs(1), "{took:?}");
    }
}

#[test(paused, model = STORES)]
async fn no_mark_is_written_late_for_at_most_once_or_for_work_that_was_cut_short(store: Store) {
    for is_at_most_once in [true, false] {
        let fleet = Fleet::on(store);
        let Replica { link, job, keeper } = fleet.replica();
        let result = if is_at_most_once {
            let refusals = link.on(mark_writes()).refuse(Refusal::OutOfMemory);
            let result = runs(&job.at_most_once().due(hour(0))).await;
            refusals.remove();
            assert_eq!(result.as_ref().unwrap_err().effect(), Effect::None);
            result
        } else {
            let run = working(&job, secs(100));
            sleep(secs(1)).await;
            link.partition_for(FAILOVER);
            run.await.unwrap()
        };

        result.unwrap_err();
        sleep(secs(400)).await;
        assert_eq!(keeper.inspect("job").await.unwrap().mark, None);
    }
}

/// The caller's future is not polled while its lock expires and the server recovers.
#[test(paused, model = STORES)]
async fn a_blocked_caller_of_at_most_once_writes_no_mark_after_its_loss(store: Store) {
    let fleet = Fleet::on(store);
    let Replica { link, job, keeper } = fleet.replica();
    let refusals = link.on(mark_writes()).refuse(Refusal::OutOfMemory);
    let job = job.at_most_once().max_hold(secs(5));
    let mut call = std::pin::pin!(runs(&job));
    tokio::time::timeout(secs(1), &mut call).await.unwrap_err();

    sleep(secs(5)).await;
    refusals.remove();
    sleep(secs(5)).await;

    assert!(call.await.unwrap_err().is_lost());
    assert_eq!(keeper.inspect("job").await.unwrap().mark, None);
}
