//! Locks on a real cluster: each name lives on its own shard.

mod failover;
mod identity;
mod multi;
mod removal;
mod signals;

use std::assert_matches;
use std::collections::HashSet;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Error, HoldState, InvalidInput, Keeper, LatchEnd, Lease, Refusal, RwLockReadGuard, Unlocked};
use lockkeeper_testkit::{RedisCluster, RedisServer, real_time, wait_until};
use redis::cmd;

use crate::fixture::HOUR;
use crate::fixture::clock::SteeredClock;

/// The timeout for a hung test. It allows for a failover of several seconds.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// Masters without replicas, which do not take a stalled node for a failed one.
pub(crate) async fn tolerant_cluster(masters: usize) -> RedisCluster {
    RedisCluster::start_with(masters, false, |node| node.config("cluster-node-timeout", "10000")).await
}

/// A keeper whose renewals the test makes due.
async fn steered_keeper(cluster: &RedisCluster) -> (Keeper, SteeredClock) {
    let clock = SteeredClock::running();
    let keeper = Keeper::builder().clock(clock.clone()).connect(&cluster.url()).await;
    (keeper.expect("a running cluster"), clock)
}

pub(crate) async fn keeper(cluster: &RedisCluster) -> Keeper {
    Keeper::connect(&cluster.url()).await.expect("a running cluster")
}

pub(crate) async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    match real_time::timeout(SOON, future).await {
        Ok(output) => output,
        Err(_) => panic!("still waiting for: {what}"),
    }
}

/// A name in the shard of the master with this index.
pub(crate) async fn name_on(cluster: &RedisCluster, index: usize) -> String {
    for number in 0..1_000 {
        let name = format!("name-{number}");
        if cluster.first_master_of(cluster.slot(&name).await) == index {
            return name;
        }
    }
    panic!("a thousand names, and none on master {index}");
}

pub(crate) async fn exists(node: &RedisServer, key: &str) -> bool {
    node.query::<i64>(cmd("EXISTS").arg(key)).await == 1
}

/// With a single-server URL, a cluster node refuses most names. The error suggests the cluster URL.
#[test(stores, multi_thread)]
async fn a_cluster_node_behind_a_single_server_url_is_reported() {
    let cluster = tolerant_cluster(2).await;
    let keeper = Keeper::connect(&cluster.master(0).url()).await.unwrap();
    let name = name_on(&cluster, 1).await;
    let error = keeper.mutex(&name).try_lock().await.unwrap_err();
    assert!(error.to_string().contains("redis+cluster://"), "{error}");
}

#[test(stores, multi_thread)]
async fn every_name_is_locked_on_its_own_shard() {
    let cluster = tolerant_cluster(3).await;
    let first = keeper(&cluster).await;
    let second = keeper(&cluster).await;

    // The names are plain, have a hash tag, or contain spaces. Each is locked as each kind of mutex.
    for number in 0..30 {
        let name = match number % 3 {
            0 => format!("order:{number}"),
            1 => format!("{{orders}}:{number}"),
            _ => format!("with space {number}"),
        };
        for (mutex, rival) in [
            (first.mutex(&name), second.mutex(&name)),
            (first.fair_mutex(&name), second.fair_mutex(&name)),
            (first.redisson_fenced_mutex(&name), second.redisson_fenced_mutex(&name)),
        ] {
            let guard = soon("the lock", mutex.lock()).await.unwrap();
            assert_matches!(rival.try_lock().await, Err(Error::Busy { .. }));

            assert_eq!(first.inspect(&name).await.unwrap().holders[0].owner, guard.owner());
            let shard = cluster.first_master_of(cluster.slot(&name).await);
            assert!(exists(cluster.master(shard), &name).await);

            guard.extend(Duration::from_secs(40)).await.unwrap();
            assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
        }
    }
}

/// Helper keys share the slot of the name. From mike-marcacci/node-redlock#64.
#[test(stores, multi_thread)]
async fn waiters_on_every_shard_are_woken_by_messages_of_their_shard() {
    let cluster = tolerant_cluster(3).await;
    let first = keeper(&cluster).await;
    let second = keeper(&cluster).await;

    for index in 0..3 {
        let name = name_on(&cluster, index).await;
        let guard = first.mutex(&name).lease(Lease::fixed(SOON * 4)).lock().await.unwrap();
        let waiting = tokio::spawn({
            let mutex = second.mutex(&name);
            async move { mutex.lock().await }
        });

        let channel = format!("redisson_lock__channel:{{{name}}}");
        wait_until("a subscription in the shard", SOON, async || {
            let reported = cluster.channels_of(index).await;
            if reported.contains(&channel) {
                Ok(())
            } else {
                Err(reported)
            }
        })
        .await;

        guard.unlock().await.unwrap();
        // Only the message can wake the waiter in time, since the lease is far longer than this wait.
        let next = soon("the waiter", waiting).await.unwrap().unwrap();
        next.unlock().await.unwrap();
    }
}

