//! Nodes that are unreachable while the majority decides. No caller waits for them, and their late grants are revoked.

use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Lease, Mutex, MutexGuard, Unlocked};
use lockkeeper_testkit::{Matcher, wait_until};

use super::QUORUMS;
use crate::fixture::{Bed, SOON, ms, soon};

const LONG: Lease = Lease::fixed(Duration::from_secs(60));

/// A request that waits for its node's connection may still be sent after the attempt has ended.
#[test(multi_thread, stores = QUORUMS)]
async fn a_request_still_unsent_at_the_decision_is_revoked_too(bed: Bed) {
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
    let refused = soon("a refusal", bed.mutex(&second, "a").lease(LONG).try_lock()).await;
    assert!(refused.unwrap_err().is_contention());
    guard.unlock().await.unwrap();
    away.fired().await;
    away.release();
    // Once this later request has arrived on the same connection, the earlier ones have too.
    let marker = bed.mutex(&second, "marker").lease(LONG).lock().await.unwrap();
    bed.everywhere("marker", bed.servers.len()).await;
    bed.everywhere("a", 0).await;
    marker.unlock().await.unwrap();
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_release_that_depends_on_a_silent_node_holds_up_nobody(bed: Bed) {
    let (_keeper, mutex, guard) = bare_majority(&bed).await;
    bed.proxies[0].on(Matcher::any()).hold_requests();
    // Only the silent node could prove that the lock was held until the release.
    let outcome = soon("an outcome", guard.unlock()).await;
    assert_eq!(outcome, Ok(Unlocked::Ended));
    let again = soon("the next turn", mutex.lock()).await.unwrap();
    again.unlock().await.unwrap();
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_release_that_depends_on_a_dead_node_holds_up_nobody(bed: Bed) {
    let (_keeper, mutex, guard) = bare_majority(&bed).await;
    bed.servers[0].kill();
    drop(guard);
    let again = soon("the next turn", mutex.lock()).await.unwrap();
    again.unlock().await.unwrap();
}

/// A wait too short for any reply times out. After a longer silence, even short waits report the outage.
/// From leandromoreira/redlock-rb#108.
#[test(multi_thread, stores = QUORUMS)]
async fn a_short_wait_on_slow_nodes_is_no_outage(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let mutex = bed.mutex(&keeper, "a").wait(ms(10));
    for proxy in &bed.proxies {
        proxy.on(Matcher::any()).delay_replies(ms(100));
    }
    let error = soon("the end", mutex.lock()).await.unwrap_err();
    assert!(matches!(error, Error::TimedOut { .. }), "{error:?}");
    bed.servers.iter().for_each(lockkeeper_testkit::RedisServer::freeze);
    wait_until("an outage", SOON, async || match mutex.lock().await {
        Err(error) if error.is_unreachable() => Ok(()),
        other => Err(other.map(drop)),
    })
    .await;
    bed.servers.iter().for_each(lockkeeper_testkit::RedisServer::thaw);
}

/// Acquires on a bare majority that includes node 0.
///
/// Without that node, neither "freed" nor "not held" can reach a majority.
async fn bare_majority(bed: &Bed) -> (Keeper, Mutex, MutexGuard) {
    let keeper = bed.behind_proxy().await;
    let mutex = bed.mutex(&keeper, "a").lease(LONG);
    let others = bed.servers.len() / 2 + 1..bed.servers.len();
    for node in others.clone() {
        bed.occupy(node, "a", None).await;
    }
    let guard = mutex.lock().await.unwrap();
    // Once later requests have arrived everywhere, the occupied nodes have refused this one.
    bed.warm(&keeper).await;
    for node in others {
        bed.remove(node, "a").await;
    }
    (keeper, mutex, guard)
}

/// A node that never received a request needs no clean-up, so `close` does not wait for it.
#[test(wire, multi_thread)]
async fn closing_does_not_wait_for_a_node_that_was_never_reached() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    bed.servers[2].freeze();
    let keeper = Keeper::connect(&bed.url()).await.unwrap();
    let guard = bed.mutex(&keeper, "a").lock().await.unwrap();
    guard.unlock().await.unwrap();
    let began = Instant::now();
    let report = keeper.close().await;
    assert!(began.elapsed() < ms(1_000), "{:?}: {report:?}", began.elapsed());
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    bed.servers[2].thaw();
    bed.everywhere("a", 0).await;
}
