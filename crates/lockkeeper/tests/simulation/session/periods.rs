//! A job's period is stored before its caller gets the guard, and only stays if the caller got it.

use std::time::Duration;

use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{HoldState, Unlocked};
use tokio::time::{Instant, sleep};

use super::*;
use crate::fixture::{ROUND_TRIP, Started, ms, secs, spawn, until};

const HOUR: Duration = secs(3_600);

fn periods() -> Matcher {
    Matcher::kind(CallKind::Cooldown)
}

/// etcd removes a cooldown itself. Elsewhere the waiter's timer fires, and it reads, removes the cooldown and reads.
fn grant_delay(flavour: Flavour) -> Duration {
    if flavour == Etcd {
        Duration::ZERO
    } else {
        ms(1) + ROUND_TRIP * 3
    }
}

#[test(paused, model = Flavour::ALL)]
async fn a_run_whose_session_ends_keeps_its_period(flavour: Flavour) {
    let site = Site::on(flavour);
    let (runner, observer) = (site.process_for(secs(4)).await, site.process().await);
    let run = runner
        .job_lock("a")
        .at_least(HOUR)
        .try_start()
        .await
        .unwrap()
        .started()
        .unwrap();
    runner.link.partition();
    sleep(secs(5) - ROUND_TRIP).await;
    assert_eq!(observer.inspect("a").await.unwrap().cooldown, Some(HOUR - secs(5)));
    assert!(matches!(run.state(), HoldState::Lost(_)));
    assert!(observer.job_lock("a").try_start().await.unwrap().is_skipped());
    assert_eq!(site.roles("a"), ["cooldown"]);
}

#[test(paused, model = Flavour::ALL)]
async fn a_grant_that_reached_no_caller_leaves_no_period(flavour: Flavour) {
    // After a session's end, another session must remove the period.
    for (holds_request, ends_session) in [(true, false), (false, false), (false, true)] {
        let site = Site::on(flavour);
        let runner = site.process_for(secs(if ends_session { 4 } else { 300 })).await;
        let (job, faults) = (runner.job_lock("a").at_least(HOUR), runner.link.on(periods()).nth(1));
        let held = if holds_request {
            faults.hold_requests()
        } else {
            faults.hold_replies()
        };
        tokio::select! {
            run = job.try_start() => panic!("{run:?}"),
            () = async { held.fired().await; sleep(ROUND_TRIP).await } => {}
        }
        if ends_session {
            runner.link.partition();
            until("the end of the session", || site.roles("a") == ["cooldown"]).await;
            runner.link.heal();
        }
        site.is_without("a").await;
        // A request that was held back arrives now.
        held.release();
        site.network.settled().await;
        assert_eq!(site.roles("a"), [""; 0]);
        let run = job.try_start().await.unwrap().started().expect("no run has started");
        assert_eq!(run.abandon().await, Ok(Unlocked::Freed));
        assert_eq!(site.roles("a"), [""; 0]);
    }
}

#[test(paused, model = Flavour::ALL)]
async fn a_lost_reply_to_storing_the_period_still_starts_the_run(flavour: Flavour) {
    let site = Site::on(flavour);
    let runner = site.process().await;
    runner.link.on(periods()).swallow_reply_then_reset();
    let run = runner.job_lock("a").at_least(HOUR).max_wait(secs(60)).try_start().await;
    let run = run.unwrap().started().expect("no other run");
    assert_eq!(
        (runner.link.count(&commits("a")), runner.link.count(&periods())),
        (1, 2)
    );
    run.abandon().await.unwrap();
    assert_eq!(site.roles("a"), [""; 0]);
}

#[test(paused, model = Flavour::ALL)]
async fn a_waiting_mutex_respects_the_cooldown_of_a_job(flavour: Flavour) {
    let site = Site::on(flavour);
    let (runner, other) = (site.process().await, site.process().await);
    let run = runner.job_lock("a").at_least(secs(2)).try_start().await;
    let (started, waiter) = (Instant::now(), site.enqueue(&other, "a").await);
    run.unwrap().started().unwrap().unlock().await.unwrap();
    let (_, granted) = waiter.await.unwrap().unwrap();
    assert_eq!(granted - started, secs(2) + grant_delay(flavour));
}

#[test(paused, model = Flavour::ALL)]
async fn a_waiter_that_queued_before_the_run_respects_its_period(flavour: Flavour) {
    let site = Site::on(flavour);
    let (runner, other) = (site.process().await, site.process().await);
    let held = other.fair_mutex("a").lock().await.unwrap();
    let job = runner.job_lock("a").at_least(secs(2)).max_wait(secs(60));
    let run = spawn(async move { job.run(async |_| Ok::<_, lockkeeper::Error>(Instant::now())).await });
    until("the job's entry", || site.roles("a") == ["mutex", "job"]).await;
    let waiter = site.enqueue(&other, "a").await;
    assert_eq!(held.unlock().await, Ok(Unlocked::Freed));
    let (_, granted) = waiter.await.unwrap().unwrap();
    let started = run.await.unwrap().unwrap().expect("a run");
    assert_eq!(granted - started, secs(2) + grant_delay(flavour));
}
