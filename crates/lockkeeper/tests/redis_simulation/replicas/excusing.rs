//! By default, locks go on while a replica is missing, and cost little while none is.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{HoldState, Lease};
use lockkeeper_redis_model::{Fault, Request};
use tokio::time::sleep;

use super::Replicas::{self, Automatic, Off, Strict};
use super::{
    assert_unconfirmed, client, fault_times, kill_replica, load_scripts, replicated, stall_replica, wait_for_replica,
};
use crate::fixture::story::is_handshake;
use crate::fixture::{
    MASTER, REPLICA, ROUND_TRIP, Warnings, duration_of, in_virtual_time, is_acquire, locking, ms, secs, timed,
    wait_until,
};

/// How long a keeper's first acquire needs to open the connection for writes that replicas confirm.
const HANDSHAKE: Duration = ROUND_TRIP.saturating_mul(3);

#[test(paused, model = [Automatic, Strict])]
async fn grants_share_one_wait_and_a_busy_reply_needs_no_round(replicas: Replicas) {
    let model = replicated();
    load_scripts(&model).await;
    let first = client(&model, replicas).await;
    let mutexes: Vec<_> = (0..50).map(|number| first.mutex(format!("row:{number}"))).collect();

    let (guards, took) = timed(join_all(mutexes.iter().map(async |mutex| mutex.lock().await.unwrap()))).await;
    // One `WAIT` travels with the first scripts. The acquires that need a second script share the next.
    assert_matches!(model.count(&first, "WAIT"), 1 | 2);
    // Each `WAIT` also takes a round trip to the replica.
    assert!(took <= HANDSHAKE + ROUND_TRIP * (3 + 2), "{took:?}");

    let second = client(&model, replicas).await;
    assert!(second.mutex("row:0").try_lock().await.unwrap_err().is_busy());
    assert_eq!(
        model.count(&second, "WAIT"),
        1,
        "only the one that travels with the try"
    );
    drop(guards);
}

#[test(paused)]
async fn a_healthy_master_needs_no_voter_and_an_idle_keeper_asks_nothing_about_replicas() {
    let model = replicated();
    let client = client(&model, Automatic).await;
    let began = model.now();

    for _ in 0..30 {
        client.mutex("a").lock().await.unwrap().unlock().await.unwrap();
        sleep(ms(100)).await;
    }
    let count = |command| model.count_since(began, |request| request.is(command));
    // A handshake sends `ROLE` too.
    let censuses = count("ROLE") - model.count_since(began, is_handshake);
    assert_eq!(censuses, 2);
    assert_eq!(count("SENTINEL REPLICAS"), 3, "the first census asks each sentinel");
    assert_eq!(count("INFO replication"), 0, "each poll of the voters sends this");

    let idle_since = model.now();
    sleep(secs(60)).await;
    let asks_for_master = |request: &Request| {
        let questions = ["SENTINEL MASTER", "SENTINEL GET-MASTER-ADDR-BY-NAME"];
        questions.iter().any(|question| request.is(question))
    };
    let others = model.count_since(idle_since, |request| !asks_for_master(request));
    let process_records = model.count_since(idle_since, |request| request.is("SET"));
    assert_eq!(process_records, 1);
    assert_eq!(others, process_records);
}

#[test(paused)]
async fn a_replica_that_has_been_dead_for_a_while_is_excused_without_a_pause() {
    let model = replicated();
    load_scripts(&model).await;
    kill_replica(&model);
    sleep(secs(4)).await;
    let client = client(&model, Automatic).await;

    for call in 0..50 {
        let (guard, took) = timed(client.mutex("a").try_lock()).await;
        let connecting = if call == 0 { HANDSHAKE } else { Duration::ZERO };
        assert!(took <= connecting + ROUND_TRIP * 3, "{call}: {took:?}");
        guard.unwrap().unlock().await.unwrap();
        sleep(ms(700)).await;
    }
    assert_eq!(model.count(&client, "WAIT"), 1);
}

#[test(paused)]
async fn a_new_keeper_does_not_wait_long_for_a_replica_that_has_been_silent() {
    let model = replicated();
    stall_replica(&model);
    sleep(secs(5)).await;

    let (guard, took) = timed(model.connect_lazy("").mutex("a").try_lock()).await;

    drop(guard.unwrap());
    assert!(took <= ms(250), "{took:?}");
}

/// The first attempt gives up after 1.75 s. Its retry has another connection, and so a whole `WAIT` of its own.
#[test]
fn a_try_outlasts_the_pause() {
    for fault in [stall_replica, kill_replica] {
        for fault_at in fault_times(5_000..6_000, 130) {
            in_virtual_time(async {
                let model = replicated();
                sleep(ms(fault_at)).await;
                fault(&model);

                let (guard, took) = timed(model.connect_lazy("").mutex("a").try_lock()).await;

                drop(guard.unwrap());
                assert!(secs(2) <= took && took <= ms(2_800), "{fault_at}: {took:?}");
            });
        }
    }
}