/// Redisson's testInCluster and the other read-write lock operations, on every shard.
#[test(stores, multi_thread)]
async fn read_write_locks_live_on_the_shard_of_their_name() {
    let cluster = tolerant_cluster(3).await;
    let (first, clock) = steered_keeper(&cluster).await;
    let second = keeper(&cluster).await;

    let mut renewed = Vec::new();
    for index in 0..3 {
        let plain = name_on(&cluster, index).await;
        for name in [plain.clone(), format!("{{{plain}}}:tagged")] {
            let lease = Lease::renewed(HOUR);
            let lock = first.rwlock(&name).lease(lease);
            let other = second.rwlock(&name);

            let reader = lock.read().await.unwrap();
            let beside = other.read().await.unwrap();
            assert!(exists(cluster.master(index), &name).await);

            // The second reader prevents an upgrade.
            let (reader, error) = reader.try_upgrade().await.unwrap_err().into_parts();
            assert_matches!(error, Error::Busy { .. });

            // A writer begins to wait.
            let writing = tokio::spawn({
                let other = other.clone();
                async move { other.write().await }
            });
            wait_until("a notice", SOON, async || {
                !first.inspect(&name).await.unwrap().waiting.is_empty()
            })
            .await;

            // The only reader left can upgrade and downgrade, ahead of that writer.
            beside.unlock().await.unwrap();
            let writer = soon("the upgrade", reader.try_upgrade()).await.unwrap();
            let reader = writer.downgrade().await.unwrap();
            assert_matches!(other.try_read().await, Err(Error::Busy { .. }), "a writer waits");

            assert_eq!(reader.unlock().await.unwrap(), Unlocked::Freed);
            let writer = soon("the writer who waited", writing).await.unwrap().unwrap();
            assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);

            renewed.push(lock.read().await.unwrap());
        }
    }

    // Let renewal batches run on several shards.
    let shortest = || renewed.iter().map(RwLockReadGuard::remaining).min().unwrap();
    clock.wait_for_renewal(shortest).await;
    for reader in renewed {
        assert_eq!(reader.state(), HoldState::Held);
        assert_eq!(reader.unlock().await.unwrap(), Unlocked::Freed);
    }
}

/// The helper keys of semaphores and latches share the name's slot, and messages wake waiters on every shard.
///
/// Redisson's layout has one exception: a latch whose name contains a hash tag. From mike-marcacci/node-redlock#64.
#[test(stores, multi_thread)]
async fn semaphores_and_latches_live_on_the_shards_of_their_names() {
    let cluster = tolerant_cluster(3).await;
    let first = keeper(&cluster).await;
    let second = keeper(&cluster).await;

    for index in 0..3 {
        let plain = name_on(&cluster, index).await;
        assert_semaphore_wakes_waiter(&cluster, &first, &second, &format!("{plain} leased")).await;
        assert_semaphore_wakes_waiter(&cluster, &first, &second, &format!("{{{plain}}}:leased")).await;
        assert_counting_semaphore_wakes_waiter(&cluster, &first, &second, &format!("{{{plain}}}:plain")).await;
        assert_latch_wakes_waiter(&cluster, &first, &second, &format!("{plain} latch")).await;
    }

    // The exception: this latch's name has a hash tag.
    let split = first.latch("{orders}:42");
    let refused = split.try_set_count(1).await;
    assert_matches!(&refused, Err(Error::Refused { refusal, .. }) if *refusal == Refusal::CrossSlot);
    assert_eq!(split.count().await.unwrap(), 0, "nothing was set");
}

async fn assert_semaphore_wakes_waiter(cluster: &RedisCluster, first: &Keeper, second: &Keeper, name: &str) {
    let semaphore = first.semaphore(name);
    semaphore.try_set_permits(2).await.unwrap();
    let both = semaphore.acquire_many(2).await.unwrap();
    both.extend(SOON * 4).await.unwrap();

    let waiting = tokio::spawn({
        let semaphore = second.semaphore(name);
        async move { semaphore.acquire().await }
    });
    wait_for_shard_subscriber(cluster, "redisson_sc", name).await;

    assert_eq!(both.unlock().await.unwrap(), Unlocked::Freed);
    let permit = soon("a permit", waiting).await.unwrap().unwrap();
    permit.unlock().await.unwrap();
    assert_eq!(semaphore.total_permits().await.unwrap(), 2);
}

async fn assert_counting_semaphore_wakes_waiter(cluster: &RedisCluster, first: &Keeper, second: &Keeper, name: &str) {
    let counting = first.counting_semaphore(name);
    counting.try_set_permits(1).await.unwrap();
    counting.acquire().await.unwrap();

    let waiting = tokio::spawn({
        let counting = second.counting_semaphore(name);
        async move { counting.acquire().await }
    });
    wait_for_shard_subscriber(cluster, "redisson_sc", name).await;

    counting.release(1).await.unwrap();
    soon("the number", waiting).await.unwrap().unwrap();
}

