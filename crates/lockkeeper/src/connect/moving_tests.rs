//! The host name of a `redis://` URL moves while the old master stays up. The names are in the table of `tests.rs`.
//!
//! The rules for moving are tested in `tests/redis_simulation/server/host_names.rs`.

use std::time::Duration;

use lockkeeper_testkit::{Authority, RedisServer, ReplicatedGroup, wait_until};
use redis::cmd;
use tokio::time::{sleep, timeout};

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

/// The keeper connects to the new address itself, but must still check the certificate for the name.
#[test(timed, multi_thread)]
async fn a_keeper_with_tls_follows_the_name() {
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

    wait_for_move(&keeper, &new).await;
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

#[test(timed, multi_thread)]
async fn a_lookup_that_hangs_changes_nothing() {
    const HOST: &str = "hanging.moving.test";
    let server = RedisServer::start();
    let keeper = keeper_on(HOST, &server).await;
    let guard = keeper.mutex("held").lock().await.unwrap();

    delay_lookups(HOST, NEVER);
    wait_for_lookups(HOST, 1).await;
    let lookups = lookups_of(HOST);
    sleep(Duration::from_secs(3)).await;

    assert!(locks_on(&keeper, &server).await);
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(lookups_of(HOST), lookups, "each hanging lookup blocks a thread");
}
