//! By default, locks go on while a replica is missing, and cost little while none is.

use std::assert_matches;

use futures_util::future::join_all;
use lockkeeper::HoldState;
use lockkeeper::simulation::{CallKind, Matcher, ModelServer};
use tokio::time::sleep;

use super::{DEFAULT, STRICT, assert_unconfirmed, client, replicated, waits};
use crate::fixture::{ROUND_TRIP, Warnings, acquires, duration_of, locking, ms, secs, timed};

#[test(paused)]
async fn grants_share_one_wait_and_a_busy_reply_needs_none() {
    for replicas in [DEFAULT, STRICT] {
        let redis = replicated();
        let first = client(&redis, replicas);
        let mutexes: Vec<_> = (0..50).map(|number| first.mutex(&format!("row:{number}"))).collect();

        let (guards, took) = timed(join_all(mutexes.iter().map(async |mutex| mutex.lock().await.unwrap()))).await;
        // The first reply starts a round. Those that miss it share the next.
        let rounds = first.link.count(&waits());
        assert_matches!(rounds, 1 | 2);
        assert!(took <= ROUND_TRIP * 3, "{took:?}");

        let second = client(&redis, replicas);
        assert!(second.mutex("row:0").try_lock().await.unwrap_err().is_busy());
        assert_eq!(second.link.count(&waits()), 0);
        drop(guards);
    }
}

#[test(paused)]
async fn a_healthy_master_needs_no_voter_and_an_idle_keeper_asks_nothing() {
    let redis = replicated();
    let client = client(&redis, DEFAULT);
    for _ in 0..30 {
        client.mutex("a").lock().await.unwrap().unlock().await.unwrap();
        sleep(ms(100)).await;
    }
    assert_eq!(client.link.count(&Matcher::kind(CallKind::Poll)), 0);
    assert_eq!(client.link.count(&Matcher::kind(CallKind::Census)), 2);

    let sent = redis.network.sent();
    sleep(secs(60)).await;
    assert_eq!(redis.network.sent(), sent);
}

#[test(paused)]
async fn a_replica_that_has_been_dead_for_a_while_is_excused_without_a_pause() {
    let redis = replicated();
    redis.server().kill_replica();
    sleep(secs(4)).await;
    let client = client(&redis, DEFAULT);

    for _ in 0..50 {
        let (guard, took) = timed(client.mutex("a").try_lock()).await;
        assert!(took <= ROUND_TRIP * 3, "{took:?}");
        guard.unwrap().unlock().await.unwrap();
        sleep(ms(700)).await;
    }
    assert_eq!(client.link.count(&waits()), 1);
}

#[test(paused)]
async fn a_new_keeper_does_not_wait_long_for_a_replica_that_has_been_silent() {
    let redis = replicated();
    redis.server().stall_replica();
    sleep(secs(5)).await;

    let (guard, took) = timed(client(&redis, DEFAULT).mutex("a").try_lock()).await;
    drop(guard.unwrap());
    assert!(took <= ms(250), "{took:?}");
}

#[test(paused)]
async fn a_try_outlasts_the_pause() {
    for fault in [ModelServer::stall_replica, ModelServer::kill_replica] {
        for fault_at in (5_000..6_000).step_by(130) {
            let redis = replicated();
            sleep(ms(fault_at)).await;
            fault(redis.server());

            let (guard, took) = timed(client(&redis, DEFAULT).mutex("a").try_lock()).await;
            drop(guard.unwrap());
            assert!(secs(2) <= took && took <= ms(2_500), "{took:?}");
        }
    }
}

/// Each keeper waits for the replica while it has the lock, so their pauses would add up.
#[test(paused)]
async fn a_fleet_on_one_mutex_keeps_its_rate_beside_a_silent_replica() {
    let redis = replicated();
    redis.server().stall_replica();

    let run = async |number: u64| {
        let mutex = client(&redis, DEFAULT).mutex("a").max_wait(secs(10));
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
    let redis = replicated();
    let client = client(&redis, DEFAULT);

    for late in 1..=8 {
        redis.server().stall_replica();
        let locking = locking(&client.mutex("a"));
        sleep(ms(700)).await;
        redis.server().connect_replica();
        drop(locking.await.unwrap().unwrap());

        assert_eq!(warnings.count("confirms slowly"), usize::from(late >= 5));
    }
}

#[test(paused)]
async fn a_silent_replica_costs_one_pause_and_no_hold() {
    for stalls_at in (9_000..11_000).step_by(130) {
        let redis = replicated();
        let holder = client(&redis, DEFAULT);
        let caller = client(&redis, DEFAULT);
        let held = holder.mutex("held").lock().await.unwrap();
        sleep(ms(stalls_at)).await;

        redis.server().stall_replica();
        let pause = duration_of(async { drop(caller.mutex("a").lock().await.unwrap()) }).await;
        assert!(secs(1) <= pause && pause <= secs(3), "{pause:?}");

        for _ in 0..60 {
            sleep(secs(1)).await;
            let took = duration_of(async { drop(caller.mutex("a").try_lock().await.unwrap()) }).await;
            assert!(took <= ms(250), "{took:?}");
        }
        assert_eq!(held.state(), HoldState::Held);
    }
}

#[test(paused)]
async fn nothing_is_granted_or_renewed_while_the_sentinels_are_silent_too() {
    let redis = replicated();
    redis.server().kill_replica();
    let client = client(&redis, DEFAULT);
    let held = client.mutex("held").lock().await.unwrap();

    client.link.on(Matcher::kind(CallKind::Poll)).delay_replies(secs(5));
    sleep(secs(2)).await;
    let error = client.mutex("a").try_lock().await.unwrap_err();
    assert_unconfirmed(&error);
    assert!(error.to_string().contains("too few sentinels"), "{error}");

    let (reason, _) = timed(held.lost()).await;
    assert!(reason.to_string().contains("replicas=0"), "{reason}");

    // The replica's own confirmation needs no sentinel.
    redis.server().connect_replica();
    client.mutex("a").try_lock().await.unwrap().unlock().await.unwrap();
}

#[test(paused)]
async fn the_receiver_of_a_remote_hand_off_has_it_confirmed() {
    for replicas in [DEFAULT, STRICT] {
        let redis = replicated();
        let held = redis.lock_after_waiting("a").await;
        let waiter = client(&redis, replicas);
        let waiting = locking(&waiter.mutex("a"));
        redis.wait_for_subscriber("a").await;
        sleep(ms(20)).await;
        redis.network.clear_log();

        redis.server().stall_replica();
        held.unlock().await.unwrap();
        assert!(redis.server().exists("a"), "the release has handed the lock off");
        sleep(ms(500)).await;
        assert!(!waiting.is_finished());

        redis.server().connect_replica();
        let (guard, _) = waiting.await.unwrap().unwrap();
        assert_eq!(waiter.link.count(&acquires("a")), 1);
        assert!(guard.remaining() > secs(28));
    }
}
