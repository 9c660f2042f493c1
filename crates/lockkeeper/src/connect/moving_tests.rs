//! The host name of a `redis://` URL moves while the old master stays up. The names are in the table of `tests.rs`.

use std::time::Duration;

use lockkeeper_testkit::{Authority, Need, RedisServer, Relay, ReplicatedGroup, needs, wait_until};
use redis::cmd;
use tokio::time::{Instant, sleep, timeout};

use super::lookup_tests::{NEVER, delay_lookups};
use super::tests::{lookups_of, publish_addresses};
use crate::{HoldState, Keeper, Lease, LossReason};

/// Enough for three lookups, the move and its pause.
const MOVES_WITHIN: Duration = Duration::from_secs(16);

fn point(host: &str, server: &RedisServer) {
    publish_addresses(host, vec![server.address()]);
}

/// A keeper whose connections all lead to `server`.
async fn keeper_on(host: &str, server: &RedisServer) -> Keeper {
    point(host, server);
    let keeper = Keeper::connect(&format!("redis://{host}")).await.unwrap();
    assert!(locks_on(&keeper, server).await);
    keeper
}

async fn locks_on(keeper: &Keeper, server: &RedisServer) -> bool {
    let name = format!("probe:{}", fastrand::u64(..));
    let _guard = keeper.mutex(&name).max_wait(MOVES_WITHIN).lock().await.unwrap();
    server.query(cmd("EXISTS").arg(&name)).await
}

async fn wait_for_move(keeper: &Keeper, server: &RedisServer) {
    wait_until("the move", MOVES_WITHIN, async || locks_on(keeper, server).await).await;
}

async fn wait_for_lookups(host: &str, count: usize) {
    for _ in 0..count {
        let before = lookups_of(host);
        wait_until("a lookup", MOVES_WITHIN, async || lookups_of(host) > before).await;
    }
}

/// Waits until the keeper has judged three more lookups.
async fn wait_for_verdict(host: &str) {
    wait_for_lookups(host, 4).await;
}

async fn promote(replica: &RedisServer) {
    let () = replica.query(cmd("REPLICAOF").arg(("NO", "ONE"))).await;
}

#[test(timed, multi_thread)]
async fn holders_and_waiters_follow_the_name_to_a_promoted_replica() {
    const HOST: &str = "promoted.moving.test";
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let [old, new] = group.nodes() else {
        panic!("one replica")
    };
    let keeper = keeper_on(HOST, old).await;
    let kept = keeper.mutex("kept").lock().await.unwrap();

    // The new master lacks all that follows.
    promote(new).await;
    let fixed = keeper.mutex("lost").lease(Lease::fixed(NEVER));
    let lost = fixed.lock().await.unwrap();
    let left_behind = Keeper::connect(&old.url()).await.unwrap();
    let _blocking = left_behind.mutex("awaited").lock().await.unwrap();
    let awaited = keeper.mutex("awaited").max_wait(MOVES_WITHIN * 2);
    let waiter = tokio::spawn(async move { awaited.lock().await });
    wait_until("a subscription", MOVES_WITHIN, async || {
        !old.pubsub_channels().await.is_empty()
    })
    .await;

    point(HOST, new);

    assert_eq!(timeout(MOVES_WITHIN, lost.lost()).await, Ok(LossReason::GoneOnServer));
    let _granted = waiter.await.unwrap().unwrap();
    assert!(new.query::<bool>(cmd("EXISTS").arg("awaited")).await);
    assert_eq!(kept.state(), HoldState::Held);
    assert!(locks_on(&keeper, new).await);
}

/// The holder's lookups come a second after the waiter's, so the waiter moves first.
#[test(timed, multi_thread)]
async fn a_holder_that_moves_late_has_time_to_stop() {
    const HOST: &str = "late.moving.test";
    needs!(Need::CCompiler);
    let old = RedisServer::start();
    // A young server would get the pause after a restart anyway.
    let new = RedisServer::builder().own_clock().start();
    new.set_clock(120_000);
    let waiter = keeper_on(HOST, &old).await;
    sleep(Duration::from_secs(1)).await;
    let holder = keeper_on(HOST, &old).await;
    let guard = holder.mutex("seat").lock().await.unwrap();

    point(HOST, &new);
    let (lost, granted) = tokio::join!(
        async {
            timeout(MOVES_WITHIN, guard.lost()).await.unwrap();
            Instant::now()
        },
        async {
            let _guard = waiter.mutex("seat").max_wait(MOVES_WITHIN * 2).lock().await.unwrap();
            Instant::now()
        },
    );

    assert!(granted >= lost + Duration::from_secs(1), "{lost:?} {granted:?}");
}

