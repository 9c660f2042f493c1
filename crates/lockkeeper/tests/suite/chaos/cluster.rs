//! A cluster with slot migrations and failovers.

use lockkeeper_testkit::{RedisCluster, wait_until};
use tokio::time::sleep;

use super::checker::Promise;
use super::driver::Run;
use super::sentinel::{HEALTHY, LEASE, run_on};
use crate::faults::redis::cluster::{keeper, name_on};
use crate::fixture::LONG_TIMEOUT;

/// The numbers are shards.
#[derive(Clone, Copy, Debug)]
enum Fault {
    MoveSlot { from: usize, to: usize },
    FailOver(usize),
    Freeze(usize),
    Kill(usize),
}

/// A master that dies, or is frozen until it is replaced, has had each grant confirmed by its replica.
#[test(long, multi_thread)]
async fn nothing_overlaps_in_migrations_and_failovers() {
    let cluster = RedisCluster::start(3, true).await;
    let mut names = Vec::new();
    for shard in 0..3 {
        names.push(name_on(&cluster, shard).await);
    }

    let mut run = run_on(&names);
    for _ in 0..3 {
        run.add(&keeper(&cluster).await, 1);
    }

    // The last three faults use up the replicas, so the faults cannot be repeated.
    let slot = cluster.slot(&names[0]).await;
    let faults = [
        Fault::MoveSlot { from: 0, to: 1 },
        Fault::MoveSlot { from: 1, to: 0 },
        Fault::FailOver(2),
        Fault::Freeze(1),
        Fault::Kill(0),
    ];

    run.inject(&faults, &mut async |_: &mut Run, fault: Fault| {
        sleep(HEALTHY).await;

        match fault {
            Fault::MoveSlot { from, to } => {
                let from = cluster.master(from);
                let to = cluster.master(to);
                cluster.begin_move(slot, from, to).await;
                cluster.end_move(slot, from, to).await;
            }
            Fault::FailOver(shard) => cluster.fail_over(shard).await,
            Fault::Freeze(shard) => {
                cluster.master(shard).freeze();
                let role = async || cluster.replica(shard).info_field("replication", "role").await;
                wait_until("a new master", LONG_TIMEOUT, async || role().await == "master").await;
                cluster.master(shard).thaw();
            }
            Fault::Kill(shard) => cluster.master(shard).kill(),
        }

        if let Fault::Freeze(shard) | Fault::Kill(shard) = fault {
            cluster.wait_for_takeover(shard).await;
        }
    })
    .await;

    // The pause exposes overlaps with holds of the dead master.
    tokio::join!(run.wait_until_served(1), sleep(LEASE + HEALTHY));

    run.check(Promise::Exclusion).await;
}
