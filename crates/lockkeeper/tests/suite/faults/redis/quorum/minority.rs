//! Nodes whose connections break or stall have no effect while they are a minority.

use lockkeeper::{Keeper, Lease, Unlocked};
use lockkeeper_testkit::Matcher;

use super::{QUORUMS, THREE};
use crate::fixture::scripts::acquires;
use crate::fixture::{HOUR, ProxiedRedis, ms, soon};

const LONG: Lease = Lease::fixed(HOUR);

/// From leandromoreira/redlock-rb#134.
#[test(wire, multi_thread)]
async fn a_dead_minority_costs_nothing() {
    let redis = ProxiedRedis::from(THREE);
    let keeper = redis.behind_proxy().await;
    redis.servers[0].kill();

    for turn in 0..20 {
        let guard = soon("a grant", redis.mutex(&keeper, "a").lock()).await.unwrap();
        if turn % 10 == 0 {
            soon("an extension", guard.extend(ms(40_000))).await.unwrap();
        }
        assert_eq!(
            soon("a release", guard.unlock()).await.unwrap(),
            Unlocked::Freed,
            "turn {turn}"
        );
    }

    redis.wait_for_copies("a", 0).await;
}

/// From redisson/redisson#2714 and leandromoreira/redlock-rb#76.
#[test(multi_thread, stores = QUORUMS)]
async fn lost_answers_are_no_second_hold(redis: ProxiedRedis) {
    let keepers = [redis.behind_proxy().await, redis.behind_proxy().await];

    // A bare majority of the nodes loses its reply, so the acquire must be retried there.
    for proxy in &redis.proxies[..=redis.servers.len() / 2] {
        proxy.on(acquires("a")).swallow_reply_then_reset();
    }

    let guard = soon("a grant", redis.mutex(&keepers[0], "a").lock()).await.unwrap();
    redis.wait_for_copies("a", redis.servers.len()).await;

    let found = keepers[1].inspect("a").await.unwrap();
    for node in &found.nodes {
        let holders = node.holders.as_ref().unwrap();
        assert_eq!(holders.len(), 1, "{}", node.address);
        assert_eq!(holders[0].holds, 1, "{}", node.address);
        assert_eq!(holders[0].owner, guard.owner());
    }

    guard.unlock().await.unwrap();
    let next = soon("the next", redis.mutex(&keepers[1], "a").lock()).await.unwrap();
    next.unlock().await.unwrap();
    redis.wait_for_copies("a", 0).await;
}

/// A request that waits for its node's connection may still be sent after the attempt has ended.
#[test(stores, multi_thread)]
async fn a_request_still_unsent_at_the_decision_is_revoked_too() {
    let redis = ProxiedRedis::from(THREE);
    let first = redis.behind_proxy().await;
    let second = redis.behind_proxy().await;
    let guard = redis.mutex(&first, "a").lease(LONG).lock().await.unwrap();
    redis.wait_for_copies("a", redis.servers.len()).await;

    // Stall new connections to this node.
    let away = redis.proxies[0].on(Matcher::any()).hold_requests();
    redis.proxies[0].reset_all();
    for _ in 0..2 {
        // The first call may still use the old connection.
        let other = soon("another lock", redis.mutex(&second, "other").lock())
            .await
            .unwrap();
        other.unlock().await.unwrap();
    }

    // The other two nodes decide this try, while its request for the stalled node is still unsent.
    let busy = soon("a busy reply", redis.mutex(&second, "a").lease(LONG).try_lock()).await;
    assert!(busy.unwrap_err().is_busy());
    guard.unlock().await.unwrap();
    away.fired().await;
    away.release();

    // Once this later request has arrived on the same connection, the earlier ones have too.
    let marker = redis.mutex(&second, "marker").lease(LONG).lock().await.unwrap();
    redis.wait_for_copies("marker", redis.servers.len()).await;
    redis.wait_for_copies("a", 0).await;
    marker.unlock().await.unwrap();
}

/// A node that never received a request needs no clean-up, so `close` does not wait for it.
#[test(stores, multi_thread)]
async fn closing_does_not_wait_for_a_node_that_was_never_reached() {
    let redis = ProxiedRedis::quorum(3, lockkeeper::Layout::Redisson);
    redis.servers[2].freeze();
    let keeper = Keeper::connect(&redis.url()).await.unwrap();
    let guard = redis.mutex(&keeper, "a").lock().await.unwrap();
    guard.unlock().await.unwrap();

    let report = keeper.close().await;
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    assert!(!report.timed_out, "{report:?}");

    redis.servers[2].thaw();
    redis.wait_for_copies("a", 0).await;
}
