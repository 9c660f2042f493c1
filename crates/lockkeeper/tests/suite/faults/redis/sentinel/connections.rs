//! When a keeper connects to a sentinel, and when it asks. A busy fleet can keep sentinels from failing over.

use std::time::Instant;

use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{Proxy, RedisServer, ReplicatedGroup, wait_until};
use redis::cmd;

use crate::fixture::sentinel::{
    Epoch, GET_MASTER, SOON, fixed_sentinel, questions, subscribed_keeper, wait_until_replicated,
};

#[test(long, multi_thread)]
async fn a_healthy_failover_opens_no_connection_to_a_sentinel() {
    let group = ReplicatedGroup::builder().replicas(1).start().await;
    let sentinels = group.sentinels();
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
