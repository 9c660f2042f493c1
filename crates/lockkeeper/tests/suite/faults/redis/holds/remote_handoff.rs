//! Remote hand-off of a mutex through real scripts and subscriptions. The simulation has its faults and its timing.

use futures_util::{FutureExt, StreamExt};
use lockkeeper::{Keeper, Layout, Mutex, MutexGuard};
use lockkeeper_testkit::{Proxy, ReplicatedGroup, wait_until};
use redis::cmd;

use crate::fixture::proxied_redis::locking;
use crate::fixture::scripts::acquires;
use crate::fixture::{ProxiedRedis, SOON, soon};

const NAME: &str = "baton";

/// Locks behind another caller of the same keeper. Such a holder expects waiters, so its release hands off at once.
async fn lock_after_waiting(mutex: &Mutex) -> MutexGuard {
    let guard = mutex.lock().await.unwrap();
    let mut second = Box::pin(mutex.lock());
    assert!((&mut second).now_or_never().is_none());
    guard.unlock().await.unwrap();
    soon("the freed lock", second).await.unwrap()
}

/// The release skips a waiter whose connection has closed. The next one needs only the message.
#[test(multi_thread, wire)]
async fn a_message_hands_the_lock_to_the_first_connected_waiter() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let wait_for_queue = async |count: usize| {
        let length = cmd("ZCARD").arg(format!("lockkeeper_queue:{{{NAME}}}")).take();
        wait_until("the queue", SOON, async || redis.ask::<usize>(&length).await == count).await;
    };

    let doomed_proxy = Proxy::start(redis.server().address());
    let dead = Keeper::connect(&doomed_proxy.url()).await.unwrap();
    let first = redis.direct().await;
    let last = redis.behind_proxy().await;
    let guard = lock_after_waiting(&first.mutex(NAME)).await;

    // The first waiter enqueues, and then loses its connection.
    let disconnected_waiter = locking(&dead.mutex(NAME));
    wait_for_queue(1).await;
    drop(doomed_proxy);
    redis.wait_for_no_subscriber().await;
    assert_eq!(first.inspect(NAME).await.unwrap().waiting, []);

    let waiting = locking(&last.mutex(NAME));
    wait_for_queue(2).await;

    // The second waiter's own requests no longer reach the server.
    redis.proxy().on(acquires(NAME)).hold_requests();
    let token = guard.token();
    guard.unlock().await.unwrap();
    let (next, _) = soon("the hand-off", waiting).await.unwrap().unwrap();
    assert!(next.token() > token, "the token fell");
    assert_eq!(redis.holder(NAME).await.as_deref(), Some(next.owner()));

    next.unlock().await.unwrap();
    disconnected_waiter.abort();
    redis.wait_for_cleanup(NAME).await;
}

/// A spin mutex waits outside the queue. It gets the lock even if the queue is never empty.
#[test(multi_thread, stores)]
async fn an_endless_queue_starves_no_outside_waiter() {
    let redis = ProxiedRedis::new(Layout::Redisson);

    let mut turns = tokio::task::JoinSet::new();
    for _ in 0..3 {
        let mutex = redis.mutex(&redis.direct().await, NAME);
        turns.spawn(async move {
            loop {
                mutex.lock().await.unwrap().unlock().await.unwrap();
            }
        });
    }

    let outsider = redis.direct().await.spin_mutex(NAME);
    for _ in 0..5 {
        soon("a turn", outsider.lock()).await.unwrap().unlock().await.unwrap();
    }

    turns.shutdown().await;
    redis.wait_for_cleanup(NAME).await;
}

/// A planned failover closes no connection. A waiter subscribed at the old master still receives the new master's
/// messages, and its queue entry was replicated. The release skips this waiter, so it must not publish a grant for it.
#[test(multi_thread, stores)]
async fn a_subscriber_of_a_former_master_is_skipped_without_a_message() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let [old, new] = group.nodes() else {
        unreachable!("a master and a replica")
    };
    let endpoint = Proxy::start(old.address());
    let first = Keeper::connect(&endpoint.url()).await.unwrap();
    let left_behind = Keeper::connect(&old.url()).await.unwrap();

    let queue = format!("lockkeeper_queue:{{{NAME}}}");
    let wait_for_queue = async |count: usize| {
        wait_until("the expected length of the replicated queue", SOON, async || {
            let length: usize = new.query(cmd("ZCARD").arg(&queue)).await;
            if length == count { Ok(()) } else { Err(length) }
        })
        .await;
    };

    let guard = lock_after_waiting(&first.mutex(NAME)).await;
    let mut on_old_master = locking(&left_behind.mutex(NAME));
    wait_for_queue(1).await;

    // A second subscriber of the waiter's channel sees what the waiter sees.
    let mut channels = old.pubsub_channels().await.into_iter();
    let channel = channels.find(|channel| channel.contains("_queue:")).unwrap();
    let mut witness = redis::Client::open(old.url())
        .unwrap()
        .get_async_pubsub()
        .await
        .unwrap();
    witness.subscribe(&channel).await.unwrap();

    // The servers swap roles, and the holder follows to the new master.
    let () = new.query(cmd("REPLICAOF").arg("NO").arg("ONE")).await;
    let address = new.address();
    let () = old
        .query(cmd("REPLICAOF").arg(address.ip().to_string()).arg(address.port()))
        .await;
    group.wait_for_replica(0).await;
    endpoint.set_upstream(address);
    endpoint.reset_all();

    let last = Keeper::connect(&new.url()).await.unwrap();
    let waiting = locking(&last.mutex(NAME));
    wait_for_queue(2).await;

    guard.unlock().await.unwrap();
    let (guard, _) = soon("the one that the master reaches", waiting).await.unwrap().unwrap();

    // Any grant for the waiter at the old master would arrive before this message.
    let () = new.query(cmd("PUBLISH").arg(&channel).arg("the end")).await;
    let first_message = soon("a message", witness.on_message().next()).await.unwrap();
    assert_eq!(first_message.get_payload(), Ok("the end".to_owned()), "two holders");
    let ended = (&mut on_old_master).now_or_never();
    assert!(!matches!(ended, Some(Ok(Ok(_)))), "two holders");

    guard.unlock().await.unwrap();
    on_old_master.abort();
}
