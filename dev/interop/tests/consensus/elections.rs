//! Cases for the peers' elections.

use lockkeeper::Observation;

use crate::stage::Side::{Ours, Theirs};
use crate::stage::{Stage, served_in_order, soon};

async fn next_leader(observation: &mut Observation) -> Option<String> {
    soon(observation.changed())
        .await
        .unwrap()
        .map(|leader| leader.candidate)
}

pub(crate) async fn both_sides_name_the_same_leader(stage: Stage) {
    let election = stage.keeper().await.election(stage.name);
    let mut held = stage.acquire(Theirs, 0).await;
    let mut observation = election.observe();
    assert_eq!(next_leader(&mut observation).await, Some(stage.caller(0)));
    assert!(election.try_campaign().await.unwrap_err().is_busy());

    for (caller, waiter) in [(1, stage.enqueue(Ours, 1).await), (2, stage.enqueue(Theirs, 2).await)] {
        held.release().await;
        held = waiter.granted().await;
        assert_eq!(next_leader(&mut observation).await, Some(stage.caller(caller)));
        assert_eq!(stage.ask(0, "leader").await, stage.caller(caller));
        let term = election.leader().await.unwrap().expect("a leader").term.unwrap().get();
        assert_eq!(term, held.token.unwrap_or(term));
    }
    held.release().await;
    assert_eq!(next_leader(&mut observation).await, None);
}

/// The proclamation writes to the key that our candidate watches.
pub(crate) async fn a_new_proclamation_keeps_the_leader(stage: Stage) {
    let theirs = stage.acquire(Theirs, 0).await;
    let ours = stage.enqueue(Ours, 1).await;
    stage.ask(0, "proclaim").await;
    let leader = stage
        .keeper()
        .await
        .election(stage.name)
        .leader()
        .await
        .unwrap()
        .expect("a leader");
    assert_eq!(leader.candidate, format!("{}-again", stage.caller(0)));
    assert_eq!(leader.term.map(u64::from), theirs.token);
    served_in_order(theirs, vec![ours]).await;
}
