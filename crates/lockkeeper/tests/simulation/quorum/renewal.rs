//! Tests renewal on a quorum. It needs a majority, and restores the lock's record on nodes that lack it.

use std::assert_matches;

use futures_util::future::join_all;
use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{HoldState, Lease, LossReason, Unlocked};
use tokio::time::{Instant, sleep};

use super::{Nodes, QUORUMS, THREE, TWO_ROUNDS, assert_late_grant_is_revoked, forget, held_on, on};
use crate::fixture::{ROUND_TRIP, Traffic, acquires, ms, renewals, secs, timed, within_an_hour};

const SHORT: Lease = Lease::renewed(ms(900));

#[test(paused, model = QUORUMS)]
async fn a_hold_is_renewed_while_a_majority_answers_and_no_longer(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client();
    let guard = client.mutex("a").lease(SHORT).lock().await.unwrap();

    for node in nodes.minority() {
        redis.network.stop(node);
    }

    // A delay of zero changes nothing. The rule only shows when the sixth renewal is sent.
    let renewed = client.link.on(renewals("a").on_node(nodes.count() - 1)).nth(6);
    renewed.delay_requests(ms(0)).fired().await;
    let sent = Instant::now();
    sleep(TWO_ROUNDS).await;
    assert_eq!(guard.state(), HoldState::Held);

    // One more node stops, so no majority is left.
    redis.network.stop(nodes.minority().end);
    let reason = within_an_hour(guard.lost()).await;
    assert_matches!(reason, LossReason::RenewalFailed(_));
    // Drift and margin take 101 ms, so the deadline passes while a majority still has the record.
    assert_eq!(sent.elapsed(), ms(900 - 101));
    let rest = Vec::from_iter(nodes.minority().end..nodes.count());
    assert_eq!(held_on(&redis, "a", guard.owner()), rest);
}

#[test(paused, model = QUORUMS)]
async fn a_node_that_lost_the_record_is_given_it_again(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client();
    let guard = client.mutex("a").lease(SHORT).lock().await.unwrap();

    for node in nodes.all() {
        forget(&redis, node, "a");

        // A delay of zero changes nothing. The rule only shows when the next renewal is sent.
        let renewed = client.link.on(renewals("a")).nth(1).delay_requests(ms(0));
        renewed.fired().await;
        sleep(TWO_ROUNDS).await;

        assert_eq!(held_on(&redis, "a", guard.owner()), Vec::from_iter(nodes.all()));
        assert_eq!(redis.node(node).ttl("a"), Some(ms(899)));
        assert_eq!(guard.state(), HoldState::Held);
    }

    // Each node got the first acquire and one that restored its record. Each round of renewals went to all nodes.
    assert_eq!(
        client.traffic("a"),
        Traffic::NONE
            .acquires(2 * nodes.count())
            .renewals(nodes.count() * nodes.count())
    );
    assert_eq!(client.inspect("a").await.unwrap().holders.len(), 1);
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    redis.assert_nothing_left().await;
}

/// A burst of restores would delay the node's next renewals, so few are in flight at once.
#[test(paused)]
async fn many_lost_records_are_restored_a_few_at_a_time() {
    let redis = THREE.redis();
    let client = redis.client();
    let lock = async |number| client.mutex(&format!("name:{number}")).lock().await.unwrap();
    let _guards = join_all((0..64).map(lock)).await;

    redis.node(0).flush();
    redis.network.clear_log();

    // The next renewal is due after ten seconds.
    sleep(secs(11)).await;

    // One task restores 32 records, one after another. So two tasks send their requests in 32 pairs.
    assert_eq!(redis.node(0).keys().len(), 64);
    let restores = client.link.calls(&Matcher::kind(CallKind::Acquire));
    let bursts = restores.chunk_by(|one, next| one.at == next.at).map(<[_]>::len);
    assert_eq!(bursts.collect::<Vec<_>>(), [2; 32]);
}

#[test(paused, model = QUORUMS)]
async fn a_hold_is_gone_only_when_a_majority_reports_it(nodes: Nodes) {
    let redis = nodes.redis();
    let guard = redis
        .client()
        .mutex("a")
        .lease(Lease::fixed(secs(20)))
        .lock()
        .await
        .unwrap();

    for node in nodes.minority() {
        forget(&redis, node, "a");
    }
    guard.extend(secs(20)).await.unwrap();
    assert_eq!(guard.state(), HoldState::Held);
    sleep(ROUND_TRIP).await;
    assert_eq!(redis.nodes_with("a"), nodes.count());

    for node in nodes.majority() {
        forget(&redis, node, "a");
    }
    assert_lost!(guard.extend(secs(20)).await, LossReason::GoneOnServer);
    drop(guard);
    // The lock is released on the remaining nodes, and restored on none.
    redis.assert_nothing_left().await;
    assert_eq!(
        redis.network.count(&acquires("a")),
        nodes.count() + nodes.minority().len()
    );
}

#[test(paused, model = QUORUMS)]
async fn a_record_that_is_restored_after_the_release_is_revoked(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client();
    let guard = client.mutex("a").lock().await.unwrap();

    forget(&redis, 0, "a");
    let again = client.link.on(acquires("a")).hold_requests();
    guard.extend(secs(40)).await.unwrap();
    again.fired().await;

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert_late_grant_is_revoked(&redis, again).await;
}

/// The node reports its loss only after the release.
#[test(paused, model = QUORUMS)]
async fn no_restore_is_sent_after_the_release(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client();
    let guard = client.mutex("a").lock().await.unwrap();

    forget(&redis, 0, "a");
    let late = client.link.on(renewals("a").on_node(0)).hold_replies();
    guard.extend(secs(40)).await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    late.release();
    redis.assert_nothing_left().await;
    assert_eq!(client.link.count(&acquires("a")), nodes.count());
}

/// From go-redsync/redsync#72.
#[test(paused, model = QUORUMS)]
async fn an_answer_that_took_longer_than_the_lease_is_worth_nothing(nodes: Nodes) {
    let redis = nodes.redis();
    let guard = redis
        .client()
        .mutex("a")
        .lease(Lease::fixed(ms(700)))
        .lock()
        .await
        .unwrap();

    let held = redis.network.on(on(nodes.majority(), renewals("a"))).hold_replies();
    let (extended, (reason, took)) = tokio::join!(guard.extend(ms(700)), timed(guard.lost()));

    assert_eq!(reason, LossReason::DeadlinePassed);
    // Drift and margin take 79 ms.
    assert_eq!(took, ms(700 - 79) - TWO_ROUNDS);
    assert_lost!(extended, LossReason::DeadlinePassed);

    held.release();
    sleep(ROUND_TRIP).await;
    assert_eq!(guard.state(), HoldState::Lost(LossReason::DeadlinePassed));
}
