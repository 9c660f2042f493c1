//! Locks on a cluster whose slots move, or whose masters fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lockkeeper::{HoldState, Lease, Unlocked};
use lockkeeper_testkit::{RedisCluster, real_time, wait_until};
use redis::cmd;
use tokio::task::JoinSet;

use super::{SOON, exists, keeper, name_on, names_in_slots_of_their_own, soon, steered_keeper, tolerant_cluster};
use crate::fixture::HOUR;

#[test(stores, multi_thread)]
async fn a_slot_that_moves_takes_its_locks_along() {
    let cluster = tolerant_cluster(3).await;
    let first = keeper(&cluster).await;
    let second = keeper(&cluster).await;
    let slot = cluster.slot("{moving}").await;
    let index = cluster.first_master_of(slot);
    let from = cluster.master(index);
    let to = cluster.master((index + 1) % 3);

    let held = first.mutex("{moving}:held").lock().await.unwrap();
    let waiting = tokio::spawn({
        let mutex = second.mutex("{moving}:held");
        async move { mutex.lock().await }
    });

    cluster.begin_move(slot, from, to).await;
    // During a migration, multi-key requests fail if some keys are missing. So a new lock waits until it ends.
    let new = tokio::spawn({
        let mutex = first.mutex("{moving}:new");
        async move { mutex.lock().await }
    });
    let error = second.mutex("{moving}:tried").try_lock().await.unwrap_err();
    assert!(!error.is_busy() && error.is_retryable(), "{error:?}");
    assert_eq!(held.state(), HoldState::Held);

    cluster.end_move(slot, from, to).await;
    let new = soon("a new lock", new).await.unwrap().unwrap();
    assert!(exists(to, "{moving}:held").await);
    assert!(exists(to, "{moving}:new").await);

    soon("a renewal on the new master", held.extend(Duration::from_mins(1)))
        .await
        .unwrap();
    assert_eq!(soon("the unlock", new.unlock()).await.unwrap(), Unlocked::Freed);
    assert_eq!(soon("the unlock", held.unlock()).await.unwrap(), Unlocked::Freed);
    let guard = soon("the waiter", waiting).await.unwrap().unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(timed, multi_thread)]
async fn an_orderly_failover_keeps_held_locks() {
    let cluster = RedisCluster::start(3, true).await;
    let (first, clock) = steered_keeper(&cluster).await;
    let second = keeper(&cluster).await;
    let name = name_on(&cluster, 0).await;
    let lease = Lease::renewed(HOUR);

    let held = first.mutex(&name).lease(lease).lock().await.unwrap();
    let waiting = tokio::spawn({
        let mutex = second.mutex(&name);
        async move { mutex.lock().await }
    });

    cluster.fail_over(0).await;
    clock.wait_for_renewal(|| held.remaining()).await;
    assert_eq!(held.state(), HoldState::Held);
    assert!(exists(cluster.replica(0), &name).await);

    assert_eq!(soon("the unlock", held.unlock()).await.unwrap(), Unlocked::Freed);
    let guard = soon("the waiter", waiting).await.unwrap().unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(timed, multi_thread)]
async fn a_master_that_dies_is_replaced_and_the_others_continue() {
    let cluster = RedisCluster::start(3, true).await;
    let keeper = keeper(&cluster).await;
    let name = name_on(&cluster, 0).await;
    let other = name_on(&cluster, 1).await;
    keeper.mutex(&name).lock().await.unwrap().unlock().await.unwrap();

    cluster.master(0).kill();
    let guard = keeper.mutex(&other).lock().await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    // A call for a name of the dead master fails, and not long after its wait.
    let started = Instant::now();
    let wait = Duration::from_millis(300);
    let error = keeper.mutex(&name).max_wait(wait).lock().await.unwrap_err();
    assert!(!error.is_busy(), "{error:?}");
    assert_in_time!(started.elapsed() < wait + Duration::from_secs(2));

    // Once the replica has taken over, the same keeper locks there.
    cluster.wait_for_takeover(0).await;
    let guard = soon("the lock on the new master", async {
        loop {
            match keeper.mutex(&name).max_wait(SOON).lock().await {
                Ok(guard) => return guard,
                Err(error) => assert!(error.is_retryable(), "{error:?}"),
            }
        }
    })
    .await;
    assert!(exists(cluster.replica(0), &name).await);
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

/// A shard that does not answer must not hold up the renewals of others, however many there are.
#[test(long, multi_thread)]
async fn holds_of_other_shards_are_renewed_beside_a_frozen_one() {
    let cluster = RedisCluster::start(3, false).await;
    let keeper = keeper(&cluster).await;
    let lease = Lease::renewed(Duration::from_secs(6));

    let mut frozen = Vec::new();
    let mut healthy = Vec::new();
    for name in names_in_slots_of_their_own(&cluster, 300).await {
        let guard = keeper.mutex(&name).lease(lease).lock().await.unwrap();
        match cluster.first_master_of(cluster.slot(&name).await) {
            0 => frozen.push(guard),
            _ => healthy.push(guard),
        }
    }

    cluster.master(0).freeze();
    // Each healthy hold is renewed several times during this wait.
    wait_until("the end of all holds on the frozen shard", SOON, async || {
        let doubtful = healthy.iter().filter(|guard| guard.state() != HoldState::Held).count();
        assert_eq!(doubtful, 0, "of {} on the other shards", healthy.len());
        let not_lost = frozen
            .iter()
            .filter(|guard| !matches!(guard.state(), HoldState::Lost(_)))
            .count();
        if not_lost == 0 { Ok(()) } else { Err(not_lost) }
    })
    .await;

    // Each shard has about 100 of the names. These generous bounds show that both lists had some.
    assert!(frozen.len() > 30);
    assert!(healthy.len() > 60);
    for guard in healthy {
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    }
    cluster.master(0).thaw();
}

/// After a failover, the replicated queue is still served and holds do not overlap.
#[test(long, multi_thread)]
async fn a_queued_waiter_is_served_after_an_orderly_failover() {
    let cluster = RedisCluster::start(3, true).await;
    let name = name_on(&cluster, 0).await;
    let guard = keeper(&cluster).await.mutex(&name).lock().await.unwrap();

    // Four processes enqueue, one after the other. Each returns how many other holders it has met.
    let holders = Arc::new(AtomicUsize::new(0));
    let mut waiting = JoinSet::new();
    for count in 1..=4 {
        let keeper = keeper(&cluster).await;
        let mutex = keeper.mutex(&name);
        let holders = Arc::clone(&holders);
        waiting.spawn(async move {
            let guard = mutex.lock().await.unwrap();
            let other_holders = holders.fetch_add(1, Ordering::SeqCst);
            // Hold long enough to detect an overlap.
            real_time::sleep(Duration::from_millis(100)).await;
            holders.fetch_sub(1, Ordering::SeqCst);
            guard.unlock().await.unwrap();
            drop(keeper);
            other_holders
        });

        wait_until("a queue entry", SOON, async || {
            let queue = format!("lockkeeper_queue:{{{name}}}");
            let positions: usize = cluster.master(0).query(cmd("ZCARD").arg(queue)).await;
            if positions == count { Ok(()) } else { Err(positions) }
        })
        .await;
    }

    cluster.fail_over(0).await;
    guard.unlock().await.unwrap();
    while let Some(other_holders) = soon("the next waiter", waiting.join_next()).await {
        assert_eq!(other_holders.unwrap(), 0, "two holders");
    }
}
