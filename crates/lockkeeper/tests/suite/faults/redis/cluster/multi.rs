//! The multi mutex and the barrier on a real cluster.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, Lease, LossReason, Unlocked};
use lockkeeper_testkit::{RedisCluster, assert_invalid, wait_until};
use redis::cmd;

use super::{SOON, exists, keeper, name_on, soon, tolerant_cluster, wait_for_shard_subscriber};
use crate::conformance::multi::overlap;
use crate::fixture::spawn;

/// One name on each of three shards.
async fn names(cluster: &RedisCluster) -> [String; 3] {
    [
        name_on(cluster, 0).await,
        name_on(cluster, 1).await,
        name_on(cluster, 2).await,
    ]
}

/// Whether each name exists on its shard.
async fn held(cluster: &RedisCluster, names: &[String; 3]) -> [bool; 3] {
    let mut held = [false; 3];
    for (index, name) in names.iter().enumerate() {
        held[index] = exists(cluster.master(index), name).await;
    }
    held
}

async fn wait_until_all_free(cluster: &RedisCluster, names: &[String; 3]) {
    wait_until("all names to be free", SOON, async || {
        let held = held(cluster, names).await;
        if held == [false; 3] { Ok(()) } else { Err(held) }
    })
    .await;
}

/// From mike-marcacci/node-redlock#64.
#[test(long, multi_thread)]
async fn names_of_all_shards_are_taken_together_renewed_and_freed() {
    let cluster = RedisCluster::start(3, false).await;
    let first = keeper(&cluster).await;
    let second = keeper(&cluster).await;
    let names = names(&cluster).await;

    let lease = Lease::renewed(Duration::from_secs(2));
    let all = first.multi_lock(&names).lease(lease).lock().await.unwrap();
    assert_eq!(held(&cluster, &names).await, [true; 3]);
    for (name, owner) in all.names().zip(all.owners()) {
        let single = second.redisson_fenced_mutex(name).try_lock().await;
        assert_matches!(single, Err(Error::Busy { .. }));
        assert_eq!(first.inspect(name).await.unwrap().holders[0].owner, owner);
        assert_eq!(first.inspect(name).await.unwrap().token, all.token_of(name));
    }

    // Longer than the lease, with batches on every shard.
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(all.state(), HoldState::Held);
    all.extend(SOON).await.unwrap();
    assert_eq!(all.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(held(&cluster, &names).await, [false; 3]);

    // Losing one name loses the whole hold, and the other names are released.
    let all = first.multi_lock(&names).lease(lease).lock().await.unwrap();
    let _: i64 = cluster.master(1).query(cmd("DEL").arg(&names[1])).await;
    soon("the loss", all.lost()).await;
    assert_lost!(all.unlock().await, LossReason::GoneOnServer);
    wait_until_all_free(&cluster, &names).await;
}

/// From mike-marcacci/node-redlock#64.
#[test(stores, multi_thread)]
async fn one_busy_name_on_any_shard_leaves_the_others_free() {
    let cluster = tolerant_cluster(3).await;
    let first = keeper(&cluster).await;
    let second = keeper(&cluster).await;
    let names = names(&cluster).await;

    for (index, name) in names.iter().enumerate() {
        let single = second.mutex(name).lease(Lease::fixed(SOON * 4)).lock().await.unwrap();
        let mut only_this = [false; 3];
        only_this[index] = true;

        let failed = first.multi_lock(&names).try_lock().await.unwrap_err();
        assert_matches!(&failed, Error::Busy { name: busy, .. } if busy == name);
        assert_eq!(held(&cluster, &names).await, only_this, "given back before the answer");

        // A waiter soon releases the other names, and a message from the busy name's shard wakes it.
        let waiting = spawn({
            let all = first.multi_lock(&names);
            async move { all.lock().await }
        });
        wait_for_shard_subscriber(&cluster, "redisson_lock__channel", name).await;
        wait_until("no name held", SOON, async || held(&cluster, &names).await == only_this).await;

        single.unlock().await.unwrap();
        let all = soon("the waiter", waiting).await.unwrap().unwrap();
        assert_eq!(all.unlock().await.unwrap(), Unlocked::Freed);
        assert_eq!(held(&cluster, &names).await, [false; 3]);
    }
}

/// From mike-marcacci/node-redlock#64.
#[test(stores, multi_thread)]
async fn another_kind_on_any_shard_is_reported_by_its_name() {
    let cluster = tolerant_cluster(3).await;
    let keeper = keeper(&cluster).await;
    let names = names(&cluster).await;

    for (index, name) in names.iter().enumerate() {
        let _: i64 = cluster.master(index).query(cmd("LPUSH").arg(name).arg("x")).await;
        let rejected = keeper.multi_lock(&names).lock().await.unwrap_err();
        assert_matches!(&rejected, Error::WrongKind { name: wrong, .. } if wrong == name);

        let mut only_this = [false; 3];
        only_this[index] = true;
        wait_until("no name held", SOON, async || held(&cluster, &names).await == only_this).await;
        let _: i64 = cluster.master(index).query(cmd("DEL").arg(name)).await;
    }

    // An empty set is rejected too.
    let none: [&str; 0] = [];
    let rejected = keeper.multi_lock(none).try_lock().await.unwrap_err();
    assert_invalid(Err::<(), _>(&rejected), "at least one name");
}

/// Sets that span shards neither deadlock nor livelock, in any order of names.
#[test(long, multi_thread)]
async fn overlapping_sets_of_all_shards_all_finish() {
    let cluster = RedisCluster::start(3, false).await;
    let keepers = [keeper(&cluster).await, keeper(&cluster).await, keeper(&cluster).await];
    overlap(keepers).await;
}

#[test(long, multi_thread)]
async fn a_wait_that_is_dropped_anywhere_holds_nothing() {
    let cluster = RedisCluster::start(3, false).await;
    let keeper = keeper(&cluster).await;
    let names = names(&cluster).await;

    // Drop the call at times from before its first request to after its last reply.
    for microseconds in (0..4_000).step_by(100) {
        let all = keeper.multi_lock(&names).lease(Lease::fixed(SOON * 4));
        let timeout = Duration::from_micros(microseconds);
        drop(tokio::time::timeout(timeout, all.lock()).await);
    }

    wait_until_all_free(&cluster, &names).await;
    let guard = soon("all of them", keeper.multi_lock(&names).lock()).await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

/// While one shard is unreachable, the names on other shards are not kept.
#[test(long, multi_thread)]
async fn a_shard_that_is_down_keeps_no_name_of_the_others() {
    let cluster = RedisCluster::start(3, false).await;
    let first = keeper(&cluster).await;
    let second = keeper(&cluster).await;
    let names = names(&cluster).await;
    let held = first
        .multi_lock(&names)
        .lease(Lease::renewed(Duration::from_secs(2)))
        .lock()
        .await
        .unwrap();

    cluster.master(1).kill();
    soon("the loss", held.lost()).await;
    drop(held);

    let wait = Duration::from_millis(500);
    let error = second.multi_lock(&names).max_wait(wait).lock().await.unwrap_err();
    assert!(!error.is_busy() && error.is_retryable(), "{error:?}");

    for index in [0, 2] {
        let guard = soon("a name of another shard", second.mutex(&names[index]).lock())
            .await
            .unwrap();
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    }
}

async fn wait_for_participants(keeper: &Keeper, name: &str, waiting: u32) {
    wait_until("a participant to wait", SOON, async || {
        keeper.barrier(name, 2).waiting().await.ok() == Some(waiting)
    })
    .await;
}

/// A barrier's keys share the name's slot, and its messages wake participants on every shard.
/// From mike-marcacci/node-redlock#64.
#[test(stores, multi_thread)]
async fn barriers_live_on_the_shards_of_their_names() {
    let cluster = tolerant_cluster(3).await;
    let first = keeper(&cluster).await;
    let second = keeper(&cluster).await;

    for index in 0..3 {
        let plain = name_on(&cluster, index).await;
        for name in [plain.clone(), format!("{{{plain}}}:tagged")] {
            let lease = Lease::renewed(Duration::from_mins(2));
            let waiting = spawn({
                let barrier = first.barrier(&name, 2).lease(lease);
                async move { barrier.wait().await }
            });
            wait_for_participants(&second, &name, 1).await;
            wait_for_shard_subscriber(&cluster, "lockkeeper_barrier_channel", &plain).await;
            assert!(exists(cluster.master(index), &name).await);

            // A second participant completes the round.
            let came = soon("the second participant", second.barrier(&name, 2).wait())
                .await
                .unwrap();
            // Only the message can wake the participant in time, since its next heartbeat is much later.
            let waited = soon("the first participant", waiting).await.unwrap().unwrap();
            assert_eq!(came.round, waited.round);

            // A reset breaks the next round, and wakes its participant too.
            let waiting = spawn({
                let barrier = first.barrier(&name, 2).lease(lease);
                async move { barrier.wait().await }
            });
            wait_for_participants(&second, &name, 1).await;
            second.barrier(&name, 2).reset().await.unwrap();
            let broken = soon("the broken round", waiting).await.unwrap();
            assert_matches!(broken, Err(Error::BarrierBroken { .. }));
        }
    }
}
