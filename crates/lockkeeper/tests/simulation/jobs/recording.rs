//! Tests a job's mark, which records the latest time whose run has succeeded. The write of the mark is slow or fails,
//! or the mark expires.

use std::assert_matches;

use lockkeeper::simulation::{CallKind, Flavour, Network, SessionModel};
use lockkeeper::{Effect, Lease};

use super::*;
use crate::fixture::{Warnings, hour, timed};

/// How the caller leaves while the mark is being written.
#[derive(Clone, Copy, Debug)]
enum Leaving {
    Cancelled,
    CancelledAndClosed,
}

#[test(paused, model = STORES)]
async fn a_success_is_recorded_before_the_release_even_if_the_caller_leaves(store: Store) {
    for leaving in [Leaving::Cancelled, Leaving::CancelledAndClosed] {
        let fleet = Fleet::on(store);
        let running = fleet.replica();
        let waiter = fleet.replica();
        let lost_write = running.link.on(mark_writes()).nth(1).inject(Fault::Lose);

        let run = working(&running.job, secs(1));
        sleep(ms(500)).await;
        let next = working(&waiter.job, secs(1));

        lost_write.fired().await;
        run.abort();
        if matches!(leaving, Leaving::CancelledAndClosed) {
            assert!(!running.keeper.close().await.timed_out);
        }

        let (result, took) = timed(next).await;
        assert!(!result.unwrap().unwrap(), "{leaving:?}");
        assert!(took < secs(10), "the lock was not released: {took:?}");
    }
}

#[test(paused, model = STORES)]
async fn a_cancelled_close_still_releases_the_other_locks(store: Store) {
    let fleet = Fleet::on(store);
    let running = fleet.replica();
    let other = fleet.replica();
    drop_when_lost!(running.keeper.mutex("other").lock().await.unwrap());
    let lost_writes = running.link.on(mark_writes()).inject(Fault::Lose);
    let _run = working(&running.job, secs(1));
    lost_writes.fired().await;

    // The call is cancelled after 10 ms, while the job still tries to write its mark.
    tokio::time::timeout(ms(10), running.keeper.close_within(secs(2)))
        .await
        .unwrap_err();

    drop(other.keeper.mutex("other").max_wait(secs(1)).lock().await.unwrap());
}

#[test(paused, model = STORES)]
async fn a_mark_that_cannot_be_written_leaves_close_the_time_to_release(store: Store) {
    let fleet = Fleet::on(store);
    let running = fleet.replica();
    drop_when_lost!(running.keeper.mutex("other").lock().await.unwrap());
    let refused_writes = running.link.on(mark_writes()).refuse(Refusal::OutOfMemory);
    let _run = working(&running.job, secs(1));
    refused_writes.fired().await;

    let report = running.keeper.close_within(secs(10)).await;
    assert_eq!(report.freed, ["job", "other"]);
}

#[test(paused, model = STORES)]
async fn a_success_is_recorded_after_an_outage_that_the_lock_outlasts(store: Store) {
    let fleet = Fleet::on(store);
    let replica = fleet.replica();
    let work = |_| succeeding(async { replica.link.partition_for(secs(15)) });
    assert_eq!(replica.job.run(work).await.unwrap(), Some(()));
    assert!(!runs(&fleet.replica().job).await.unwrap());
}

#[test(paused, model = STORES)]
async fn a_success_that_cannot_be_recorded_says_that_it_may_run_again(store: Store) {
    // The write of the mark meets this fault, or with `None` a partition. The call ends within `longest`, which is
    // about five minutes unless the refusal is a lasting one.
    for (fault, longest) in [
        (None, secs(302)),
        // The renewals succeed in these, so the lock would last for good.
        (Some(Fault::Refuse(Refusal::OutOfMemory)), secs(301)),
        (Some(Fault::Refuse(Refusal::Permission)), secs(1)),
    ] {
        let fleet = Fleet::on(store);
        let replica = fleet.replica();
        let fail = async {
            match fault {
                Some(fault) => drop(replica.link.on(mark_writes()).inject(fault)),
                None => replica.link.partition(),
            }
        };

        let (result, took) = timed(replica.job.run(|_| succeeding(fail))).await;
        let error = result.unwrap_err();

        assert_matches!(error, Error::Unrecorded { .. });
        assert!(error.to_string().contains("has finished, but may run again"), "{error}");
        assert_eq!(error.effect(), Effect::Possible);
        assert!(!error.is_retryable());
        assert!(took <= longest, "{fault:?}: {took:?}");
        assert!(runs(&fleet.replica().job).await.unwrap());
    }
}