async fn assert_latch_wakes_waiter(cluster: &RedisCluster, first: &Keeper, second: &Keeper, name: &str) {
    let latch = first.latch(name);
    latch.try_set_count(1).await.unwrap();

    let waiting = tokio::spawn({
        let latch = second.latch(name);
        async move { latch.wait().await }
    });
    wait_for_shard_subscriber(cluster, "redisson_countdownlatch__channel__", name).await;

    assert_eq!(latch.count_down().await.unwrap(), 0);
    assert_eq!(soon("the latch", waiting).await.unwrap().unwrap(), LatchEnd::Open);
}

/// Waits until the channel of `name` has a subscriber on any shard.
pub(crate) async fn wait_for_shard_subscriber(cluster: &RedisCluster, prefix: &str, name: &str) {
    wait_until("a subscription in a shard", SOON, async || {
        let mut all = Vec::new();
        for index in 0..3 {
            let reported = cluster.channels_of(index).await;
            all.extend(reported);
        }

        let found = all
            .iter()
            .any(|channel| channel.starts_with(prefix) && channel.contains(name));
        if found { Ok(()) } else { Err(all) }
    })
    .await;
}

/// Each slot needs a request of its own, and none of them waits for the answer to another.
#[test(long, multi_thread)]
async fn renewals_of_a_thousand_slots_are_under_way_at_once() {
    const SLOTS: usize = 1_000;
    let cluster = tolerant_cluster(1).await;
    let keeper = keeper(&cluster).await;

    // The first renewal opens the renewal connection.
    let short = keeper.mutex("short").lease(Lease::renewed(Duration::from_secs(2)));
    let short = short.lock().await.unwrap();
    let mut last = short.remaining();
    wait_until("a renewal", SOON, async || {
        let before = std::mem::replace(&mut last, short.remaining());
        last > before
    })
    .await;
    short.unlock().await.unwrap();

    let lease = Lease::renewed(Duration::from_secs(15));
    let names = names_in_slots_of_their_own(&cluster, SLOTS).await;
    let guards = join_all(names.iter().map(|name| {
        let mutex = keeper.mutex(name).lease(lease);
        async move { mutex.lock().await.unwrap() }
    }))
    .await;

    // A frozen server answers nothing, so all requests that the keeper sends now are in flight together.
    cluster.master(0).freeze();
    let before = keeper.round_trips();
    wait_until("a request for every slot", SOON, async || {
        let sent = keeper.round_trips() - before;
        if sent >= SLOTS as u64 { Ok(()) } else { Err(sent) }
    })
    .await;

    cluster.master(0).thaw();
    wait_until("the renewal of every hold", SOON, async || {
        let others = guards.iter().filter(|guard| guard.state() != HoldState::Held).count();
        if others == 0 { Ok(()) } else { Err(others) }
    })
    .await;
}

/// Returns `count` names in distinct slots.
async fn names_in_slots_of_their_own(cluster: &RedisCluster, count: usize) -> Vec<String> {
    let mut slots = HashSet::new();
    let mut names = Vec::new();
    for number in 0.. {
        let name = format!("name-{number}");
        if slots.insert(cluster.slot(&name).await) {
            names.push(name);
        }
        if names.len() == count {
            break;
        }
    }
    names
}

#[test(stores, multi_thread)]
async fn one_seed_node_is_enough_and_none_is_an_error() {
    let cluster = tolerant_cluster(3).await;
    let url = format!("redis+cluster://127.0.0.1:1,{}", cluster.master(2).address());
    let keeper = Keeper::connect(&url).await.unwrap();

    for index in 0..3 {
        let name = name_on(&cluster, index).await;
        let guard = keeper.mutex(&name).lock().await.unwrap();
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    }

    // No seed node answers.
    let error = Keeper::connect("redis+cluster://127.0.0.1:1,127.0.0.1:2")
        .await
        .unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");

    // These URLs have no host, an empty host, and a database number.
    for bad in [
        "redis+cluster://",
        "redis+cluster://a,,b",
        "redis+cluster://127.0.0.1:1/3",
    ] {
        let connected = Keeper::connect(bad).await;
        assert_matches!(
            connected,
            Err(Error::Invalid {
                what: InvalidInput::Configuration,
                ..
            }),
            "{bad}"
        );
    }

    // A server without cluster mode is rejected.
    let alone = RedisServer::start();
    let url = format!("redis+cluster://{}", alone.address());
    assert_matches!(Keeper::connect(&url).await, Err(Error::Refused { .. }));
}

/// The next regular renewal is 20 minutes away, so only an early one can find the loss in time.
#[test(stores)]
async fn a_closed_connection_to_a_shard_brings_the_renewal_forward() {
    let cluster = tolerant_cluster(3).await;
    let mutex = keeper(&cluster).await.mutex("a").lease(Lease::renewed(HOUR));
    let guard = mutex.lock().await.unwrap();

    let master = cluster.master(cluster.first_master_of(cluster.slot("a").await));
    master.query::<()>(&cmd("FLUSHALL")).await;
    master.disconnect_clients().await;

    assert_eq!(
        soon("the loss", guard.lost()).await,
        lockkeeper::LossReason::GoneOnServer
    );
}
