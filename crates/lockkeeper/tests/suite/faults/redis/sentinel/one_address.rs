//! The URL has one address that leads to several sentinels, as a Kubernetes Service does.

use std::time::Instant;

use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{Proxy, RedisServer, ReplicatedGroup, wait_until};
use redis::cmd;

use crate::fixture::sentinel::{SOON, wait_until_replicated};
use crate::fixture::{HOUR, ms};

/// A sentinel that always reports `master`, because it never reaches its quorum and sees no other sentinel.
fn sentinel_that_reports(master: &RedisServer) -> RedisServer {
    sentinel_after_failovers(0, master)
}

fn sentinel_after_failovers(failovers: u64, master: &RedisServer) -> RedisServer {
    let address = master.address();
    let monitor = format!("monitor {MASTER_NAME} {} {} 9", address.ip(), address.port());
    RedisServer::builder()
        .argument("--sentinel")
        .config("sentinel", &monitor)
        .config("sentinel", &format!("config-epoch {MASTER_NAME} {failovers}"))
        .config("sentinel", &format!("rename-command {MASTER_NAME} PUBLISH EXISTS"))
        .config("sentinel", &format!("rename-command {MASTER_NAME} SLAVEOF EXISTS"))
        .start()
}

async fn subscribed_keeper(service: &Proxy) -> Keeper {
    let url = format!("redis+sentinel://{}/{MASTER_NAME}", service.address());
    let keeper = Keeper::connect(&url).await.unwrap();
    wait_for_pings(service, 1).await;
    keeper
}

/// The keeper pings the sentinel once a second, for as long as it keeps the subscription.
async fn wait_for_pings(service: &Proxy, count: u64) {
    let expected = service.requests_of("PING") + count;
    wait_until("pings", SOON, async || service.requests_of("PING") >= expected).await;
}

#[derive(Clone, Copy, Debug)]
enum OldMaster {
    Dies,
    Hangs,
    IsDemoted,
}

#[test(timed = [OldMaster::Dies, OldMaster::Hangs], long = [OldMaster::IsDemoted], multi_thread)]
async fn a_keeper_leaves_a_sentinel_that_has_missed_the_failover(old_master: OldMaster) {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let old = &group.nodes()[0];
    let new = &group.nodes()[1];
    let stale = sentinel_that_reports(old);
    let informed = sentinel_after_failovers(1, new);
    let service = Proxy::start(stale.address());
    let keeper = subscribed_keeper(&service).await;
    let guard = keeper.mutex("held").lease(Lease::renewed(HOUR)).lock().await.unwrap();
    wait_until_replicated(&group, 1, "held").await;

    let () = new.query(cmd("REPLICAOF").arg(&["NO", "ONE"])).await;
    match old_master {
        OldMaster::Dies => old.kill(),
        OldMaster::Hangs => old.freeze(),
        OldMaster::IsDemoted => {
            old.query::<()>(cmd("REPLICAOF").arg("127.0.0.1").arg(new.address().port()))
                .await;
        }
    }
    service.set_upstream(informed.address());

    let free = keeper.mutex("free");
    drop(wait_until("a grant", SOON, async || free.try_lock().await).await);
    guard.unlock().await.unwrap();

    // Another subscription could lead back to the stale sentinel.
    let subscriptions = service.requests_of("SUBSCRIBE");
    wait_for_pings(&service, 1).await;
    assert_in_time!(
        service.requests_of("SUBSCRIBE") == subscriptions,
        "it has subscribed again"
    );
}

/// The old master still accepts writes, and would grant a lock that is held on the new one.
#[test(timed, multi_thread)]
async fn a_keeper_does_not_move_to_a_sentinel_that_has_missed_the_failover() {
    let old = RedisServer::start();
    let new = RedisServer::start();
    let stale = sentinel_that_reports(&old);
    let informed = sentinel_after_failovers(1, &new);
    let service = Proxy::start(informed.address());
    let keeper = subscribed_keeper(&service).await;

    service.set_upstream(stale.address());
    new.kill();

    // Only a stall of the informed sentinel could make the keeper ask the stale one.
    wait_until("two further subscriptions", SOON, async || {
        assert_in_time!(keeper.inspect("a").await.is_err(), "the keeper uses the old master");
        service.requests_of("SUBSCRIBE") >= 3
    })
    .await;
}

#[test(timed, multi_thread)]
async fn the_address_gets_one_connection_a_second_until_the_master_is_back() {
    let master = RedisServer::start();
    let sentinel = sentinel_that_reports(&master);
    let service = Proxy::start(sentinel.address());
    let keeper = subscribed_keeper(&service).await;
    let _renewed = keeper.mutex("held").lock().await.unwrap();
    let began = Instant::now();
    let before = service.connections();

    master.kill();
    drop(keeper.mutex("free").max_wait(ms(2_000)).lock().await.unwrap_err());
    master.restart_empty();
    drop(keeper.mutex("free").max_wait(SOON).lock().await.unwrap());
    let outage = began.elapsed();
    wait_for_pings(&service, 1).await;

    // One is for the last part of a second. A stall can cost one for the caller and one for the renewal.
    let opened = service.connections() - before;
    assert_in_time!(opened <= outage.as_secs() + 3, "{opened} connections in {outage:?}");
    wait_until("a single connection", SOON, async || service.open_connections() == 1).await;
}

#[test(long, multi_thread)]
async fn an_idle_keeper_stops_changing_its_sentinel() {
    let master = RedisServer::start();
    let sentinel = sentinel_that_reports(&master);
    let service = Proxy::start(sentinel.address());
    let keeper = subscribed_keeper(&service).await;

    master.kill();
    wait_until("another subscription", SOON, async || {
        drop(keeper.inspect("a").await.unwrap_err());
        service.requests_of("SUBSCRIBE") > 1
    })
    .await;

    wait_for_pings(&service, 1).await;
}
