//! Tokens rise although each node has its own.

use lockkeeper::{NodeOutcome, Unlocked};

use super::{Nodes, QUORUMS, THREE, assert_outage, outcomes, write_backs};
use crate::fixture::{acquires, ms, timed};

#[test(paused, model = QUORUMS)]
async fn the_next_majority_knows_the_token_of_a_node_that_was_ahead(nodes: Nodes) {
    const AHEAD: u64 = 1 << 52;
    for ahead in nodes.majority() {
        let bed = nodes.bed();
        bed.node(ahead).reserve_tokens("a", AHEAD);
        let first = bed.client();
        (nodes.majority().end..nodes.0).for_each(|node| first.link.partition_from(node));
        let guard = first.mutex("a").lock().await.unwrap();
        assert_eq!(guard.token().get(), AHEAD + 1);
        guard.unlock().await.unwrap();
        // The two majorities share only one node.
        nodes.minority().for_each(|node| bed.network.stop(node));
        let next = bed.client().mutex("a").lock().await.unwrap();
        assert_eq!(next.token().get(), AHEAD + 2);
    }
}

#[test(paused, model = QUORUMS)]
async fn tokens_that_cannot_be_written_back_are_not_given_out(nodes: Nodes) {
    let bed = nodes.bed();
    let mutex = bed.client_within(ms(300)).mutex("a");
    let held = bed.network.on(write_backs("a")).hold_replies();
    let (refused, took) = timed(mutex.try_lock()).await;
    assert_outage(&refused.unwrap_err());
    assert_eq!(took, ms(300));
    held.release();
    bed.nothing_left().await;
    assert_eq!(mutex.try_lock().await.unwrap().unlock().await, Ok(Unlocked::Freed));
}

/// That node has granted a low token to another caller, which can still win a majority with the third.
#[test(paused)]
async fn a_write_back_does_not_count_on_a_node_that_another_owner_holds() {
    let bed = THREE.bed();
    bed.node(0).occupy("a", bed.layout, None);
    bed.node(1).reserve_tokens("a", 1 << 52);
    bed.network.on(write_backs("a").on_node(2)).black_hole();
    let client = bed.client();
    let error = client.mutex("a").try_lock().await.unwrap_err();
    use NodeOutcome::{Done, NotThere, Unreachable};
    assert!(
        matches!(&*outcomes(&error), [NotThere, Done, Unreachable(_)]),
        "{error:?}"
    );
    assert_eq!(client.link.count(&acquires("a")), 3);
}
