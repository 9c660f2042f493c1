//! With `replicas=N`, a missing replica is an outage like any other.

use std::assert_matches;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use lockkeeper::{Error, HoldState, Polling, TryUpgradeError};
use tokio::time::sleep;

use super::{STRICT, assert_unconfirmed, client, replicated};
use crate::fixture::{
    RESPONSE_TIMEOUT, UNREACHABLE_AFTER, Warnings, acquires, locking, ms, secs, soon, spawn, timed, within_an_hour,
};

const OUTAGE: Duration = secs(15);

#[test(paused)]
async fn each_call_gives_up_at_its_own_time_and_names_the_replicas() {
    for (wait, earliest, latest) in [
        (Some(Duration::ZERO), RESPONSE_TIMEOUT, 2 * RESPONSE_TIMEOUT),
        (Some(ms(300)), ms(300), ms(300)),
        (Some(secs(40)), secs(40), secs(40)),
        (None, UNREACHABLE_AFTER, UNREACHABLE_AFTER + secs(2)),
    ] {
        let redis = replicated();
        redis.server().stall_replica();
        let mutex = client(&redis, STRICT).mutex("a");
        let mutex = wait.map_or_else(|| mutex.clone(), |wait| mutex.clone().max_wait(wait));

        let (result, took) = timed(mutex.lock()).await;
        assert_unconfirmed(&result.unwrap_err());
        assert!(earliest <= took && took <= latest, "{wait:?}: {took:?}");
        redis.assert_nothing_left().await;
    }
}

#[test(paused)]
async fn waiters_outlast_the_outage_with_one_doomed_grant_each() {
    let redis = replicated();
    redis.server().stall_replica();
    let clients = [STRICT; 5].map(|replicas| client(&redis, replicas));
    let lock = |client: &crate::fixture::Client, wait| {
        let mutex = client.mutex("a").max_wait(wait);
        spawn(async move { mutex.lock().await?.unlock().await })
    };
    let impatient = clients.each_ref().map(|client| lock(client, secs(12)));
    let patient = clients.each_ref().map(|client| lock(client, secs(90)));

    sleep(secs(7)).await;
    redis.network.clear_log();
    for result in join_all(impatient).await {
        assert_unconfirmed(&result.unwrap().unwrap_err());
    }
    sleep(secs(50)).await;
    assert_eq!(redis.network.count(&acquires("a")), 0);
    assert!(!redis.server().exists("a"));

    redis.server().connect_replica();
    let (results, took) = timed(join_all(patient)).await;
    assert!(results.into_iter().all(|result| result.unwrap().is_ok()));
    assert!(took <= ms(1_500), "{took:?}");
}

#[test(paused)]
async fn waiters_behind_a_real_holder_are_served_in_order() {
    for (is_fair, resets_connections) in [(false, false), (false, true), (true, false), (true, true)] {
        let redis = replicated();
        let mutex = || {
            let client = client(&redis, STRICT);
            if is_fair {
                client.fair_mutex("a")
            } else {
                client.mutex("a")
            }
        };
        let held = mutex().lock().await.unwrap();
        redis.server().stall_replica();

        let mut waiting = Vec::new();
        for _ in 0..3 {
            waiting.push(locking(&mutex()));
            sleep(OUTAGE / 3).await;
            if resets_connections {
                redis.server().restart_with_data();
            }
        }
        redis.server().connect_replica();
        sleep(secs(1)).await;
        held.unlock().await.unwrap();

        let mut order = Vec::new();
        let mut waiting =
            FuturesUnordered::from_iter(waiting.into_iter().zip(0..).map(async |(call, at)| (call.await, at)));
        while let Some((served, position)) = soon("the next waiter", waiting.next()).await {
            order.push(position);
            served.unwrap().unwrap().0.unlock().await.unwrap();
        }

        // The waiters of an ordinary mutex queue anew in the order in which they reconnect.
        assert!(order.is_sorted() || (resets_connections && !is_fair), "{order:?}");
    }
}

#[test(paused)]
async fn a_busy_reply_stays_busy_beside_doomed_grants() {
    let redis = replicated();
    let [holder, caller] = [STRICT; 2].map(|replicas| client(&redis, replicas));
    let _held = holder.mutex("held").lock().await.unwrap();
    let _other_reader = holder.rwlock("read").read().await.unwrap();
    let reader = caller.rwlock("read").read().await.unwrap();

    redis.server().stall_replica();
    let _doomed = locking(&caller.mutex("free").max_wait(OUTAGE));
    sleep(secs(3)).await;

    let polling = caller.mutex("held").polling(Polling::every(ms(200)).attempts(4));
    let (result, took) = timed(polling.lock()).await;
    assert_matches!(result, Err(Error::AttemptsExhausted { .. }));
    assert!(took <= secs(1), "{took:?}");

    let TryUpgradeError { guard, error, .. } = reader.try_upgrade().await.unwrap_err();
    assert_matches!(error, Error::Busy { .. });
    assert_eq!(guard.state(), HoldState::Held);
}

#[test(paused)]
async fn a_waiter_that_is_killed_in_the_outage_takes_no_permits_with_it() {
    let redis = replicated();
    let waiter = client(&redis, STRICT);
    let permits = waiter.counting_semaphore("seats").max_wait(secs(90));
    permits.try_set_permits(3).await.unwrap();

    redis.server().stall_replica();
    let waiting = spawn(async move { permits.acquire().await.map(drop) });
    sleep(secs(45)).await;
    assert!(!waiting.is_finished());

    waiter.link.crash();
    assert_eq!(redis.server().text("seats").as_deref(), Some("3"));
}

#[test(paused)]
async fn a_standby_reports_no_recovery_before_the_replica_is_back() {
    let warnings = Warnings::collect();
    let redis = replicated();
    redis.server().stall_replica();
    let candidates = [STRICT; 4].map(|replicas| client(&redis, replicas).election("leader").stand().unwrap());
    for candidate in &candidates {
        assert_unconfirmed(&within_an_hour(candidate.next_error()).await);
    }

    for _ in 0..1_200 {
        sleep(ms(100)).await;
        assert!(
            candidates
                .iter()
                .all(|candidate| candidate.time_since_served().is_none())
        );
    }
    assert!(warnings.total() <= candidates.len());

    redis.server().connect_replica();
    sleep(secs(4)).await;
    let standbys = candidates.iter().filter(|one| one.time_since_served().is_some());
    assert_eq!(standbys.count(), candidates.len() - 1);
}
