//! Tests that ten times the callers of one keeper cause no more than ten times the reads.

use futures_util::future::{join_all, try_join_all};
use lockkeeper::HoldState;
use lockkeeper::simulation::{CallKind, Matcher};
use tokio::time::sleep;

use super::*;
use crate::fixture::{secs, soon};

#[test(paused, model = Flavour::ALL)]
async fn the_holders_of_a_semaphore_share_their_checks(flavour: Flavour) {
    for holders in [40, 400] {
        let store = SimulatedSessionStore::on(flavour);
        let (process, operator) = (store.process().await, store.process().await);
        let semaphore = process.semaphore("pool").permits(holders);
        let permits = try_join_all((0..holders).map(|_| semaphore.acquire())).await.unwrap();

        store.network.clear_log();
        sleep(secs(5)).await;
        // Each of these reads lists the other permits too.
        let reads = process.link.count(&Matcher::kind(CallKind::Read));
        assert!(reads < 30, "{reads} reads for {holders} holders");

        assert!(permits.iter().all(|permit| permit.state() == HoldState::Held));
        assert!(operator.force_unlock("pool").await.unwrap());
        soon("the losses", join_all(permits.iter().map(|permit| permit.lost()))).await;
    }
}

#[test(paused, model = Flavour::ALL)]
async fn a_crowd_at_a_barrier_is_read_once_for_each_write(flavour: Flavour) {
    for parties in [200, 2_000] {
        let store = SimulatedSessionStore::on(flavour);
        let process = store.process().await;
        let barrier = process.barrier("start", parties);
        soon("the round", try_join_all((0..parties).map(|_| barrier.wait())))
            .await
            .unwrap();

        // A write seats a hundred participants, and the subscription then reads the name.
        let reads = process.link.count(&Matcher::kind(CallKind::Read));
        assert!(
            reads <= 20 + parties as usize / 100,
            "{reads} reads for {parties} parties"
        );
    }
}
