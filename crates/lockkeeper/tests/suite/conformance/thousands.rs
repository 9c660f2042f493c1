//! A keeper with thousands of holds closes.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::{RedisServer, Relay, Store, wait_until};

use crate::fixture::{SessionStore, Site};

const PATIENCE: Duration = Duration::from_secs(120);

/// Takes `count` holds, and closes while `relay` is silent. The releases must go on afterwards.
async fn closes_within_its_limit(keeper: Keeper, other: Keeper, count: usize, relay: Option<Relay>) {
    let (limit, began) = (Duration::from_secs(1), Instant::now());
    let name = |number| format!("order:{number:05}");
    let lock = |number| {
        let mutex = keeper.mutex(name(number)).lease(Lease::renewed(2 * PATIENCE));
        async move { mutex.wait(PATIENCE).lock().await.unwrap() }
    };
    let guards: Vec<_> = stream::iter(0..count).map(lock).buffer_unordered(64).collect().await;
    // Work for each hold is slow on a slow machine, but not slower than acquiring it.
    let allowance = began.elapsed().max(limit);
    // Without a relay all releases must fit into the limit.
    let limit = if relay.is_some() { limit } else { limit + allowance };

    relay.iter().for_each(Relay::hold);
    let began = Instant::now();
    let report = keeper.close_within(limit).await;
    assert!(began.elapsed() < limit + allowance, "{:?}", began.elapsed());
    let expected = if relay.is_some() { (0, count) } else { (count, 0) };
    assert_eq!((report.freed.len(), report.unconfirmed.len()), expected);

    relay.iter().for_each(Relay::release);
    // If any release were left, the keeper would retry it for minutes after the server is gone.
    wait_until("all releases", PATIENCE, async || {
        let first = other.scan("order:*").unwrap().next().await;
        matches!(first, Ok(None))
    })
    .await;
    drop(guards);
}

#[test(long, multi_thread)]
async fn closing_keeps_its_limit_on_the_embedded_engine() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    closes_within_its_limit(keeper, other, 10_000, None).await;
}

#[test(long, multi_thread)]
async fn closing_keeps_its_limit_on_redis() {
    let server = RedisServer::start();
    let relay = Relay::start(server.address());
    let keeper = Keeper::connect(&format!("redis://{}", relay.address())).await.unwrap();
    let other = Keeper::connect(&server.url()).await.unwrap();
    closes_within_its_limit(keeper, other, 10_000, Some(relay)).await;
}

async fn closing_keeps_its_limit_on(store: SessionStore) {
    let site = Site::on(store).await;
    let (keeper, other) = (
        site.relayed("session-timeout=4m").await,
        site.direct("session-timeout=4m").await,
    );
    closes_within_its_limit(keeper, other, 600, Some(site.relay)).await;
}

#[test(long, multi_thread)]
async fn closing_keeps_its_limit_on_etcd() {
    closing_keeps_its_limit_on(Store::Etcd.into()).await;
}

#[test(long, multi_thread)]
async fn closing_keeps_its_limit_on_zookeeper() {
    closing_keeps_its_limit_on(Store::ZooKeeper.into()).await;
}

#[test(long, multi_thread)]
async fn closing_keeps_its_limit_on_postgres() {
    closing_keeps_its_limit_on(SessionStore::Postgres).await;
}