#[test(timed, multi_thread)]
async fn a_new_master_that_refuses_a_connection_is_not_left() {
    const HOST: &str = "full.moving.test";
    let [old, new] = [(); 2].map(|()| RedisServer::start());
    let keeper = keeper_on(HOST, &old).await;
    point(HOST, &new);
    wait_for_move(&keeper, &new).await;
    point(HOST, &old);

    // A wait opens the connection for signals.
    let other = Keeper::connect(&new.url()).await.unwrap();
    let _held = other.mutex("held").lock().await.unwrap();
    new.set_config("maxclients", "1").await;
    let held = keeper.mutex("held").max_wait(MOVES_WITHIN);
    let waiter = tokio::spawn(async move { held.lock().await });
    sleep(Duration::from_secs(3)).await;

    assert_eq!(old.pubsub_channels().await, [""; 0]);
    assert!(!waiter.is_finished());
}

/// Otherwise the next run of a nightly job would lock on the old master.
#[test(timed, multi_thread)]
async fn an_idle_keeper_with_tls_follows_the_name() {
    const HOST: &str = "idle.moving.test";
    let authority = Authority::new();
    let identity = authority.issue(&[HOST]);
    let [old, new] = [(); 2].map(|()| RedisServer::builder().tls(&identity, &authority).start());
    publish_addresses(HOST, vec![old.tls_address()]);
    let url = format!(
        "rediss://{HOST}?tls-ca={}&{}",
        authority.file().display(),
        super::tests::identity(&authority)
    );
    let keeper = Keeper::connect(&url).await.unwrap();
    assert!(locks_on(&keeper, &old).await);

    publish_addresses(HOST, vec![new.tls_address()]);
    sleep(MOVES_WITHIN).await;

    assert!(locks_on(&keeper, &new).await);
}

#[test(timed, multi_thread)]
async fn a_stale_resolver_leads_back_only_once_the_new_master_is_gone() {
    const HOST: &str = "stale.moving.test";
    let [old, new] = [(); 2].map(|()| RedisServer::start());
    let keeper = keeper_on(HOST, &old).await;
    point(HOST, &new);
    wait_for_move(&keeper, &new).await;

    point(HOST, &old);
    wait_for_verdict(HOST).await;
    assert!(locks_on(&keeper, &new).await);

    new.disconnect_clients().await;
    assert!(locks_on(&keeper, &new).await, "new connections stay too");

    new.kill();
    assert!(locks_on(&keeper, &old).await);
}

/// This keeper has never been on the old master, so only the servers can tell which is the newer one.
#[test(timed, multi_thread)]
async fn a_stale_resolver_does_not_lead_a_new_keeper_to_the_old_master() {
    const HOST: &str = "newcomer.moving.test";
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let [old, new] = group.nodes() else {
        panic!("one replica")
    };
    promote(new).await;
    let keeper = keeper_on(HOST, new).await;

    point(HOST, old);
    wait_for_verdict(HOST).await;

    assert!(locks_on(&keeper, new).await);
}

/// The keeper's renewals then go to another server than its acquires.
#[test(timed, multi_thread)]
async fn a_keeper_with_connections_to_both_masters_leaves_the_old_one() {
    const HOST: &str = "split.moving.test";
    let [old, new] = [(); 2].map(|()| RedisServer::start());
    point(HOST, &new);
    let keeper = Keeper::connect(&format!("redis://{HOST}")).await.unwrap();

    // The caller's connection opens only now. Its server is young, so it begins with the pause after a restart.
    point(HOST, &old);
    wait_until("a lock there", MOVES_WITHIN, async || locks_on(&keeper, &old).await).await;

    point(HOST, &new);

    wait_for_move(&keeper, &new).await;
}

#[test(timed, multi_thread)]
async fn a_name_that_leads_to_a_replica_is_followed_only_after_its_promotion() {
    const HOST: &str = "early.moving.test";
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let [old, new] = group.nodes() else {
        panic!("one replica")
    };
    let keeper = keeper_on(HOST, old).await;

    point(HOST, new);
    wait_for_verdict(HOST).await;
    assert!(locks_on(&keeper, old).await);

    promote(new).await;
    wait_for_move(&keeper, new).await;
}

#[test(timed, multi_thread)]
async fn another_address_of_the_same_server_costs_one_connection() {
    const HOST: &str = "rotating.moving.test";
    let server = RedisServer::start();
    let other_address = Relay::start(server.address());
    let keeper = keeper_on(HOST, &server).await;

    publish_addresses(HOST, vec![other_address.address()]);
    wait_for_lookups(HOST, 7).await;

    assert!(locks_on(&keeper, &server).await);
    assert_eq!(other_address.accepted(), 1);
}

#[test(timed, multi_thread)]
async fn a_lookup_that_fails_or_hangs_changes_nothing() {
    const HOST: &str = "failing.moving.test";
    let server = RedisServer::start();
    let keeper = keeper_on(HOST, &server).await;
    let guard = keeper.mutex("held").lock().await.unwrap();

    publish_addresses(HOST, Vec::new());
    wait_for_verdict(HOST).await;
    delay_lookups(HOST, NEVER);
    wait_for_lookups(HOST, 1).await;
    let lookups = lookups_of(HOST);
    sleep(Duration::from_secs(3)).await;

    assert!(locks_on(&keeper, &server).await);
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(lookups_of(HOST), lookups, "each hanging lookup blocks a thread");
}
