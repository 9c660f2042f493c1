//! Tests the clock key, the shared key that remembers the latest time used for a fencing token. Tokens must rise
//! although no key remains for a released name or a closed keeper.

use futures_util::future::join_all;
use lockkeeper::{Keeper, Layout, Lease, Token};
use lockkeeper_testkit::{RedisCluster, RedisServer, wait_until, with_parameters};
use redis::cmd;

use crate::fixture::deployment::{Checkout, Topology};
use crate::fixture::proxied_redis::CLOCK_KEY;
use crate::fixture::{HOUR, SOON};

const HOUR_US: u64 = 3_600_000_000;

async fn lock_once(keeper: &Keeper, name: &str, layout: Layout) -> Token {
    let guard = keeper.mutex(name).layout(layout).lock().await.unwrap();
    let token = guard.token();
    guard.unlock().await.unwrap();
    token
}

/// Uses each kind of lock once, on names that start with `start`. Several callers want each, so some are handed off.
async fn use_every_lock(keeper: &Keeper, start: &str, is_quorum: bool) {
    let name = |kind: &str| format!("{start}:{kind}");
    for layout in [Layout::Redisson, Layout::Plain] {
        let names: Vec<_> = (0..40).map(|number| name(&format!("{layout:?}{number}"))).collect();
        join_all(names.iter().map(|name| lock_once(keeper, name, layout))).await;
        join_all([&names[0]; 4].map(|name| lock_once(keeper, name, layout))).await;
    }

    let several = keeper.multi_lock([name("one"), name("two")]).lock().await;
    several.unwrap().unlock().await.unwrap();
    if is_quorum {
        return;
    }

    let fair = keeper.fair_mutex(name("fair"));
    join_all([(); 3].map(async |()| fair.lock().await.unwrap().unlock().await.unwrap())).await;
    drop(keeper.election(name("leader")).campaign().await.unwrap());
    drop(keeper.rwlock(name("read")).read().await.unwrap());
    drop(keeper.rwlock(name("write")).write().await.unwrap());
    let writer = keeper.rwlock(name("downgrade")).write().await.unwrap();
    drop(writer.downgrade().await.unwrap());
    let _forced = keeper.mutex(name("forced")).layout(Layout::Plain).lock().await.unwrap();
    assert!(keeper.force_unlock(&name("forced")).await.unwrap());
}

#[test(wire = [Topology::Single], stores = [
    Topology::Sentinel, Topology::Cluster, Topology::Quorum, Topology::CHECKS_SLOTS, Topology::SHARDING_PROXY
])]
async fn only_clock_keys_stay(topology: Topology) {
    let deployment = Checkout::of(topology).await;
    for round in 0..3 {
        let keeper = Keeper::connect(deployment.url()).await.unwrap();
        use_every_lock(&keeper, &round.to_string(), deployment.is_quorum()).await;
        // Each keeper but the first is only dropped.
        if round == 0 {
            assert!(!keeper.close().await.timed_out);
        }
    }

    let has_slots = [Topology::Cluster, Topology::CHECKS_SLOTS].contains(&topology);
    for server in deployment.masters() {
        wait_until("only clock keys", SOON, async || {
            let mut keys: Vec<String> = server.query(cmd("KEYS").arg("*")).await;
            keys.retain(|key| key != CLOCK_KEY && !(has_slots && key.starts_with("lockkeeper_clock:")));
            if keys.is_empty() { Ok(()) } else { Err(keys) }
        })
        .await;
    }
}

/// Moves the high-water mark an hour ahead, as if the server's clock had stepped back, and returns it.
///
/// The mark is the latest time used for a token. It is the score of the empty member, in microseconds.
async fn put_clock_ahead(server: &RedisServer, key: &str) -> u64 {
    let high_water_mark: f64 = server.query(cmd("ZSCORE").arg(key).arg("")).await;
    let high_water_mark = format!("{high_water_mark:.0}").parse::<u64>().unwrap() + HOUR_US;
    let () = server.query(cmd("ZADD").arg(key).arg(high_water_mark).arg("")).await;
    high_water_mark
}

