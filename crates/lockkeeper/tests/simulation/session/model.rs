//! Tests the session model and its fault controls, because the other tests rely on their behaviour.

use std::assert_matches;

use lockkeeper::simulation::{CallKind, Matcher, SessionDefect};
use lockkeeper::{Error, HoldState};
use tokio::time::{Instant, sleep};

use super::*;
use crate::fixture::{ROUND_TRIP, duration_of, ms, secs, soon, spawn, timed, wait_until};

#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn a_lock_takes_one_request_and_reaches_the_next_waiter_by_its_watch(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let other = store.process().await;

    let (held, took) = timed(holder.mutex("a").lock()).await;
    assert_eq!(took, ROUND_TRIP);
    let held = held.unwrap();

    let waiter = store.enqueue(&other, "a").await;
    let token = held.token();
    let released = Instant::now();
    held.unlock().await.unwrap();

    let (guard, granted) = waiter.await.unwrap().unwrap();
    assert!(guard.token() > token);
    assert_eq!(granted - released, ROUND_TRIP);
    assert_eq!(other.link.count(&commits("a")), 1);

    drop(guard);
    store.wait_for_cleanup("a").await;
}

#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn a_silent_holder_knows_of_its_loss_before_its_session_expires(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process_for(secs(6)).await;
    let other = store.process().await;
    let held = holder.mutex("a").lock().await.unwrap();
    let waiter = store.enqueue(&other, "a").await;
    sleep(ms(2_500)).await;

    holder.link.partition();
    let left = store.model.session_time_left(&holder.link).unwrap();
    let lost_after = duration_of(held.lost()).await;

    let (granted, took) = timed(waiter).await;
    drop(granted.unwrap().unwrap());

    // The waiter gets the lock one message after the session has expired on the server.
    assert!(lost_after < left);
    assert_eq!(lost_after + took, left + ms(1));
}

/// Before a keeper retries an unanswered transaction, it *settles* it: it makes sure that it can no longer run.
#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn a_late_commit_has_no_effect_unless_settling_is_broken(flavour: Flavour) {
    for is_broken in [false, true] {
        let store = SimulatedSessionStore::on(flavour);
        let process = store.process_for(secs(3_600)).await;
        if is_broken {
            store.model.plant(SessionDefect::SettleDoesNothing);
        }

        process.link.on(commits("a")).nth(1).delay_requests(secs(5));
        process.mutex("a").lock().await.unwrap().unlock().await.unwrap();

        store.network.wait_until_idle().await;
        assert_eq!(store.roles("a").len(), usize::from(is_broken));
    }
}

#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn only_postgres_loses_a_release_in_a_crash_and_its_keeper_retries_it(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let process = store.process().await;
    process.mutex("a").lock().await.unwrap().unlock().await.unwrap();

    store.model.crash();
    assert_matches!(process.inspect("a").await, Err(Error::Unreachable { .. }));
    assert_eq!(store.roles("a").len(), usize::from(flavour == Postgres));

    store.model.restart();
    store.wait_for_cleanup("a").await;
}

#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn a_waiter_survives_a_broken_watch_and_a_lost_event(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let other = store.process().await;
    let held = holder.mutex("a").lock().await.unwrap();
    let waiter = store.enqueue(&other, "a").await;

    store.model.break_watches();
    sleep(ms(200)).await;
    assert_eq!(other.link.count(&Matcher::kind(CallKind::Watch)), 2);

    // The event of the release is lost, so the waiter finds the lock only when it reads again.
    other.link.on(Matcher::signals()).nth(1).black_hole();
    held.unlock().await.unwrap();
    let (granted, took) = timed(waiter).await;
    drop(granted.unwrap().unwrap());
    assert!((secs(2)..ms(2_200)).contains(&took), "{took:?}");
}

#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn a_holder_learns_that_an_operator_has_ended_its_session(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let process = store.process().await;
    let held = process.mutex("a").lock().await.unwrap();

    store.model.end_sessions(&process.link);
    assert_eq!(store.model.names(), [""; 0]);
    soon("the loss", held.lost()).await;

    drop(held);
    assert_eq!(process.mutex("a").lock().await.unwrap().state(), HoldState::Held);
}

#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn records_expire_in_virtual_time(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let barrier = store.process().await.barrier("b", 1);
    barrier.wait().await.unwrap();

    // The record of a barrier without participants lasts for a minute.
    sleep(secs(59)).await;
    assert!(store.model.record("b").is_some());
    sleep(secs(2)).await;
    assert_eq!(store.model.record("b"), None);
}

#[test(paused)]
async fn a_holder_does_not_believe_a_deposed_primary_that_lacks_its_entry() {
    let store = SimulatedSessionStore::on(Postgres);
    let process = store.process().await;

    store.model.depose();
    let held = process.mutex("a").lock().await.unwrap();
    sleep(secs(2)).await;

    // The first read does not find the entry, so the holder checks with a read that no failover can take back.
    let reads = process.link.calls(&Matcher::kind(CallKind::Read));
    assert_eq!(
        reads.iter().map(|read| &read.detail).collect::<Vec<_>>(),
        ["", "durable"]
    );
    assert_eq!(held.state(), HoldState::Held);
    assert_eq!(store.roles("a"), vec!["mutex"]);
}

#[test(paused, model = Flavour::ALL)]
async fn a_writer_that_an_upgrade_has_overtaken_gets_the_higher_token(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let [first, second] = store.processes::<2>().await.map(|keeper| keeper.rwlock("a"));
    let reader = first.read().await.unwrap();
    let waiting = spawn(async move { second.write().await });
    wait_until("the writer's entry", || store.roles("a") == ["reader", "writer"]).await;

    let upgraded = reader.try_upgrade().await.unwrap();
    let token = upgraded.token();
    upgraded.unlock().await.unwrap();
    assert!(waiting.await.unwrap().unwrap().token() > token);
}
