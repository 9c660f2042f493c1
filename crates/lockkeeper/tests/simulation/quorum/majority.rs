//! Tests how a majority grants a lock, finds it busy or releases it, and what each node stores afterwards.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::simulation::Matcher;
use lockkeeper::{
    Effect, Error, HoldState, Keeper, Layout, Lease, LossReason, NodeOutcome, ObjectKind, Refusal, Unlocked,
};
use tokio::time::{Instant, sleep};

use super::{FIVE, Nodes, QUORUMS, THREE, TWO_ROUNDS, assert_outage, held_on, outcomes};
use crate::fixture::{ROUND_TRIP, Traffic, acquires, locking, ms, releases, secs, timed, wait_until, within_an_hour};

/// The holder's remaining lease, from the error of a try of "a".
fn time_left_of(error: &Error) -> Option<Duration> {
    match error {
        Error::Busy { name, time_left, .. } if name == "a" => *time_left,
        other => panic!("{other:?}"),
    }
}

#[test(paused, model = QUORUMS)]
async fn a_hold_takes_two_rounds_and_its_release_one(nodes: Nodes) {
    let redis = nodes.redis();
    let first = redis.client();
    let second = redis.client();

    let (guard, took) = timed(first.mutex("a").lock()).await;
    let guard = guard.unwrap();
    assert_eq!(took, TWO_ROUNDS);
    assert_eq!(held_on(&redis, "a", guard.owner()), Vec::from_iter(nodes.all()));

    let failed = second.mutex("a").try_lock().await.unwrap_err();
    assert_eq!(time_left_of(&failed), Some(secs(30) - TWO_ROUNDS));

    let (result, took) = timed(guard.unlock()).await;
    assert_eq!(result.unwrap(), Unlocked::Freed);
    assert_eq!(took, ROUND_TRIP);
    redis.assert_nothing_left().await;
    assert_eq!(
        first.traffic("a"),
        Traffic::NONE.acquires(nodes.count()).releases(nodes.count())
    );
}

/// Waiting goes on while any majority of the subscriptions works.
#[test(paused, model = QUORUMS)]
async fn a_release_wakes_a_waiter_whichever_node_loses_its_signal(nodes: Nodes) {
    let redis = nodes.redis();
    let first = redis.client();
    let second = redis.client();

    // The signal of each node is lost in turn. In the last round no node has this number, so none is lost.
    for silent in 0..=nodes.count() {
        let guard = first.mutex("a").lock().await.unwrap();
        let waiting = locking(&second.mutex("a"));
        // By now the waiter's own timer is slow, so it cannot fire again soon after a poll.
        sleep(secs(5)).await;
        let polls = second.traffic("a").acquires;
        wait_until("a poll", || second.traffic("a").acquires > polls).await;
        sleep(TWO_ROUNDS * 2).await;

        let lost = second.link.on(Matcher::signals().on_node(silent)).black_hole();
        let released = Instant::now();
        guard.unlock().await.unwrap();
        let (next, granted) = waiting.await.unwrap().unwrap();

        assert_eq!(granted - released, ROUND_TRIP + TWO_ROUNDS);
        assert_eq!(lost.times_fired(), u64::from(silent < nodes.count()));

        lost.remove();
        next.unlock().await.unwrap();
        redis.assert_nothing_left().await;
    }
}

#[test(paused, model = QUORUMS)]
async fn a_busy_attempt_leaves_nothing_behind(nodes: Nodes) {
    let redis = nodes.redis();
    let mutex = redis.client().mutex("a");
    for node in nodes.majority() {
        redis.node(node).occupy("a", redis.layout, None);
    }

    assert_eq!(time_left_of(&mutex.try_lock().await.unwrap_err()), None);
    sleep(ROUND_TRIP).await;
    assert_eq!(redis.nodes_with("a"), nodes.majority().len());

    let (timed_out, took) = timed(mutex.clone().max_wait(ms(100)).lock()).await;
    assert_matches!(timed_out, Err(Error::TimedOut { .. }));
    assert_eq!(took, ms(100));
    sleep(TWO_ROUNDS).await;
    assert_eq!(redis.nodes_with("a"), nodes.majority().len());

    for node in nodes.majority() {
        redis.node(node).remove("a");
    }
    let guard = mutex.try_lock().await.unwrap();
    assert_eq!(held_on(&redis, "a", guard.owner()), Vec::from_iter(nodes.all()));
}

