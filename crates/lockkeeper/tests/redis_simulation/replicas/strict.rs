//! With `replicas=N`, a missing replica is an outage like any other.

use std::assert_matches;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use lockkeeper::{Error, HoldState, Polling, TryUpgradeError};
use tokio::time::sleep;

use super::Replicas::{Off, Strict};
use super::{assert_unconfirmed, client, replicated, stall_replica, wait_for_replica};
use crate::fixture::{
    Client, MASTER, Model, REPLICA, RESPONSE_TIMEOUT, ROUND_TRIP, UNREACHABLE_AFTER, Warnings, in_virtual_time,
    is_acquire, locking, ms, secs, soon, spawn, timed, within_an_hour,
};

const OUTAGE: Duration = secs(15);

fn strict_client(model: &Model) -> Client {
    model.connect_lazy(Strict.parameter())
}

#[test]
fn each_call_gives_up_at_its_own_time_and_names_the_replicas() {
    for (wait, earliest, latest) in [
        (Some(Duration::ZERO), RESPONSE_TIMEOUT, 2 * RESPONSE_TIMEOUT),
        (Some(ms(300)), ms(300), ms(300)),
        (Some(secs(40)), secs(40), secs(40)),
        (None, UNREACHABLE_AFTER, UNREACHABLE_AFTER + secs(2)),
    ] {
        in_virtual_time(async {
            let model = replicated();
            stall_replica(&model);
            let mutex = strict_client(&model).mutex("a");
            let mutex = wait.map_or_else(|| mutex.clone(), |wait| mutex.clone().max_wait(wait));

            let (result, took) = timed(mutex.lock()).await;
            assert_unconfirmed(&result.unwrap_err());
            assert!(earliest <= took && took <= latest, "{wait:?}: {took:?}");

            sleep(ROUND_TRIP * 3).await;
            assert_eq!(model.keys_of_objects(MASTER), [""; 0], "{wait:?}");
            assert_eq!(model.channels(MASTER), [""; 0], "{wait:?}");
        });
    }
}

#[test(paused)]
async fn waiters_outlast_the_outage_with_one_doomed_grant_each() {
    let model = replicated();
    let stall = stall_replica(&model);
    let clients = [(); 5].map(|()| strict_client(&model));
    let lock = |client: &Client, wait| {
        let mutex = client.mutex("a").max_wait(wait);
        spawn(async move { mutex.lock().await?.unlock().await })
    };
    let impatient = clients.each_ref().map(|client| lock(client, secs(12)));
    let patient = clients.each_ref().map(|client| lock(client, secs(90)));

    sleep(secs(7)).await;
    let settled = model.now();
    for result in join_all(impatient).await {
        assert_unconfirmed(&result.unwrap().unwrap_err());
    }
    sleep(secs(50)).await;
    assert_eq!(model.count_since(settled, |request| is_acquire(request, "a")), 0);
    assert!(!model.has(MASTER, "a"));

    model.end(stall);
    wait_for_replica(&model, REPLICA).await;
    let (results, took) = timed(join_all(patient)).await;
    assert!(results.into_iter().all(|result| result.unwrap().is_ok()));
    assert!(took <= ms(1_500), "{took:?}");
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Ordinary,
    Fair,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Connections {
    Stay,
    AreReset,
}

#[test(paused, model = [
    (Order::Ordinary, Connections::Stay), (Order::Ordinary, Connections::AreReset),
    (Order::Fair, Connections::Stay), (Order::Fair, Connections::AreReset),
])]
async fn waiters_behind_a_real_holder_are_served_in_order((order, connections): (Order, Connections)) {
    let model = replicated();
    let mutex = || match order {
        Order::Ordinary => strict_client(&model).mutex("a"),
        Order::Fair => strict_client(&model).fair_mutex("a"),
    };
    let held = mutex().lock().await.unwrap();
    let stall = stall_replica(&model);

    let mut waiting = Vec::new();
    for _ in 0..3 {
        waiting.push(locking(&mutex()));
        sleep(OUTAGE / 3).await;
        if connections == Connections::AreReset {
            model.kill_clients(MASTER);
        }
    }
    model.end(stall);
    sleep(secs(1)).await;
    held.unlock().await.unwrap();

    let mut positions = Vec::new();
    let numbered = waiting.into_iter().zip(0..).map(async |(call, at)| (call.await, at));
    let mut waiting: FuturesUnordered<_> = numbered.collect();
    while let Some((served, position)) = soon("the next waiter", waiting.next()).await {
        positions.push(position);
        served.unwrap().unwrap().0.unlock().await.unwrap();
    }

    // The waiters of an ordinary mutex queue anew in the order in which they reconnect.
    let may_reorder = (order, connections) == (Order::Ordinary, Connections::AreReset);
    assert!(positions.is_sorted() || may_reorder, "{positions:?}");
}

#[test(paused)]
async fn a_busy_reply_stays_busy_beside_doomed_grants() {
    let model = replicated();
    let [holder, caller] = [(); 2].map(|()| strict_client(&model));
    let _held = holder.mutex("held").lock().await.unwrap();
    let _other_reader = holder.rwlock("read").read().await.unwrap();
    let reader = caller.rwlock("read").read().await.unwrap();

    stall_replica(&model);
    let _doomed = locking(&caller.mutex("free").max_wait(OUTAGE));
    sleep(secs(3)).await;

    let polling = caller.mutex("held").polling(Polling::every(ms(200)).attempts(4));
    let (result, took) = timed(polling.lock()).await;
    assert_matches!(result, Err(Error::AttemptsExhausted { .. }));
    // The last attempt shares its connection with a `WAIT` for the doomed grant.
    let full_wait = RESPONSE_TIMEOUT / 2;
    assert!(took <= secs(1) + full_wait, "{took:?}");

    let TryUpgradeError { guard, error, .. } = reader.try_upgrade().await.unwrap_err();
    assert_matches!(error, Error::Busy { .. });
    assert_eq!(guard.state(), HoldState::Held);
}

#[test(paused)]
async fn a_waiter_that_is_killed_in_the_outage_takes_no_permits_with_it() {
    let model = replicated();
    let waiter = strict_client(&model);
    let permits = waiter.counting_semaphore("seats").max_wait(secs(90));
    permits.try_set_permits(3).await.unwrap();

    stall_replica(&model);
    let waiting = spawn(async move { permits.acquire().await.map(drop) });
    sleep(secs(45)).await;
    assert!(!waiting.is_finished());

    model.kill(waiter.process);
    let seats = client(&model, Off).await.counting_semaphore("seats");
    assert_eq!(seats.available_permits().await.unwrap(), 3);
}

#[test(paused)]
async fn a_standby_reports_no_recovery_before_the_replica_is_back() {
    let warnings = Warnings::collect();
    let model = replicated();
    let stall = stall_replica(&model);
    let candidates = [(); 4].map(|()| strict_client(&model).election("leader").stand().unwrap());
    for candidate in &candidates {
        assert_unconfirmed(&within_an_hour(candidate.next_error()).await);
    }

    for _ in 0..1_200 {
        sleep(ms(100)).await;
        assert!(candidates.iter().all(|one| one.time_since_served().is_none()));
    }
    let about_the_outage = warnings.total() - warnings.count("without a password");
    assert!(about_the_outage <= candidates.len(), "{about_the_outage}");

    model.end(stall);
    wait_for_replica(&model, REPLICA).await;
    sleep(secs(4)).await;
    let standbys = candidates.iter().filter(|one| one.time_since_served().is_some());
    assert_eq!(standbys.count(), candidates.len() - 1);
}
