//! A job's period is stored before its caller gets the guard, and only stays if the caller got it.

use std::time::{Duration, Instant};

use lockkeeper::{JobLock, Keeper, Unlocked};
use lockkeeper_testkit::{Relay, wait_until};

use super::{PATIENCE, enqueue};
use crate::fixture::{SessionStore, Site, spawn};

/// Part of the request that stores a period.
const PERIOD: &str = "cool";

const HOUR: Duration = Duration::from_secs(3_600);

/// A keeper that reaches the shared server directly, and an hourly job of one that uses the relay.
async fn observer_and_job(store: SessionStore, session_timeout: &str) -> (Keeper, JobLock, Relay) {
    let site = Site::on(store).await;
    let runner = site.relayed(&format!("session-timeout={session_timeout}")).await;
    (
        site.keeper().await,
        runner.job_lock("a").at_least(HOUR).wait(PATIENCE),
        site.relay,
    )
}

async fn wait_until_free(observer: &Keeper) {
    wait_until("a free name", PATIENCE, async || {
        let found = observer.inspect("a").await.unwrap();
        found.kind.is_none().then_some(()).ok_or(found)
    })
    .await;
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_run_whose_session_ends_keeps_its_period(store: SessionStore) {
    let (observer, job, relay) = observer_and_job(store, "4s").await;
    let _run = job.try_start().await.unwrap().unwrap();
    relay.hold();
    let has_ended = async || !observer.inspect("a").await.unwrap().is_held();
    wait_until("the end of the session", PATIENCE, has_ended).await;
    assert!(observer.job_lock("a").try_start().await.unwrap().is_none());
    let left = observer.inspect("a").await.unwrap().cooldown.unwrap();
    assert!(HOUR / 2 < left && left < HOUR, "{left:?}");
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_grant_that_reached_no_caller_leaves_no_period(store: SessionStore) {
    // The last fault lasts until the session has ended, so that another session must remove the period.
    for (holds_request, session_timeout) in [(true, "5m"), (false, "5m"), (false, "4s")] {
        let (observer, job, relay) = observer_and_job(store, session_timeout).await;
        if holds_request {
            relay.hold_requests_from(PERIOD);
        } else {
            relay.hold_replies_from(PERIOD);
        }
        let keeps_keeper = job.clone();
        let call = spawn(async move { job.try_start().await });
        wait_until("the period's request", PATIENCE, async || relay.held_bytes() > 0).await;
        call.abort();
        assert!(call.await.unwrap_err().is_cancelled());
        if session_timeout == "4s" {
            relay.hold();
            let has_ended = async || !observer.inspect("a").await.unwrap().is_held();
            wait_until("the end of the session", PATIENCE, has_ended).await;
        }
        relay.strand();
        wait_until_free(&observer).await;
        // A request that was held back arrives now, ahead of those of the next run.
        relay.release();
        let run = keeps_keeper.try_start().await.unwrap().expect("no run has started");
        // A short session may be lost again on a slow machine.
        drop(run.abandon().await);
        wait_until_free(&observer).await;
    }
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_lost_reply_to_storing_the_period_still_starts_the_run(store: SessionStore) {
    let (observer, job, relay) = observer_and_job(store, "5m").await;
    relay.hold_replies_from(PERIOD);
    let lose_reply = async {
        wait_until("the reply", PATIENCE, async || relay.held_bytes() > 0).await;
        relay.strand();
    };
    let (run, ()) = tokio::join!(job.try_start(), lose_reply);
    run.unwrap().expect("no other run").abandon().await.unwrap();
    wait_until_free(&observer).await;
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_waiter_that_queued_before_the_run_respects_its_period(store: SessionStore) {
    let (observer, job, _relay) = observer_and_job(store, "5m").await;
    let (period, held) = (Duration::from_secs(2), observer.fair_mutex("a").lock().await.unwrap());
    let run = spawn(async move { job.at_least(period).run(async |_| ()).await });
    let is_queued = async || observer.inspect("a").await.unwrap().waiting.len() == 1;
    wait_until("the job's entry", PATIENCE, is_queued).await;
    let (waiter, before) = (enqueue(&observer, "a").await, Instant::now());
    assert_eq!(held.unlock().await, Ok(Unlocked::Freed));
    drop(waiter.await.unwrap().unwrap());
    assert!(before.elapsed() >= period, "{:?}", before.elapsed());
    assert!(run.await.unwrap().unwrap().is_some());
}
