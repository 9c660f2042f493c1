//! Nodes whose connections break or stall have no effect while they are a minority.

use lockkeeper::{Keeper, Lease, Unlocked};
use lockkeeper_testkit::Matcher;

use super::{QUORUMS, THREE};
use crate::fixture::scripts::acquires;
use crate::fixture::{Bed, HOUR, ms, soon};

const LONG: Lease = Lease::fixed(HOUR);

/// From leandromoreira/redlock-rb#134.
#[test(wire, multi_thread)]
async fn a_dead_minority_costs_nothing() {
    let bed = Bed::from(THREE);
    let keeper = bed.behind_proxy().await;
    bed.servers[0].kill();
    for turn in 0..20 {
        let guard = soon("a grant", bed.mutex(&keeper, "a").lock()).await.unwrap();
        if turn % 10 == 0 {
            soon("an extension", guard.extend(ms(40_000))).await.unwrap();
        }
        assert_eq!(
            soon("a release", guard.unlock()).await.unwrap(),
            Unlocked::Freed,
            "turn {turn}"
        );
    }
    bed.everywhere("a", 0).await;
}

/// From redisson/redisson#2714 and leandromoreira/redlock-rb#76.
#[test(multi_thread, stores = QUORUMS)]
async fn lost_answers_are_no_second_hold(bed: Bed) {
    let keepers = [bed.behind_proxy().await, bed.behind_proxy().await];
    for proxy in &bed.proxies[..=bed.servers.len() / 2] {
        proxy.on(acquires("a")).swallow_reply_then_reset();
    }
    let guard = soon("a grant", bed.mutex(&keepers[0], "a").lock()).await.unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    let found = keepers[1].inspect("a").await.unwrap();
    for node in &found.nodes {
        let holders = node.holders.as_ref().unwrap();
        assert_eq!((holders.len(), holders[0].holds), (1, 1), "{}", node.address);
        assert_eq!(holders[0].owner, guard.owner());
    }
    guard.unlock().await.unwrap();
    soon("the next", bed.mutex(&keepers[1], "a").lock())
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
    bed.everywhere("a", 0).await;
}

/// A request that waits for its node's connection may still be sent after the attempt has ended.
#[test(stores, multi_thread)]
async fn a_request_still_unsent_at_the_decision_is_revoked_too() {
    let bed = Bed::from(THREE);
    let (first, second) = (bed.behind_proxy().await, bed.behind_proxy().await);
    let guard = bed.mutex(&first, "a").lease(LONG).lock().await.unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    // Stall new connections to this node.
    let away = bed.proxies[0].on(Matcher::any()).hold_requests();
    bed.proxies[0].reset_all();
    for _ in 0..2 {
        // The first call may still use the old connection.
        let other = soon("another lock", bed.mutex(&second, "other").lock()).await.unwrap();
        other.unlock().await.unwrap();
    }
    let busy = soon("a busy reply", bed.mutex(&second, "a").lease(LONG).try_lock()).await;
    assert!(busy.unwrap_err().is_busy());
    guard.unlock().await.unwrap();
    away.fired().await;
    away.release();
    // Once this later request has arrived on the same connection, the earlier ones have too.
    let marker = bed.mutex(&second, "marker").lease(LONG).lock().await.unwrap();
    bed.everywhere("marker", bed.servers.len()).await;
    bed.everywhere("a", 0).await;
    marker.unlock().await.unwrap();
}

/// A node that never received a request needs no clean-up, so `close` does not wait for it.
#[test(stores, multi_thread)]
async fn closing_does_not_wait_for_a_node_that_was_never_reached() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    bed.servers[2].freeze();
    let keeper = Keeper::connect(&bed.url()).await.unwrap();
    let guard = bed.mutex(&keeper, "a").lock().await.unwrap();
    guard.unlock().await.unwrap();
    let report = keeper.close().await;
    assert!(report.unconfirmed.is_empty() && !report.timed_out, "{report:?}");
    bed.servers[2].thaw();
    bed.everywhere("a", 0).await;
}