/// From redisson/redisson#1175.
#[test(paused, model = QUORUMS)]
async fn busy_members_do_not_matter_while_a_majority_is_free(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client();
    for first in nodes.all() {
        let name = format!("busy-{first}");

        // A minority is busy. It begins at node `first`, and wraps around.
        for step in nodes.minority() {
            redis
                .node((first + step) % nodes.count())
                .occupy(&name, redis.layout, Some(secs(60)));
        }

        let mutex = client.mutex(&name).lease(Lease::fixed(secs(5))).max_wait(ms(500));
        let (guard, took) = timed(mutex.lock()).await;
        assert_eq!(took, TWO_ROUNDS);
        assert_eq!(guard.unwrap().unlock().await.unwrap(), Unlocked::Freed);
        assert_eq!(redis.nodes_with(&name), nodes.minority().len());
    }
}

#[test(paused, model = QUORUMS)]
async fn a_majority_that_is_busy_reports_when_it_may_be_free(nodes: Nodes) {
    let redis = nodes.redis();
    for (server, ttl) in redis.model.servers().iter().zip([60, 20, 40, 5]) {
        server.occupy("a", redis.layout, Some(secs(ttl)));
    }

    // The lock is available once a majority is free. Of three nodes, that is after the expiries at 20 and 40 seconds.
    // Of five, the last is free already, so it is after those at 5 and 20 seconds.
    let expiry = secs(if nodes.count() == 3 { 40 } else { 20 });
    let failed = redis.client().mutex("a").try_lock().await.unwrap_err();
    assert_eq!(time_left_of(&failed), Some(expiry - ROUND_TRIP / 2));
}

/// A held lock is busy, but a quorum without a majority is unreachable. From leandromoreira/redlock-rb#108.
#[test(paused, model = QUORUMS)]
async fn too_few_nodes_are_an_outage_and_not_a_holder(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client_from(Keeper::builder().unreachable_after(ms(600)));
    let _held = redis.client().mutex("held").lock().await.unwrap();
    let busy = client.mutex("held").max_wait(ms(200)).lock().await.unwrap_err();
    assert!(busy.is_busy(), "{busy:?}");
    assert!(!busy.is_unreachable(), "{busy:?}");

    let lease = Lease::fixed(secs(6));
    let guard = client.mutex("mine").lease(lease).lock().await.unwrap();
    let other = client.mutex("other").lease(lease).lock().await.unwrap();

    // A majority goes down. Existing holds can be neither extended nor released.
    for node in nodes.majority() {
        redis.network.stop(node);
    }
    let (extended, freed) = tokio::join!(guard.extend(secs(40)), other.unlock());
    assert!(extended.unwrap_err().is_lost());
    let error = freed.unwrap_err();
    assert_matches!(error, Error::ReleaseUnconfirmed { .. });
    assert_eq!(error.effect(), Effect::Possible);

    // New calls report the outage, and exactly which nodes are down, whether or not the name is held.
    for name in ["held", "free"] {
        let error = client.mutex(name).try_lock().await.unwrap_err();
        assert_outage(&error);
        let outcomes = outcomes(&error);
        let down = outcomes.iter().map(|said| matches!(said, NodeOutcome::Unreachable(_)));
        assert!(
            down.eq(nodes.all().map(|node| nodes.majority().contains(&node))),
            "{error:?}"
        );

        let (ended, took) = timed(client.mutex(name).max_wait(ms(900)).lock()).await;
        assert_outage(&ended.unwrap_err());
        assert_eq!(took, ms(900));
    }

    // So does a call without a timeout, and a try once all nodes are down.
    assert_outage(&within_an_hour(client.mutex("free").lock()).await.unwrap_err());
    for node in nodes.all() {
        redis.network.stop(node);
    }
    assert_outage(&client.mutex("free").try_lock().await.unwrap_err());
}

