//! How long a call of a job waits, for a busy lock and for a failing server.

use std::assert_matches;

use lockkeeper::simulation::CallKind;

use super::*;
use crate::fixture::{RESPONSE_TIMEOUT, UNREACHABLE_AFTER, hour, timed};

fn with_max_wait(job: Job, wait: Option<Duration>) -> Job {
    match wait {
        Some(wait) => job.max_wait(wait),
        None => job,
    }
}

#[test(paused, model = STORES)]
async fn a_waiting_replica_takes_over_from_a_dead_one(store: Store) {
    let fleet = Fleet::on(store);
    let dead = fleet.replica();
    let waiter = fleet.replica();
    let _cut_short = working(&dead.job, secs(600));
    sleep(secs(1)).await;

    dead.link.crash();
    let (result, took) = timed(runs(&waiter.job)).await;

    assert!(result.unwrap());
    // The lock is free after about the default lease of 30 seconds.
    assert!((secs(25)..secs(35)).contains(&took), "{took:?}");
}

#[test(paused, model = STORES)]
async fn a_call_waits_for_a_busy_job_for_one_period_or_its_timeout(store: Store) {
    let fleet = Fleet::on(store);
    let running = fleet.replica();
    let waiter = fleet.replica();
    let _run = working(&running.job, secs(3_000));
    sleep(secs(1)).await;
    let job = waiter.keeper.job("job").once_per(secs(60)).due(hour(0));

    for (wait, expected) in [(None, secs(60)), (Some(secs(5)), secs(5)), (Some(secs(90)), secs(90))] {
        let (result, took) = timed(runs(&with_max_wait(job.clone(), wait))).await;

        let names_holder = matches!(
            &result,
            Err(Error::TimedOut {
                cause: lockkeeper::TimeoutCause::Busy(_),
                held_by: Some(_),
                ..
            })
        );
        assert!(names_holder, "{result:?}");

        // The default wait begins only with the request for the lock, after the mark was read.
        let allowance = if wait.is_some() { Duration::ZERO } else { ms(20) };
        assert!((expected..=expected + allowance).contains(&took), "{took:?}");
    }

    // A wait of zero is a try.
    let result = runs(&job.max_wait(Duration::ZERO)).await;
    assert_matches!(result, Err(Error::Busy { .. }));
}

#[test(paused, model = STORES)]
async fn a_failing_server_ends_a_call_after_five_minutes_or_its_period(store: Store) {
    // The call gives up no sooner than `lock` does, and with a `max_wait` of zero as a try does.
    for (period, wait, expected) in [
        (secs(1), None, UNREACHABLE_AFTER),
        (secs(45), None, secs(45)),
        (secs(3_600), None, secs(300)),
        (secs(3_600), Some(secs(3)), secs(3)),
        (secs(1), Some(secs(60)), secs(60)),
        (secs(3_600), Some(Duration::ZERO), RESPONSE_TIMEOUT),
    ] {
        for is_frozen in [false, true] {
            let fleet = Fleet::on(store);
            let job = fleet.replica().keeper.job("job").once_per(period).due(hour(0));
            if is_frozen {
                fleet.network.freeze(0);
            } else {
                fleet.network.stop(0);
            }

            let (result, took) = timed(runs(&with_max_wait(job, wait))).await;
            assert!(result.as_ref().is_err_and(Error::is_unreachable), "{result:?}");
            assert_eq!(took, expected);

            fleet.network.heal_all();
            assert!(runs(&fleet.replica().job).await.unwrap());
        }
    }
}

