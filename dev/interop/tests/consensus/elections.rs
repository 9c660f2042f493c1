//! Cases for the peers' elections.
//!
//! Each candidate has a number: 0 leads first, and 1 and 2 wait in that order. `shared.caller(number)` is its name.

use lockkeeper::Observation;

use crate::shared_object::Side::{Ours, Theirs};
use crate::shared_object::{SharedObject, assert_served_in_order, soon};

async fn next_leader(observation: &mut Observation) -> Option<String> {
    soon(observation.changed())
        .await
        .unwrap()
        .map(|leader| leader.candidate)
}

pub(crate) async fn both_sides_name_the_same_leader(shared: SharedObject) {
    let election = shared.keeper().await.election(shared.name);
    let mut held = shared.acquire(Theirs, 0).await;
    let mut observation = election.observe();
    assert_eq!(next_leader(&mut observation).await, Some(shared.caller(0)));
    assert!(election.try_campaign().await.unwrap_err().is_busy());

    // Our candidate succeeds the peer, and another of the peer's succeeds ours.
    let ours = shared.enqueue(Ours, 1).await;
    let theirs = shared.enqueue(Theirs, 2).await;
    for (caller, waiter) in [(1, ours), (2, theirs)] {
        held.release().await;
        held = waiter.wait_for_grant().await;

        assert_eq!(next_leader(&mut observation).await, Some(shared.caller(caller)));
        assert_eq!(shared.ask(0, "leader").await, shared.caller(caller));
        let term = election.leader().await.unwrap().expect("a leader").term.unwrap().get();
        // Not every peer reports a token.
        if let Some(token) = held.token {
            assert_eq!(term, token);
        }
    }

    held.release().await;
    assert_eq!(next_leader(&mut observation).await, None);
}

/// The leading peer proclaims a new value, which is its name plus `-again`. That writes to the key that our waiting
/// candidate watches, but must neither elect that candidate nor change the term.
pub(crate) async fn a_new_proclamation_keeps_the_leader(shared: SharedObject) {
    let theirs = shared.acquire(Theirs, 0).await;
    let ours = shared.enqueue(Ours, 1).await;

    shared.ask(0, "proclaim").await;

    let leader = shared
        .keeper()
        .await
        .election(shared.name)
        .leader()
        .await
        .unwrap()
        .expect("a leader");
    assert_eq!(leader.candidate, format!("{}-again", shared.caller(0)));
    assert_eq!(leader.term.map(u64::from), theirs.token);

    assert_served_in_order(theirs, vec![ours]).await;
}
