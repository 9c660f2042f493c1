//! An embedded keeper that a test cuts off from its engine, and the loops that outlast that.

use std::assert_matches;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use lockkeeper::{Error, HoldState, Keeper, LossReason, ManualClock};
use tokio::time::{Instant, advance, sleep};

use crate::fixture::{HOUR, hourly, ms, runs, soon, spawn};

#[test(paused)]
async fn a_hold_outlasts_a_short_outage_and_is_lost_at_its_deadline() {
    let keeper = Keeper::embedded();
    let peer = keeper.embedded_peer().unwrap();
    let guard = keeper.mutex("seat").lock().await.unwrap();

    // No call follows this jump, so cutting the keeper off must first run the hour's renewals. The outage then lasts
    // for half of the default lease.
    advance(HOUR).await;
    keeper.set_embedded_reachable(false).unwrap();
    assert!(keeper.inspect("seat").await.unwrap_err().is_unreachable());
    sleep(ms(15_000)).await;

    keeper.set_embedded_reachable(true).unwrap();
    sleep(HOUR).await;
    assert_eq!(guard.state(), HoldState::Held);

    keeper.set_embedded_reachable(false).unwrap();
    let deadline = Instant::now() + guard.remaining();
    let reason = guard.lost().await;

    assert_matches!(&reason, LossReason::RenewalFailed(error) if error.is_unreachable());
    assert!(Instant::now() >= deadline);
    assert!(deadline.elapsed() <= ms(1));

    // The server keeps the lock a little longer than the holder trusts it.
    assert!(peer.mutex("seat").try_lock().await.unwrap_err().is_busy());
    drop(soon("the expiry", peer.mutex("seat").lock()).await.unwrap());
}

#[test(paused)]
async fn a_waiter_that_is_cut_off_is_not_handed_the_lock() {
    let keeper = Keeper::embedded();
    let peer = keeper.embedded_peer().unwrap();
    let guard = peer.mutex("seat").lock().await.unwrap();

    let mutex = keeper.mutex("seat");
    let waiter = spawn(async move { mutex.lock().await });
    sleep(ms(100)).await;

    keeper.set_embedded_reachable(false).unwrap();
    guard.unlock().await.unwrap();

    drop(peer.mutex("seat").try_lock().await.unwrap());
    assert!(waiter.await.unwrap().unwrap_err().is_unreachable());
}

#[test]
async fn both_loops_can_be_spawned_and_follow_a_manual_clock() {
    let clock = ManualClock::new();
    let keeper = Keeper::builder().clock(clock.clone()).embedded();

    let terms = Arc::new(Mutex::new(0));
    let own_terms = Arc::clone(&terms);
    let leader = tokio::spawn(keeper.election("leader").lead(async move |_hold| {
        *own_terms.lock().unwrap() += 1;
        pending::<Result<(), Error>>().await
    }));

    // The job is due at 60 s and at 120 s.
    let runs = Arc::new(Mutex::new(Vec::new()));
    let own_runs = Arc::clone(&runs);
    let job = tokio::spawn(keeper.job("job").cron("1,2 0 * * *", "UTC").repeat(async move |run| {
        tokio::task::yield_now().await;
        let due = run.due().duration_since(UNIX_EPOCH)?;
        own_runs.lock().unwrap().push(due.as_secs());
        anyhow::Ok(())
    }));

    // The outage from 45 s to 90 s ends the first term, and delays the first run.
    for is_reachable in [true, false, true] {
        keeper.set_embedded_reachable(is_reachable).unwrap();
        clock.advance(Duration::from_secs(45)).await;
    }

    assert_eq!(keeper.close().await.freed, ["leader"]);
    leader.await.unwrap().unwrap();
    job.await.unwrap().unwrap();

    assert_eq!(*terms.lock().unwrap(), 2);
    assert_eq!(runs.lock().unwrap().clone(), vec![60, 120]);
}

#[test(paused)]
async fn close_ends_a_job_call_that_cannot_read_its_mark() {
    let keeper = Keeper::embedded();
    let job = hourly(&keeper, "job").max_wait(HOUR);
    keeper.set_embedded_reachable(false).unwrap();

    let (ran, _) = tokio::join!(biased; soon("the end of the call", runs(&job)), keeper.close());

    assert_matches!(ran, Err(Error::Closed));
}
