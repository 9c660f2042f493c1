//! Tests that fencing tokens rise on a quorum, although each node takes its tokens from its own clock.
//!
//! A token is a time in microseconds, or higher than the name's last token. The client takes the highest token of its
//! majority and *writes it back* to the nodes. It rejects a token that is more than an hour ahead of those of a
//! majority. A node keeps one *high-water mark* for all names, and an entry for each name that is ahead of that mark.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::simulation::ModelServer;
use lockkeeper::{NodeOutcome, Refusal, Unlocked};
use tokio::time::sleep;

use super::{Nodes, QUORUMS, THREE, assert_outage, outcomes, write_backs};
use crate::fixture::{Client, ROUND_TRIP, SimulatedRedis, acquires, ms, secs, timed};

const DAY: Duration = secs(86_400);

/// The key in which a node stores its high-water mark, under the empty name, and the names that are ahead.
const CLOCK_KEY: &str = "lockkeeper_clock:{aaaa}:";

/// The last token but one.
const NEARLY_LAST: u64 = (1 << 53) - 2;

/// A token that is decades ahead of every node's clock.
const FAR_AHEAD: u64 = 1 << 52;

/// The token that the last node's clock will reach after `lead`.
fn token_in(redis: &SimulatedRedis, lead: Duration) -> u64 {
    let time = redis.model.servers().last().unwrap().time() + lead;
    time.as_micros().try_into().unwrap()
}

async fn lock_once(client: &Client, name: &str) -> u64 {
    let guard = client.mutex(name).try_lock().await.unwrap();
    let token = guard.token().get();
    // The token reaches the nodes that the majority did not wait for.
    sleep(ROUND_TRIP).await;
    guard.unlock().await.unwrap();
    token
}

/// Asserts that the tokens of "b" still follow the clock, so a high token of "a" has not spread to other names.
async fn assert_other_name_follows_the_clock(redis: &SimulatedRedis, client: &Client) {
    assert!(lock_once(client, "b").await < token_in(redis, ms(1)));
}

#[test(paused, model = QUORUMS)]
async fn the_next_majority_knows_the_token_of_a_node_that_was_ahead(nodes: Nodes) {
    for ahead in nodes.majority() {
        let redis = nodes.redis();
        let high = token_in(&redis, secs(3_000));
        redis.node(ahead).reserve_tokens("a", high);

        // The first client reaches only a bare majority, which includes the node that is ahead.
        let first = redis.client();
        for node in nodes.majority().end..nodes.count() {
            first.link.partition_from(node);
        }
        let guard = first.mutex("a").lock().await.unwrap();
        assert_eq!(guard.token().get(), high + 1);
        guard.unlock().await.unwrap();

        // The two majorities share only one node.
        for node in nodes.minority() {
            redis.network.stop(node);
        }
        let next = redis.client().mutex("a").lock().await.unwrap();
        assert_eq!(next.token().get(), high + 2);
        assert_other_name_follows_the_clock(&redis, &redis.client()).await;
    }
}

#[test(paused, model = QUORUMS)]
async fn a_minority_can_neither_stop_names_nor_spread_its_token(nodes: Nodes) {
    // Four ways in which a node gets far ahead: Redisson's counter, the name's token, the high-water mark, the clock.
    let faults: [fn(&ModelServer); 4] = [
        |node| node.set_text("redisson_lock_token:{a}", &NEARLY_LAST.to_string(), None),
        |node| node.reserve_tokens("a", NEARLY_LAST),
        |node| node.reserve_tokens("", NEARLY_LAST),
        |node| node.step_clock_forward(DAY),
    ];

    // Each fault strikes each run of neighbouring nodes that is a minority.
    let all_minorities = |fault| nodes.majority().map(move |first| (fault, first));
    for (fault, first) in faults.into_iter().flat_map(all_minorities) {
        let redis = nodes.redis();
        for node in nodes.minority() {
            fault(redis.node(first + node));
        }

        let client = redis.client();
        let mut last = 0;
        for name in ["a", "b", "a", "b", "a"] {
            let token = lock_once(&client, name).await;
            assert!(last < token && token < token_in(&redis, ms(1)), "{token} after {last}");
            last = token;
        }
    }
}

/// Before each grant, a random node moves ahead by up to just over an hour, and any minority may be cut off.
#[test(paused, model = QUORUMS)]
async fn tokens_rise_while_nodes_move_ahead_in_steps(nodes: Nodes) {
    for seed in 0..3 {
        let redis = nodes.redis();
        let mut random = fastrand::Rng::with_seed(seed);

        // The last token of each of the two names, "0" and "1".
        let mut last = [0; 2];
        for _ in 0..40 {
            let node = redis.node(random.usize(..nodes.count()));
            let name = random.usize(..2);
            let step = secs([0, 1, 3_599, 3_601][random.usize(..4)]);
            let ahead = last[name] + u64::try_from(step.as_micros()).unwrap();
            if random.bool() {
                node.step_clock_forward(step);
            } else {
                node.set_text(&format!("redisson_lock_token:{{{name}}}"), &ahead.to_string(), None);
            }

            let client = redis.client();
            let reaches_all = random.bool();
            if !reaches_all {
                for _ in nodes.minority() {
                    client.link.partition_from(random.usize(..nodes.count()));
                }
            }

            match client.mutex(&name.to_string()).try_lock().await {
                Ok(guard) => {
                    let before = std::mem::replace(&mut last[name], guard.token().get());
                    assert!(before < last[name], "seed {seed}: {} after {before}", last[name]);
                    guard.unlock().await.unwrap();
                }
                Err(error) => assert!(!reaches_all, "seed {seed}: {error:?}"),
            }

            // Whatever a cut-off client has left expires.
            sleep(secs(60)).await;
        }
    }
}