#[test(paused)]
async fn each_node_reports_its_own_outcome() {
    let redis = FIVE.redis();
    redis.network.on(acquires("a").on_node(0)).refuse(Refusal::OutOfMemory);
    redis.network.stop(1);
    redis.network.freeze(2);
    redis.node(3).set_items("a", vec!["x".to_owned()]);

    // Three failures rule out a majority, so the call waits neither for the frozen node 2 nor for the healthy node 4.
    let error = redis.client().mutex("a").try_lock().await.unwrap_err();
    use NodeOutcome::{Pending, Refused, Unreachable, WrongKind};
    assert_matches!(
        &*outcomes(&error),
        [
            Refused(Refusal::OutOfMemory, _),
            Unreachable(_),
            Pending,
            WrongKind(_),
            Pending
        ],
        "{error:?}"
    );

    for node in FIVE.all() {
        assert!(error.to_string().contains(&format!("node {node}")), "{error}");
    }
}

/// A guard knows its own deadline, and the release of an expired hold is not retried.
/// From go-redsync/redsync#72 and mike-marcacci/node-redlock#313.
#[test(paused, model = QUORUMS)]
async fn a_release_of_an_expired_hold_reports_it_at_once(nodes: Nodes) {
    let redis = nodes.redis();
    let first = redis.client();
    let second = redis.client();
    for is_taken in [false, true] {
        let guard = first.mutex("a").lease(Lease::fixed(ms(300))).lock().await.unwrap();

        // Drift and margin take 35 ms.
        let (reason, took) = timed(guard.lost()).await;
        assert_eq!(reason, LossReason::DeadlinePassed);
        assert_eq!(took, ms(265) - TWO_ROUNDS);
        assert_eq!(guard.state(), HoldState::Lost(LossReason::DeadlinePassed));
        sleep(ms(40)).await;
        assert_eq!(redis.nodes_with("a"), 0);

        let next = if is_taken {
            Some(second.mutex("a").try_lock().await.unwrap())
        } else {
            None
        };

        let (unlocked, took) = timed(guard.unlock()).await;
        assert_lost!(unlocked, LossReason::DeadlinePassed);
        assert_eq!(took, Duration::ZERO);
        if let Some(next) = next {
            assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
        }
    }

    // The keys vanish before the deadline. The nodes' replies are final.
    let guard = first.mutex("b").lock().await.unwrap();
    for node in nodes.all() {
        redis.node(node).remove("b");
    }
    assert_lost!(guard.unlock().await, LossReason::GoneOnServer);

    sleep(secs(10)).await;
    // In Redisson's layout, a release with plain commands that finds nothing is followed by the release script.
    let per_node = if redis.layout == Layout::Plain { 1 } else { 2 };
    assert_eq!(
        first.traffic("b"),
        Traffic::NONE.acquires(nodes.count()).releases(per_node * nodes.count())
    );
}

#[test(paused, model = QUORUMS)]
async fn a_forced_unlock_frees_all_nodes_and_the_holder_learns_of_it(nodes: Nodes) {
    let redis = nodes.redis();
    let first = redis.client();
    let second = redis.client();
    let guard = first.mutex("a").lease(Lease::renewed(ms(900))).lock().await.unwrap();

    assert!(second.force_unlock("a").await.unwrap());
    assert_eq!(redis.nodes_with("a"), 0);

    assert_eq!(within_an_hour(guard.lost()).await, LossReason::GoneOnServer);
    assert_eq!(first.traffic("a").acquires, nodes.count());
    assert_eq!(
        first.traffic("a").renewals,
        nodes.count(),
        "its first renewal finds out"
    );
    redis.assert_nothing_left().await;
    assert!(!second.force_unlock("a").await.unwrap());
}

#[test(paused, model = QUORUMS)]
async fn inspection_reports_what_a_majority_has_and_what_each_node_has(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client();

    // Another owner has node 0, so the client gets only the others.
    redis.node(0).occupy("a", redis.layout, Some(secs(60)));
    let peer = redis.node(0).holder("a").unwrap();
    let guard = client.mutex("a").lock().await.unwrap();

    let found = client.inspect("a").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Mutex));
    assert_eq!(found.layout, Some(redis.layout));
    let owners: Vec<_> = found.holders.iter().map(|holder| &*holder.owner).collect();
    assert_eq!(owners, [guard.owner()]);
    assert_eq!(found.token, Some(guard.token()));

    let seen = found.nodes.iter().map(|node| &*node.holders.as_ref().unwrap()[0].owner);
    assert!(
        seen.eq(nodes.all().map(|node| if node == 0 { &peer } else { guard.owner() })),
        "{found:?}"
    );

    // A lock stored only on a minority has no holder.
    guard.unlock().await.unwrap();
    let found = client.inspect("a").await.unwrap();
    assert!(!found.is_held(), "{found:?}");
    assert_eq!(found.nodes[0].holders.as_ref().unwrap()[0].owner, peer);

    redis.network.stop(1);
    assert_eq!(client.inspect("a").await.unwrap().nodes[1].holders, None);
}