#[test(paused, model = STORES)]
async fn a_mark_that_arrives_after_its_lock_was_lost_leaves_the_next_run_alone(store: Store) {
    let fleet = Fleet::on(store);
    let first = fleet.replica();
    let second = fleet.replica();

    // The write arrives after the default lease has ended, in the middle of the second replica's run.
    let _late = first.link.on(mark_writes()).inject(Fault::DelayRequest(secs(40)));

    let _recording = working(&first.job.max_hold(secs(5)), Duration::ZERO);
    sleep(secs(1)).await;

    let outlasting = |_| succeeding(sleep(secs(60)));
    assert_eq!(second.job.run(outlasting).await.unwrap(), Some(()));
    assert!(!runs(&fleet.replica().job).await.unwrap());
}

#[test(paused, model = STORES)]
async fn a_run_that_is_recorded_while_its_keeper_closes_has_succeeded(store: Store) {
    let fleet = Fleet::on(store);
    let replica = fleet.replica();
    let slow_write = replica.link.on(mark_writes()).inject(Fault::DelayRequest(ms(300)));
    let run = working(&replica.job, secs(1));
    slow_write.fired().await;

    assert_eq!(replica.keeper.close_within(secs(2)).await.freed, ["job"]);
    assert!(run.await.unwrap().unwrap());
}

/// `carry` calls its closure at once, and that may already be the work.
#[test(paused, model = STORES)]
async fn work_does_not_start_if_the_lock_was_lost_while_the_mark_was_read(store: Store) {
    let fleet = Fleet::on(store);
    let replica = fleet.replica();

    // The read that decides whether the work may start is answered only after `max_hold`.
    let deciding_reads = Matcher::requests().when(|call| {
        call.detail.contains("ReadMark(Current)") || (call.kind == CallKind::Read && call.detail.contains("durable"))
    });
    replica.link.on(deciding_reads).inject(Fault::DelayReply(ms(1_500)));

    let job = replica.job.max_hold(secs(1));
    let mut has_started = false;
    let call = job.carry(|_| {
        has_started = true;
        succeeding(async {})
    });

    assert_lost!(call.await, lockkeeper::LossReason::MaxHoldReached);
    assert!(!has_started);
}

/// The first replica has read the old mark. Its write arrives only after another replica has started.
#[test(paused, model = STORES)]
async fn at_most_once_does_not_start_after_its_lock_was_lost(store: Store) {
    let fleet = Fleet::on(store);
    let [slow, other] = [(); 2].map(|()| fleet.replica());
    let write = slow.link.on(mark_writes()).hold_requests();
    let first = working(&slow.job.at_most_once().lease(Lease::fixed(secs(5))), secs(1));
    write.fired().await;

    assert!(runs(&other.job.at_most_once()).await.unwrap());

    write.release();
    let ended = first.await.unwrap();
    assert!(ended.as_ref().is_err_and(Error::is_lost), "{ended:?}");
}

#[test(paused, model = STORES)]
async fn at_most_once_warns_if_it_may_have_left_a_mark_without_a_run(store: Store) {
    let fleet = Fleet::on(store);
    let warnings = Warnings::collect();
    let replica = fleet.replica();
    let _write = replica.link.on(mark_writes()).hold_replies();

    runs(&replica.job.at_most_once().lease(Lease::fixed(secs(1))))
        .await
        .unwrap_err();

    assert!(!runs(&fleet.replica().job).await.unwrap());
    assert_eq!(warnings.count("may count as run"), 1);
}

