//! When a keeper opens a connection to a sentinel. The handshakes of a fleet can keep sentinels from failing over.

use std::time::Duration;

use lockkeeper::Lease;
use lockkeeper_testkit::{Proxy, RedisServer, Relay, ReplicatedGroup};
use tokio::time::timeout;

use crate::fixture::ms;
use crate::fixture::sentinel::{SOON, fixed_sentinel, subscribed_keeper, wait_until_replicated};

#[test(timed = [1_usize], long = [3_usize], multi_thread)]
async fn a_healthy_failover_opens_no_connection_to_a_sentinel(listed: usize) {
    let group = ReplicatedGroup::builder().replicas(1).start().await;
    let sentinels = &group.sentinels()[..listed];
    let proxies: Vec<_> = sentinels.iter().map(|one| Proxy::start(one.address())).collect();
    let keeper = subscribed_keeper(&proxies).await;
    let guard = keeper.mutex("held").lock().await.unwrap();
    wait_until_replicated(&group, 1, "held").await;
    let connections = || proxies.iter().map(Proxy::connections).sum::<u64>();
    let before = connections();

    group.nodes()[0].kill();
    drop(keeper.mutex("free").max_wait(3 * SOON).lock().await.unwrap());
    drop(guard);

    let opened = connections() - before;
    assert_in_time!(opened == 0, "{opened} connections");
}

#[test(timed, multi_thread)]
async fn a_sentinel_that_pauses_as_the_master_dies_gets_no_connection() {
    let group = ReplicatedGroup::builder().replicas(0).sentinels(1).start().await;
    let sentinel = &group.sentinels()[0];
    let proxy = Proxy::start(sentinel.address());
    let keeper = subscribed_keeper([&proxy]).await;
    let _renewed = keeper.mutex("held").lock().await.unwrap();
    let before = proxy.connections();

    sentinel.freeze();
    group.nodes()[0].kill();
    drop(keeper.mutex("free").max_wait(ms(600)).lock().await.unwrap_err());
    sentinel.thaw();

    let opened = proxy.connections() - before;
    assert_in_time!(opened == 0, "{opened} connections");
}

/// The keeper has just pinged the sentinel, so its next ping would find the dead connection too late.
#[test(timed, multi_thread)]
async fn a_short_lease_survives_a_nat_that_forgets_all_connections() {
    let lease = Duration::from_secs(3);
    let master = RedisServer::start();
    let to_master = Relay::start(master.address());
    let sentinel = fixed_sentinel(to_master.address(), &[]);
    let to_sentinel = Relay::start(sentinel.address());
    let proxy = Proxy::start(to_sentinel.address());
    let keeper = subscribed_keeper([&proxy]).await;
    let guard = keeper.mutex("held").lease(Lease::renewed(lease)).lock().await.unwrap();

    to_master.forget_connections();
    to_sentinel.forget_connections();

    let lost = timeout(lease, guard.lost()).await;
    assert_in_time!(lost.is_err(), "{lost:?}");

    // A distant keeper would have no time for a further round trip.
    assert!(!proxy.log().iter().any(|request| request.contains("CKQUORUM")));
}