#[test(paused)]
async fn a_lock_that_is_split_between_owners_is_not_taken_for_data() {
    let redis = THREE.redis();
    let first = redis.client();
    let second = redis.client();

    // The first owner keeps only node 0, and the second only node 1.
    let _first = first.mutex("a").lock().await.unwrap();
    redis.node(1).remove("a");
    redis.node(2).remove("a");
    let _second = second.mutex("a").lock().await.unwrap();
    redis.node(2).remove("a");

    let found = first.inspect("a").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Mutex));
    assert!(!found.is_held(), "{found:?}");
    assert!(!found.is_foreign(), "{found:?}");
}

#[test(paused, model = QUORUMS)]
async fn closing_the_keeper_frees_all_nodes(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client();
    drop_when_lost!(client.mutex("a").lock().await.unwrap());

    let report = client.close().await;
    assert_eq!(report.freed, ["a"]);
    assert_eq!(report.unconfirmed, [""; 0]);
    assert_eq!(redis.nodes_with("a"), 0);
}

#[test(paused, model = QUORUMS)]
async fn a_wait_of_zero_is_one_full_attempt(nodes: Nodes) {
    let redis = nodes.redis();
    redis.network.on(acquires("a")).delay_requests(secs(1));
    let (guard, took) = timed(redis.client().mutex("a").max_wait(Duration::ZERO).lock()).await;
    assert_eq!(guard.unwrap().state(), HoldState::Held);
    assert_eq!(took, secs(1) + TWO_ROUNDS);
}

#[test(paused, model = QUORUMS)]
async fn another_kind_of_key_on_a_majority_is_reported(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client();
    for node in nodes.majority() {
        redis.node(node).set_items("a", vec!["x".to_owned()]);
    }

    let error = client.mutex("a").try_lock().await.unwrap_err();
    assert_matches!(error, Error::WrongKind { .. });
    sleep(TWO_ROUNDS).await;
    assert_eq!(redis.nodes_with("a"), nodes.majority().len());
    assert_matches!(client.force_unlock("a").await, Err(Error::WrongKind { .. }));

    // A single wrong key is outvoted and left unchanged.
    for node in nodes.majority().skip(1) {
        redis.node(node).remove("a");
    }
    let guard = client.mutex("a").lock().await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(redis.nodes_with("a"), 1);
    assert_eq!(redis.node(0).members("a"), vec!["x".to_owned()]);
}

#[test(paused)]
async fn an_unlock_counts_what_earlier_requests_freed() {
    let redis = THREE.redis();
    let client = redis.client();
    let guard = client.mutex("a").lock().await.unwrap();

    // The first round frees node 2, and the second round frees node 1.
    client.link.on(releases("a").on_node(0)).times(2).refuse_connections();
    client.link.on(releases("a").on_node(1)).times(1).refuse_connections();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    sleep(ms(100)).await;
    redis.assert_nothing_left().await;

    // Only two nodes store the lock. One releases it, but its reply is lost.
    redis.node(2).occupy("a", redis.layout, Some(secs(60)));
    let guard = client.mutex("a").lock().await.unwrap();
    client.link.on(releases("a").on_node(0)).swallow_reply_then_reset();
    // The client cannot know whether this call freed the lock on that node.
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Ended);
    assert_eq!(redis.nodes_with("a"), 1);
}

#[test(paused, model = QUORUMS)]
async fn a_request_that_runs_just_before_its_timeout_is_revoked(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client();

    // The response timeout is two seconds.
    client.link.on(acquires("a").on_node(0)).delay_requests(ms(1_999));
    client.mutex("a").lock().await.unwrap().unlock().await.unwrap();
    sleep(secs(4)).await;
    assert_eq!(redis.nodes_with("a"), 0);
}