#[test(wire)]
async fn tokens_count_on_while_the_clock_is_behind() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    lock_once(&keeper, "first", Layout::Redisson).await;
    let mut last = put_clock_ahead(&server, CLOCK_KEY).await;

    let names: Vec<_> = (0..40).map(|number| number.to_string()).collect();
    for layout in [Layout::Redisson, Layout::Plain] {
        let tokens = join_all(names.iter().map(|name| lock_once(&keeper, name, layout))).await;
        assert!(tokens.iter().all(|token| token.get() > last), "{tokens:?} after {last}");
        last = tokens.iter().max().unwrap().get();

        let guard = keeper.mutex("shown").layout(layout).lock().await.unwrap();
        let found = keeper.inspect("shown").await.unwrap();
        assert_eq!(found.token, Some(guard.token()));
        assert!(found.holders[0].held_for.is_some_and(|age| age < HOUR / 2));
        guard.unlock().await.unwrap();
    }

    assert_eq!(server.keys().await, [""; 0]);
}

/// One keeper knows from its URL that the server checks slots. The other finds out from a refusal.
#[test(stores)]
async fn keepers_agree_on_the_clock_key_of_a_slot() {
    let cluster = RedisCluster::start(1, false).await;
    let server = cluster.master(0);
    let knowing = Keeper::connect(&cluster.url()).await.unwrap();
    lock_once(&knowing, "a", Layout::Redisson).await;
    let keys: Vec<String> = server.query(cmd("KEYS").arg("lockkeeper_clock:*")).await;
    assert_eq!(cluster.slot(&keys[0]).await, cluster.slot("a").await);

    // While the mark leads the clock, each grant adds one to it. So both keepers must have used the same key.
    let high_water_mark = put_clock_ahead(server, &keys[0]).await;
    let unknowing = Keeper::connect(&server.url()).await.unwrap();
    let token = lock_once(&unknowing, "a", Layout::Plain).await;
    assert_eq!(token.get(), high_water_mark + 1);
    let token = lock_once(&knowing, "a", Layout::Redisson).await;
    assert_eq!(token.get(), high_water_mark + 2);
}

/// Neither keeper knows that the server has all keys, and one of them may not even probe.
#[test(wire)]
async fn keepers_agree_on_the_clock_key_without_a_probe() {
    let rules = "on >secret ~*clock* ~*order* &* +@all";
    let server = RedisServer::builder().user("u", rules).start();
    let free = Keeper::connect(&server.url()).await.unwrap();
    let url = format!("redis://u:secret@{}", server.address());
    let confined = Keeper::connect(&url).await.unwrap();

    let names = ["order:1", "order:2"];
    free.multi_lock(names).lock().await.unwrap().unlock().await.unwrap();
    let high_water_mark = put_clock_ahead(&server, CLOCK_KEY).await;

    let guard = confined.multi_lock(names).lock().await.unwrap();
    assert!(guard.tokens().all(|(_, token)| token.unwrap().get() > high_water_mark));
}

#[test(wire)]
async fn each_prefix_has_its_own_clock_key() {
    let server = RedisServer::start();
    let connect = async |prefix: &str| {
        let url = with_parameters(&server.url(), &format!("prefix={prefix}"));
        Keeper::connect(&url).await.unwrap()
    };
    let shop = connect("shop:").await;
    let blog = connect("blog:").await;

    lock_once(&blog, "a", Layout::Redisson).await;
    let high_water_mark = put_clock_ahead(&server, &format!("{CLOCK_KEY}blog:")).await;

    assert!(lock_once(&shop, "a", Layout::Redisson).await.get() < high_water_mark);
    assert!(lock_once(&blog, "a", Layout::Redisson).await.get() > high_water_mark);
}

#[test(wire)]
async fn a_grant_record_is_renewed_and_expires_with_its_hold() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();

    let lease = Lease::fixed(HOUR);
    let plain = keeper.mutex("plain").layout(Layout::Plain).lease(lease);
    let plain = plain.lock().await.unwrap();
    let writer = keeper.rwlock("write").lease(lease);
    let writer = writer.write().await.unwrap();

    plain.extend(HOUR * 10).await.unwrap();
    writer.extend(HOUR * 10).await.unwrap();

    for name in ["plain", "write"] {
        let ttl: i64 = server
            .query(cmd("PTTL").arg(format!("lockkeeper_token:{{{name}}}")))
            .await;
        let ten_hours_ms = 36_000_000;
        assert!((35_000_000..=ten_hours_ms).contains(&ttl), "{name}: {ttl}");
    }
}