/// Only nodes 0 and 1 are up. Node 0's token is rejected as too far ahead. Node 1's lower token cannot be used either,
/// because node 0 may be the only one that knows the last token.
#[test(paused)]
async fn a_node_that_is_far_ahead_does_not_complete_a_majority() {
    let redis = THREE.redis();
    redis.node(0).reserve_tokens("a", FAR_AHEAD);
    redis.network.stop(2);
    let client = redis.client();

    let error = client.mutex("a").try_lock().await.unwrap_err();
    use NodeOutcome::{Done, Refused, Unreachable};
    assert_matches!(
        &*outcomes(&error),
        [Refused(Refusal::Other, _), Done, Unreachable(_)],
        "{error:?}"
    );

    assert_other_name_follows_the_clock(&redis, &client).await;
    redis.assert_nothing_left().await;
}

/// Node 0 is far ahead, and another owner has node 2 for a second. A try reports busy rather than an outage, and a
/// waiter then gets an ordinary token from nodes 1 and 2.
#[test(paused)]
async fn a_node_that_is_far_ahead_leaves_a_split_vote_busy() {
    let redis = THREE.redis();
    redis.node(0).reserve_tokens("a", FAR_AHEAD);
    redis.node(2).occupy("a", redis.layout, Some(secs(1)));
    let mutex = redis.client().mutex("a");

    assert!(mutex.try_lock().await.unwrap_err().is_busy());
    assert!(mutex.lock().await.unwrap().token().get() < token_in(&redis, ms(1)));
}

#[test(paused, model = QUORUMS)]
async fn a_name_that_is_far_ahead_on_a_majority_stays_ahead_alone(nodes: Nodes) {
    let redis = nodes.redis();
    for node in nodes.majority() {
        redis.node(node).reserve_tokens("a", FAR_AHEAD);
    }

    let client = redis.client();
    assert_eq!(lock_once(&client, "a").await, FAR_AHEAD + 1);

    for node in nodes.minority() {
        redis.network.stop(node);
    }
    assert_eq!(lock_once(&client, "a").await, FAR_AHEAD + 2);
    assert_other_name_follows_the_clock(&redis, &client).await;
}

#[test(paused)]
async fn a_node_whose_clock_is_far_behind_keeps_nothing_for_each_name() {
    let redis = THREE.redis();
    redis.node(0).step_clock_back(DAY);
    let client = redis.client();
    let last = lock_once(&client, "a").await;

    // The node has learnt the others' time, so it can stand in for one of them.
    redis.network.stop(1);
    assert!(lock_once(&client, "a").await > last);
    lock_once(&client, "b").await;
    assert_eq!(redis.node(0).members(CLOCK_KEY), [""], "only the high-water mark");
}

/// The high-water marks of nodes 1 and 2 are a day ahead. Node 0 lacks that mark, as it would after a restart.
#[test(paused)]
async fn a_node_whose_high_water_mark_is_far_behind_keeps_entries_for_few_names() {
    let redis = THREE.redis();
    let high = token_in(&redis, DAY);
    for node in 1..3 {
        redis.node(node).reserve_tokens("", high);
    }

    let client = redis.client();
    for name in 0..300 {
        assert!(lock_once(&client, &name.to_string()).await > high);
    }
    // A node keeps at most 128 names beside its high-water mark.
    assert_eq!(redis.node(0).members(CLOCK_KEY).len(), 128 + 1);

    // It has learnt the others' high-water mark, so it can stand in for one of them.
    redis.network.stop(1);
    assert!(lock_once(&client, "a").await > high);
}

#[test(paused, model = QUORUMS)]
async fn tokens_that_cannot_be_written_back_are_not_given_out(nodes: Nodes) {
    let redis = nodes.redis();
    let mutex = redis.client_within(ms(300)).mutex("a");
    let held = redis.network.on(write_backs("a")).hold_replies();

    let (failed, took) = timed(mutex.try_lock()).await;
    assert_outage(&failed.unwrap_err());
    assert_eq!(took, ms(300));

    held.release();
    redis.assert_nothing_left().await;
    assert_eq!(mutex.try_lock().await.unwrap().unlock().await.unwrap(), Unlocked::Freed);
}

/// Nodes 1 and 2 grant the lock, but the write-back of node 1's high token to node 2 is lost.
///
/// Node 0 must not count instead. Its owner may have a lower token from it, and could still win a majority with node 2.
#[test(paused)]
async fn a_write_back_does_not_count_on_a_node_that_another_owner_holds() {
    let redis = THREE.redis();
    redis.node(0).occupy("a", redis.layout, None);
    redis.node(1).reserve_tokens("a", token_in(&redis, secs(60)));
    redis.network.on(write_backs("a").on_node(2)).black_hole();
    let client = redis.client();

    let error = client.mutex("a").try_lock().await.unwrap_err();
    use NodeOutcome::{Done, NotThere, Unreachable};
    assert_matches!(&*outcomes(&error), [NotThere, Done, Unreachable(_)], "{error:?}");

    assert_eq!(client.link.count(&acquires("a")), 3);
}
