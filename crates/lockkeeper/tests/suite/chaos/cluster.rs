//! Several keepers on a cluster with slot migrations and failovers, verified by the history checker.

use std::time::Duration;

use lockkeeper_testkit::history::checker::Fault;
use lockkeeper_testkit::{RedisCluster, boot_time_ns, wait_until};

use super::callers::{Callers, LEASE};
use crate::faults::redis::cluster::{SOON, keeper, name_on};

/// The pause between two faults.
const HEALTHY: Duration = Duration::from_millis(700);

/// Slot migrations and manual failovers lose no lock. A master that dies, or is frozen until it is replaced, may lose
/// grants that were not yet replicated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_overlap_is_explained_by_a_master_that_was_lost() {
    let cluster = RedisCluster::start(3, true).await;
    let mut keepers = Vec::new();
    let mut names = Vec::new();
    for shard in 0..3 {
        keepers.push(keeper(&cluster).await);
        names.push(name_on(&cluster, shard).await);
    }
    let callers = Callers::start(keepers, &names, cluster.master(0).folder());

    let mut losses = Vec::new();
    // Migrate the slot and its held locks away and back.
    let slot = cluster.slot(&names[0]).await;
    let (here, there) = (cluster.master(0), cluster.master(1));
    for (from, to) in [(here, there), (there, here)] {
        tokio::time::sleep(HEALTHY).await;
        cluster.begin_move(slot, from, to).await;
        cluster.end_move(slot, from, to).await;
    }
    tokio::time::sleep(HEALTHY).await;
    cluster.fail_over(2).await;

    tokio::time::sleep(HEALTHY).await;
    let began = boot_time_ns();
    cluster.master(1).freeze();
    wait_until("a new master", SOON, async || {
        let role = cluster.replica(1).info_field("replication", "role").await;
        if role == "master" { Ok(()) } else { Err(role) }
    })
    .await;
    cluster.master(1).thaw();
    cluster.takes_over(1).await;
    losses.push((began, boot_time_ns()));

    tokio::time::sleep(HEALTHY).await;
    let began = boot_time_ns();
    cluster.master(0).kill();
    cluster.takes_over(0).await;
    losses.push((began, boot_time_ns()));
    // The pause exposes overlaps with holds of the dead master.
    tokio::join!(callers.all_names_served(), tokio::time::sleep(LEASE + HEALTHY));

    let history = callers.end().await;
    let lease = u64::try_from(LEASE.as_nanos()).unwrap();
    let is_explained = |fault: &Fault| {
        let Fault::Overlap(pair) = fault else { return false };
        let [Some(first), Some(second)] = [&pair.0, &pair.1].map(|entry| entry.grant().map(|grant| grant.returned))
        else {
            return false;
        };
        losses
            .iter()
            .any(|(began, over)| first <= *over && second >= *began && second <= over + lease)
    };
    let faults = history.faults();
    let unexplained: Vec<_> = faults.iter().filter(|fault| !is_explained(fault)).collect();
    assert!(unexplained.is_empty(), "{unexplained:?}\nlosses: {losses:?}");
    assert!(history.grants() > 50, "{} grants prove little", history.grants());
}