/// Each keeper waits for the replica while it has the lock, so their pauses would add up.
#[test(paused)]
async fn a_fleet_on_one_mutex_keeps_its_rate_beside_a_silent_replica() {
    let model = replicated();
    stall_replica(&model);

    let run = async |number: u64| {
        let mutex = model.connect_lazy("").mutex("a").max_wait(secs(10));
        let mut waits = Vec::new();
        sleep(ms(number * 5_000 / 16)).await;
        for _ in 0..10 {
            let next_call = sleep(secs(5));
            let (guard, waited) = timed(mutex.lock()).await;
            sleep(ms(100)).await;
            guard.unwrap().unlock().await.unwrap();
            waits.push(waited);
            next_call.await;
        }
        waits
    };

    for waits in join_all((0..16).map(run)).await {
        assert!(waits[3..].iter().all(|waited| *waited <= ms(150)), "{waits:?}");
    }
}

#[test(paused)]
async fn a_replica_that_keeps_confirming_late_causes_one_warning() {
    let warnings = Warnings::collect();
    let model = replicated();
    let client = client(&model, Automatic).await;

    for late in 1..=8 {
        let stall = stall_replica(&model);
        let locking = locking(&client.mutex("a"));
        sleep(ms(700)).await;
        model.end(stall);
        drop(locking.await.unwrap().unwrap());

        assert_eq!(warnings.count("confirms slowly"), usize::from(late >= 5));
    }
}

#[test]
fn a_silent_replica_costs_one_pause_and_no_hold() {
    for stalls_at in fault_times(9_000..11_000, 130) {
        in_virtual_time(async {
            let model = replicated();
            let holder = client(&model, Automatic).await;
            let caller = client(&model, Automatic).await;
            let held = holder.mutex("held").lock().await.unwrap();
            sleep(ms(stalls_at)).await;

            stall_replica(&model);
            let pause = duration_of(async { drop(caller.mutex("a").lock().await.unwrap()) }).await;
            assert!(secs(1) <= pause && pause <= secs(3), "{stalls_at}: {pause:?}");

            for second in 0..60 {
                sleep(secs(1)).await;
                let took = duration_of(async { drop(caller.mutex("a").try_lock().await.unwrap()) }).await;
                assert!(took <= ms(250), "{stalls_at}, after {second} s: {took:?}");
            }
            assert_eq!(held.state(), HoldState::Held);
        });
    }
}

#[test(paused)]
async fn nothing_is_granted_or_renewed_while_the_sentinels_are_silent_too() {
    let model = replicated();
    let dead_replica = kill_replica(&model);
    let client = client(&model, Automatic).await;
    let held = client.mutex("held").lock().await.unwrap();

    for sentinel in model.deployment.sentinels() {
        model.begin(Fault::Frozen(sentinel));
    }
    sleep(secs(2)).await;
    let error = client.mutex("a").try_lock().await.unwrap_err();
    assert_unconfirmed(&error);
    assert!(error.to_string().contains("too few sentinels"), "{error}");

    let (reason, _) = timed(held.lost()).await;
    assert!(reason.to_string().contains("replicas=0"), "{reason}");

    // The replica's own confirmation needs no sentinel.
    model.end(dead_replica);
    wait_for_replica(&model, REPLICA).await;
    client.mutex("a").try_lock().await.unwrap().unlock().await.unwrap();
}

#[test(paused, model = [Automatic, Strict])]
async fn the_receiver_of_a_remote_hand_off_has_it_confirmed(replicas: Replicas) {
    let model = replicated();
    // A holder that had to wait expects waiters, so its release hands the lock off at once.
    let earlier = client(&model, Off).await.mutex("a").lease(Lease::fixed(ms(200)));
    let _expiring = earlier.lock().await.unwrap();
    let held = client(&model, Off).await.mutex("a").lock().await.unwrap();
    wait_until("no subscriber", || model.channels(MASTER).is_empty()).await;

    let waiter = client(&model, replicas).await;
    let waiting = locking(&waiter.mutex("a"));
    model.wait_for_subscriber(MASTER, "a").await;
    sleep(ms(20)).await;
    let began = model.now();

    let stall = stall_replica(&model);
    held.unlock().await.unwrap();
    assert!(model.has(MASTER, "a"), "the release has handed the lock off");
    sleep(ms(500)).await;
    assert!(!waiting.is_finished());

    model.end(stall);
    let (guard, _) = waiting.await.unwrap().unwrap();
    assert_eq!(model.count_since(began, |request| is_acquire(request, "a")), 1);
    assert!(guard.remaining() > secs(28));
}
