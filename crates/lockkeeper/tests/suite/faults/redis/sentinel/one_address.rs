//! The URL has one address that leads to several sentinels, as a Kubernetes Service does.

use std::net::SocketAddr;
use std::time::Instant;

use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{Proxy, RedisFeature, RedisServer, Relay, ReplicatedGroup, free_address, wait_until};
use redis::cmd;

use crate::fixture::sentinel::{SOON, fixed_sentinel, subscribed_keeper, wait_for_pings, wait_until_replicated};
use crate::fixture::{HOUR, ms};

/// One of three sentinels, which has noticed that it reaches neither of the others.
async fn cut_off_sentinel(master: &RedisServer) -> RedisServer {
    let sentinel = fixed_sentinel(master.address(), &[free_address(), free_address()]);
    let setting = ["SET", MASTER_NAME, "down-after-milliseconds", "100"];
    let () = sentinel.query(cmd("SENTINEL").arg(&setting)).await;

    let mut connection = sentinel.connection().await;
    wait_until("the loss of the quorum", SOON, async || {
        let reply = cmd("SENTINEL")
            .arg("CKQUORUM")
            .arg(MASTER_NAME)
            .exec_async(&mut connection)
            .await;
        reply.is_err_and(|error| error.code() == Some("NOQUORUM"))
    })
    .await;
    sentinel
}

/// The other two sentinels, which reach each other.
struct Majority {
    sentinels: [RedisServer; 2],
    _link: Relay,
}

impl Majority {
    fn reporting(master: &RedisServer) -> Self {
        let cut_off = free_address();
        let link = free_address();
        let first = fixed_sentinel(master.address(), &[link, cut_off]);
        let second = fixed_sentinel(master.address(), &[first.address(), cut_off]);
        Self {
            _link: Relay::between(link, second.address()),
            sentinels: [first, second],
        }
    }

    fn address(&self) -> SocketAddr {
        self.sentinels[0].address()
    }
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
    let stale = cut_off_sentinel(old).await;
    let informed = Majority::reporting(new);
    let service = Proxy::start(stale.address());
    let keeper = subscribed_keeper([&service]).await;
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

/// Kills the true master for a few checks of the quorum, and returns how many connections the keeper has opened.
///
/// Those lead to a sentinel whose old master still accepts writes, and would grant a lock that is held on the true one.
async fn assert_keeper_stays_with(sentinel: SocketAddr, master: &RedisServer) -> u64 {
    let old = RedisServer::start();
    let stale = cut_off_sentinel(&old).await;
    let service = Proxy::start(sentinel);
    let keeper = subscribed_keeper([&service]).await;
    let before = service.connections();
    let pings = service.requests_of("PING");

    service.set_upstream(stale.address());
    master.kill();

    // Only a stall of its own sentinel could make the keeper ask the stale one.
    wait_until("two further pings", SOON, async || {
        assert_in_time!(keeper.inspect("a").await.is_err(), "the keeper uses the old master");
        service.requests_of("PING") >= pings + 2
    })
    .await;
    service.connections() - before
}

#[test(timed, multi_thread)]
async fn a_keeper_stays_with_a_sentinel_that_has_a_quorum() {
    let master = RedisServer::start();
    let informed = Majority::reporting(&master);

    let opened = assert_keeper_stays_with(informed.address(), &master).await;

    assert_in_time!(opened == 0, "{opened} connections");
}

#[test(timed, multi_thread)]
async fn a_keeper_stays_with_a_sentinel_that_refuses_the_check() {
    RedisFeature::SentinelUsers.require();
    let master = RedisServer::start();
    let sentinel = cut_off_sentinel(&master).await;
    let rules = ["SETUSER", "default", "-sentinel", "+sentinel|get-master-addr-by-name"];
    let () = sentinel.query(cmd("ACL").arg(&rules)).await;

    let opened = assert_keeper_stays_with(sentinel.address(), &master).await;

    assert_in_time!(opened == 0, "{opened} connections");
}

#[test(timed, multi_thread)]
async fn a_keeper_does_not_move_to_a_sentinel_without_a_quorum() {
    let master = RedisServer::start();
    let sentinel = cut_off_sentinel(&master).await;

    let opened = assert_keeper_stays_with(sentinel.address(), &master).await;

    assert_in_time!(opened > 0, "the keeper has not looked for another sentinel");
}

/// Both the new subscription and the lookups reach the stale sentinel at first.
#[test(timed, multi_thread)]
async fn a_keeper_that_has_lost_its_sentinel_does_not_return_to_the_old_master() {
    let old = RedisServer::start();
    let master = RedisServer::start();
    let stale = cut_off_sentinel(&old).await;
    let informed = Majority::reporting(&master);
    let service = Proxy::start(informed.address());
    let keeper = subscribed_keeper([&service]).await;
    let holder = Keeper::connect(&master.url()).await.unwrap();
    let _held = holder.mutex("held").lock().await.unwrap();

    service.set_upstream(stale.address());
    service.reset_all();
    let mutex = keeper.mutex("held").max_wait(ms(500));
    drop(mutex.lock().await.expect_err("two holders"));

    service.set_upstream(informed.address());
    drop(keeper.mutex("free").max_wait(SOON).lock().await.unwrap());
    assert_eq!(old.calls("evalsha").await, 0);
}

#[test(timed, multi_thread)]
async fn the_address_gets_one_connection_a_second_until_the_master_is_back() {
    let master = RedisServer::start();
    let sentinel = cut_off_sentinel(&master).await;
    let service = Proxy::start(sentinel.address());
    let keeper = subscribed_keeper([&service]).await;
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
async fn an_idle_keeper_stops_looking_for_another_sentinel() {
    let master = RedisServer::start();
    let sentinel = cut_off_sentinel(&master).await;
    let service = Proxy::start(sentinel.address());
    let keeper = subscribed_keeper([&service]).await;

    master.kill();
    wait_until("another subscription", SOON, async || {
        drop(keeper.inspect("a").await.unwrap_err());
        service.requests_of("SUBSCRIBE") > 1
    })
    .await;

    wait_until("pings without a new connection", SOON, async || {
        let before = service.connections();
        wait_for_pings(&service, 2).await;
        service.connections() == before
    })
    .await;
}