#[test(paused, model = STORES)]
async fn a_call_that_cannot_read_the_mark_counts_as_failed_once(store: Store) {
    let fleet = Fleet::on(store);
    let replica = fleet.replica();

    // Neither a run, nor a skipped call, nor a late one has failed to read the mark.
    assert!(runs(&replica.job.clone().due(hour(1))).await.unwrap());
    assert!(!runs(&replica.job.clone().due(hour(1))).await.unwrap());
    let late = runs(&replica.job.clone().due(hour(0))).await;
    assert_matches!(late, Err(Error::Superseded { .. }));
    assert_eq!(replica.keeper.stats().failed, 0);

    fleet.network.stop(0);
    for calls in 1..=2 {
        assert!(runs(&replica.job).await.unwrap_err().is_unreachable());
        assert_eq!(replica.keeper.stats().failed, calls);
    }
}

#[test(paused)]
async fn a_call_that_cannot_read_the_mark_under_its_lock_counts_as_failed() {
    let fleet = Fleet::on(Store::Redis);
    let replica = fleet.replica();
    let second_read = Matcher::requests().containing("ReadMark(Current)");
    replica.link.on(second_read).refuse(Refusal::Permission);

    runs(&replica.job).await.unwrap_err();

    assert_eq!(replica.keeper.stats().failed, 1);
}

/// The period limits only the wait for another holder.
#[test(paused, model = STORES)]
async fn a_short_period_outlasts_an_outage_during_the_acquire(store: Store) {
    let fleet = Fleet::on(store);
    let job = fleet.replica().keeper.job("job").once_per(secs(1)).due(hour(0));
    let acquires = Matcher::kinds([CallKind::Acquire, CallKind::Commit]).named("job");
    let rule = fleet.network.on(acquires).inject(Fault::Lose);

    let (result, ()) = tokio::join!(runs(&job), async {
        sleep(secs(4)).await;
        rule.remove();
    });
    assert!(result.unwrap());
}

/// A call reads the mark, locks, and reads the mark again. The server freezes at each of these requests in turn.
#[test(paused, model = STORES)]
async fn the_timeout_covers_both_reads_and_the_lock(store: Store) {
    for number in 1..8 {
        let fleet = Fleet::on(store);
        let job = fleet.replica().job.max_wait(secs(3));

        let network = fleet.network.clone();
        let mut sent = 0;
        fleet.network.set_latency(ms(100));
        fleet.network.choose(move |call| {
            sent += usize::from(Matcher::requests().matches(call));
            if sent == number {
                network.freeze(0);
            }
            None
        });

        // The work fails with `None`, so that result shows that it has started. Otherwise the call must time out.
        let (result, took) = timed(job.run(async |_| Err::<(), Option<Error>>(None))).await;
        assert!(
            matches!(result, Err(None)) || result.is_err() && took == secs(3),
            "{result:?} after {took:?}"
        );
    }
}

#[test(paused, model = STORES)]
async fn a_call_skips_if_the_run_has_succeeded_while_others_kept_the_lock_busy(store: Store) {
    let fleet = Fleet::on(store);
    let [running, other, waiter] = [(); 3].map(|()| fleet.replica());
    let minutely = |replica: &Replica| replica.keeper.job("job").once_per(secs(60)).due(hour(0));
    let _run = working(&minutely(&running), secs(5));
    sleep(secs(1)).await;

    // This call queues before the waiter, and keeps the lock for longer than the waiter's period.
    let _next_period = working(&minutely(&other).due(hour(1)), secs(600));
    sleep(secs(1)).await;

    let (result, took) = timed(runs(&minutely(&waiter))).await;
    assert_matches!(result, Ok(false));
    assert!(took >= secs(60), "{took:?}");
}

#[test(paused, model = STORES)]
async fn two_hundred_replicas_cause_one_run_and_few_requests(store: Store) {
    let fleet = Fleet::on(store);
    let replicas = [(); 200].map(|()| fleet.replica());

    let results = join_all(replicas.iter().map(|replica| working(&replica.job, secs(5)))).await;

    let results: Vec<_> = results.into_iter().map(|result| result.unwrap().unwrap()).collect();
    assert_eq!(results.iter().filter(|has_run| **has_run).count(), 1);
    let requests = fleet.network.count(&Matcher::requests());
    assert!(requests <= 200 * 12, "more than a dozen for each replica: {requests}");
}
