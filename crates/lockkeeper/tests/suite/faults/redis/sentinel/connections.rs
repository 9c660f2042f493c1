//! When a keeper connects to a sentinel, and when it asks. A busy fleet can keep sentinels from failing over.

use std::time::{Duration, Instant};

use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{Proxy, RedisServer, Relay, ReplicatedGroup, wait_until};
use redis::cmd;
use tokio::time::{sleep, timeout};

use crate::fixture::ms;
use crate::fixture::sentinel::{
    Epoch, GET_MASTER, SOON, fixed_sentinel, questions, subscribed_keeper, wait_until_replicated,
};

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

/// A keeper that reaches a master and its sentinel through a NAT.
struct BehindNat {
    keeper: Keeper,
    routes: [Relay; 2],
    _servers: [RedisServer; 2],
    _proxy: Proxy,
}

impl BehindNat {
    /// The keeper has just asked the sentinel, so it needs as long as possible to find that connection dead.
    async fn start() -> Self {
        let master = RedisServer::start();
        let to_master = Relay::start(master.address());
        let sentinel = fixed_sentinel(to_master.address(), Epoch::BeforeFailover, &[]);
        let to_sentinel = Relay::start(sentinel.address());
        let proxy = Proxy::start(to_sentinel.address());
        Self {
            keeper: subscribed_keeper([&proxy]).await,
            routes: [to_master, to_sentinel],
            _servers: [master, sentinel],
            _proxy: proxy,
        }
    }

    fn forget_connections(&self) {
        for route in &self.routes {
            route.forget_connections();
        }
    }
}

#[test(timed, multi_thread)]
async fn a_short_lease_survives_a_nat_that_forgets_all_connections() {
    let lease = Duration::from_secs(3);
    let nat = BehindNat::start().await;
    let mutex = nat.keeper.mutex("held").lease(Lease::renewed(lease));
    let guard = mutex.lock().await.unwrap();

    nat.forget_connections();

    let lost = timeout(lease, guard.lost()).await;
    assert_in_time!(lost.is_err(), "{lost:?}");
}

#[test(timed, multi_thread)]
async fn a_try_succeeds_right_after_a_nat_has_forgotten_all_connections() {
    let nat = BehindNat::start().await;
    let _held = nat.keeper.mutex("held").lock().await.unwrap();

    nat.forget_connections();

    let tried = nat.keeper.mutex("free").try_lock().await;
    assert_in_time!(tried.is_ok(), "{tried:?}");
}

/// Without this caller, the next attempt would begin five seconds after the one that hangs.
#[test(timed, multi_thread)]
async fn a_caller_does_not_wait_for_an_attempt_that_hangs() {
    let group = ReplicatedGroup::builder().replicas(0).sentinels(1).start().await;
    let relay = Relay::start(group.sentinels()[0].address());
    relay.swallow_connections(1);
    let url = format!("redis+sentinel://{}/{MASTER_NAME}?connect-timeout=1m", relay.address());
    let keeper = Keeper::connect_lazy(&url).unwrap();
    wait_until("the first attempt", SOON, async || relay.accepted() > 0).await;
    sleep(ms(500)).await;

    let locked = keeper.mutex("free").max_wait(ms(3_000)).lock().await;

    assert_in_time!(locked.is_ok(), "{locked:?}");
}

/// How many failovers each of the following tests announces.
const FAILOVERS: u16 = 20;

/// Makes a sentinel announce a failover of the master `name`, by passing it the news of a peer.
async fn announce_failover(sentinel: &RedisServer, name: &str, epoch: u16) {
    let peer = format!("127.0.0.1,1,{:040},{epoch}", 0);
    let hello = format!("{peer},{name},127.0.0.1,{epoch},{epoch}");
    let _: u64 = sentinel
        .query(cmd("PUBLISH").arg("__sentinel__:hello").arg(hello))
        .await;

    let (_, port): (String, u16) = sentinel.query(cmd("SENTINEL").arg(GET_MASTER).arg(name)).await;
    assert_eq!(port, epoch);
}

#[test(timed, multi_thread)]
async fn an_announcement_makes_the_keeper_ask_the_other_sentinels_at_once() {
    let master = RedisServer::start();
    let sentinels = [(); 2].map(|()| fixed_sentinel(master.address(), Epoch::BeforeFailover, &[]));
    let proxies = sentinels.each_ref().map(|one| Proxy::start(one.address()));
    let _keeper = subscribed_keeper(&proxies).await;
    let began = Instant::now();

    for epoch in 1..=FAILOVERS {
        let before = questions(&proxies[1]);
        announce_failover(&sentinels[0], MASTER_NAME, epoch).await;
        wait_until("a question", SOON, async || questions(&proxies[1]) > before).await;
    }

    let elapsed = began.elapsed();
    assert_in_time!(elapsed.as_secs() < u64::from(FAILOVERS / 2), "{elapsed:?}");
}

#[test(timed, multi_thread)]
async fn announcements_about_other_masters_cause_no_questions() {
    let master = RedisServer::start();
    let sentinel = fixed_sentinel(master.address(), Epoch::BeforeFailover, &[]);
    let other = format!("{MASTER_NAME}-2");
    let monitor = ["MONITOR", &other, "127.0.0.1", "1000", "2"];
    let () = sentinel.query(cmd("SENTINEL").arg(&monitor)).await;
    let proxy = Proxy::start(sentinel.address());
    let _keeper = subscribed_keeper([&proxy]).await;
    let began = Instant::now();
    let before = questions(&proxy);

    for epoch in 1..=FAILOVERS {
        announce_failover(&sentinel, &other, epoch).await;
    }

    let asked = questions(&proxy) - before;
    let elapsed = began.elapsed();
    assert_in_time!(asked <= elapsed.as_secs() + 2, "{asked} questions in {elapsed:?}");
}