/// Two replicas call for the same time. One runs the work, and the other must time out instead of running it again.
#[test(paused, model = STORES)]
async fn at_most_once_does_not_start_again_after_a_run_that_outlasts_its_mark(store: Store) {
    let fleet = Fleet::on(store);

    // A mark of this schedule lasts ten minutes, and the work takes eleven.
    let calls = [(); 2].map(|()| {
        let job = fleet.replica().keeper.job("job").once_per(secs(60));
        working(&job.at_most_once().max_wait(secs(3_600)), secs(660))
    });

    let results: Vec<_> = join_all(calls).await.into_iter().map(Result::unwrap).collect();
    assert_matches!(
        results[..],
        [Ok(true), Err(Error::TimedOut { .. })] | [Err(Error::TimedOut { .. }), Ok(true)],
        "{results:?}"
    );
}

#[test(paused, model = STORES)]
async fn a_late_write_does_not_lower_the_mark(store: Store) {
    let fleet = Fleet::on(store);
    let replica = fleet.replica();
    let late = replica.link.on(mark_writes()).nth(1).hold_requests();

    // The first write of the mark for hour 0 is held back, and arrives only after the mark for hour 1.
    assert!(runs(&replica.job).await.unwrap());
    assert!(runs(&replica.job.clone().due(hour(1))).await.unwrap());

    late.release();
    sleep(secs(1)).await;
    assert_eq!(replica.keeper.inspect("job").await.unwrap().mark, Some(hour(1)));
}

/// Here the late write is still answered, so its replica goes on to remove the older marks.
#[test(paused, model = STORES)]
async fn the_clean_up_after_a_late_write_keeps_a_higher_mark(store: Store) {
    let fleet = Fleet::on(store);
    let slow = fleet.replica();
    let next = fleet.replica();
    let late = slow.link.on(mark_writes()).nth(1).hold_requests();
    let slow_run = working(&slow.job, Duration::ZERO);
    late.fired().await;

    next.keeper.force_unlock("job").await.unwrap();
    assert!(runs(&next.job.due(hour(1))).await.unwrap());

    late.release();
    drop(slow_run.await);
    sleep(secs(1)).await;

    assert_eq!(next.keeper.inspect("job").await.unwrap().mark, Some(hour(1)));
}

/// The servers measure the time, so a mark from a clock that is years ahead expires like any other.
#[test(paused, model = STORES)]
async fn a_mark_expires_after_three_periods_and_not_before_ten_minutes(store: Store) {
    for (period, ttl) in [(secs(1), secs(600)), (secs(900), secs(2_700))] {
        let fleet = Fleet::on(store);
        let job = fleet.replica().keeper.job("job").once_per(period).due(hour(0));

        // This run leaves a mark far in the future, which fails the calls for hour 0 until it expires.
        assert!(runs(&job.clone().due(hour(1_000_000))).await.unwrap());

        sleep(ttl - ms(100)).await;
        assert_matches!(runs(&job).await, Err(Error::MarkInFuture { .. }));

        sleep(ms(200)).await;
        assert!(runs(&job).await.unwrap());
        assert!(!runs(&job).await.unwrap());
    }
}

#[test(paused, model = Flavour::ALL)]
async fn a_store_with_sessions_keeps_one_mark_through_a_crash(flavour: Flavour) {
    let network = Network::new();
    let model = SessionModel::new(&network, flavour);
    let keeper = model.keeper(&network.link(), Keeper::builder());

    for number in 0..5 {
        let job = hourly(&keeper, "job").due(hour(number));
        assert!(runs(&job).await.unwrap());
        model.crash();
        model.restart();
        assert!(!runs(&job).await.unwrap());
        assert_eq!(model.entries("job:lockkeeper_mark").len(), 1);
    }

    // Only a read that no failover can take back may let the work start.
    let durable_reads = Matcher::kind(CallKind::Read)
        .named("job:lockkeeper_mark")
        .containing("durable");
    assert_eq!(network.count(&durable_reads), 5);
}
