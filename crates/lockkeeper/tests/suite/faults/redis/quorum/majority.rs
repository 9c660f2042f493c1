//! Tests how a majority grants a lock, finds it busy or releases it, and what each node stores afterwards.

use std::assert_matches;

use lockkeeper::{Error, NodeOutcome, Unlocked};
use lockkeeper_testkit::wait_until;
use redis::cmd;

use super::{FIVE, THREE};
use crate::fixture::scripts::acquires;
use crate::fixture::{ProxiedRedis, SOON, ms, soon, spawn};

#[test(multi_thread, wire = [THREE], stores = [FIVE])]
async fn one_holder_on_all_nodes_and_nothing_left_afterwards(redis: ProxiedRedis) {
    let first = redis.behind_proxy().await;
    let second = redis.behind_proxy().await;

    let guard = redis.mutex(&first, "a").lock().await.unwrap();
    redis.wait_for_copies("a", redis.servers.len()).await;
    for node in 0..redis.servers.len() {
        let ttl = redis.ttl_on(node, "a").await;
        assert!((1..=30_000).contains(&ttl), "node {node}: {ttl}");
    }

    let busy = redis.mutex(&second, "a").try_lock().await;
    assert_matches!(busy, Err(Error::Busy { time_left: Some(_), .. }));

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    redis.wait_for_copies("a", 0).await;

    let guard = redis.mutex(&second, "a").try_lock().await.unwrap();
    drop(guard);
    redis.wait_for_copies("a", 0).await;
}

#[test(multi_thread, wire = [THREE], stores = [FIVE])]
async fn tokens_rise_whichever_majority_grants(redis: ProxiedRedis) {
    let keepers = [redis.behind_proxy().await, redis.behind_proxy().await];
    let nodes = redis.servers.len();
    let minority = nodes / 2;
    let mut last = 0;

    for round in 0..12 {
        // In every fourth round, one node's tokens jump far ahead. The next majority may lack that node.
        if last > 0 && round % 4 == 0 {
            let ahead = crate::fixture::proxied_redis::reserve_tokens("a", last + 1_000_000_000);
            let () = redis.servers[round % nodes].query(&ahead).await;
        }

        // A minority of neighbouring nodes gets no acquire. It moves on by one node in each round.
        let away: Vec<_> = (0..minority)
            .map(|step| redis.proxies[(round + step) % nodes].on(acquires("a")).hold_requests())
            .collect();

        let guard = soon("a grant", redis.mutex(&keepers[round % 2], "a").lock())
            .await
            .unwrap();
        let token = guard.token().get();
        assert!(token > last, "round {round}: token {token} after {last}");
        last = token;

        for rule in &away {
            rule.remove();
        }
        for proxy in &redis.proxies {
            proxy.clear();
        }
        guard.unlock().await.unwrap();
        redis.wait_for_copies("a", 0).await;
    }
}

#[test(stores, multi_thread)]
async fn a_waiter_is_woken_by_a_release() {
    let redis = ProxiedRedis::from(THREE);
    let first = redis.behind_proxy().await;
    let second = redis.behind_proxy().await;

    for _ in 0..5 {
        let guard = redis.mutex(&first, "a").lock().await.unwrap();
        let mutex = redis.mutex(&second, "a");
        let waiting = spawn(async move { mutex.lock().await });
        wait_until("a subscription on a majority", SOON, async || {
            let mut listening = 0;
            for server in &redis.servers {
                let channels = server.pubsub_channels().await;
                listening += usize::from(channels.iter().any(|channel| channel.contains("{a}")));
            }
            listening > redis.servers.len() / 2
        })
        .await;

        guard.unlock().await.unwrap();
        let guard = soon("the waiter", waiting).await.unwrap().unwrap();
        guard.unlock().await.unwrap();
    }

    redis.wait_for_copies("a", 0).await;
}

#[test(stores, multi_thread)]
async fn a_failed_write_is_reported_by_each_node() {
    let redis = ProxiedRedis::quorum(3, lockkeeper::Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let held = keeper.mutex("held").lock().await.unwrap();
    redis.wait_for_copies("held", 3).await;

    // Two of the three nodes run out of memory.
    for server in &redis.servers[..2] {
        let _: () = server.query(cmd("CONFIG").arg("SET").arg("maxmemory").arg(1)).await;
    }

    let error = keeper.mutex("a").try_lock().await.unwrap_err();
    assert!(
        !error.is_unreachable() && !error.is_busy() && !error.is_retryable(),
        "{error:?}"
    );

    let Error::NoQuorum { nodes, .. } = &error else {
        panic!("{error:?}")
    };
    let full = |outcome: &NodeOutcome| matches!(outcome, NodeOutcome::Refused(lockkeeper::Refusal::OutOfMemory, _));
    assert_eq!(nodes.iter().filter(|node| full(&node.outcome)).count(), 2, "{nodes:?}");
    for (node, proxy) in nodes.iter().zip(&redis.proxies) {
        assert_eq!(node.address, proxy.address().to_string());
        assert!(error.to_string().contains(&node.address));
    }

    redis.wait_for_copies("a", 0).await;
    // Existing holds can still be extended and released.
    held.extend(ms(40_000)).await.unwrap();
    assert_eq!(held.unlock().await.unwrap(), Unlocked::Freed);
}
