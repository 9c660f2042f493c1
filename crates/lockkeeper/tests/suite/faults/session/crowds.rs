//! Tests the load that hundreds of callers of one keeper put on the servers, and their effect on the keeper's
//! heartbeat.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Keeper, Lease, MutexGuard};
use lockkeeper_testkit::{Store, wait_until};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use super::LONG_TIMEOUT;
use crate::fixture::{RelayedNamespace, SessionStore};

const CALLERS: usize = 300;

/// The reply bytes that one caller may cost. A single listing of the whole queue is three to five times as long.
const MAX_BYTES_PER_CALLER: usize = 8_000;

/// A namespace, a keeper whose traffic its relay counts, and a keeper for everything else.
async fn two_keepers(store: SessionStore) -> (RelayedNamespace, Keeper, Keeper) {
    let namespace = RelayedNamespace::on(store).await;
    let parameters = "response-timeout=2s&connect-timeout=30s";
    let (keeper, other) = tokio::join!(namespace.relayed(parameters), namespace.direct(parameters));
    (namespace, keeper, other)
}

async fn wait_for_waiters(keeper: &Keeper, count: usize) {
    wait_until("the waiters", LONG_TIMEOUT, async || {
        sleep(Duration::from_millis(100)).await;
        keeper.inspect("hot").await.unwrap().waiting.len() == count
    })
    .await;
}

#[track_caller]
fn assert_cheap(namespace: &RelayedNamespace) {
    let bytes = namespace.relay.reply_bytes() / CALLERS;
    assert!(bytes < MAX_BYTES_PER_CALLER, "{bytes} bytes for each caller");
}

/// Counts the readers inside a lock, or is -1 for a writer. Panics if a writer meets any other holder.
#[derive(Clone, Default)]
struct Inside(Arc<AtomicI32>);

impl Inside {
    async fn write(&self) {
        assert_eq!(self.0.swap(-1, Ordering::SeqCst), 0);
        yield_now().await;
        assert_eq!(self.0.swap(0, Ordering::SeqCst), -1);
    }

    async fn read(&self) {
        assert!(self.0.fetch_add(1, Ordering::SeqCst) >= 0);
        yield_now().await;
        assert!(self.0.fetch_sub(1, Ordering::SeqCst) > 0);
    }
}

/// Queues fair waiters, calls `disturb`, and checks that they are served one at a time and in their order.
async fn serve_fair_waiters(keeper: &Keeper, other: &Keeper, count: usize, disturb: impl AsyncFn()) {
    let guard = other.fair_mutex("hot").lock().await.unwrap();

    let mut waiters = JoinSet::new();
    let inside = Inside::default();
    for _ in 0..count {
        let mutex = keeper.fair_mutex("hot").max_wait(LONG_TIMEOUT * 2);
        let inside = inside.clone();
        waiters.spawn(async move {
            let guard = mutex.lock().await.unwrap();
            inside.write().await;
            (guard.token(), guard.owner().to_owned())
        });
    }
    wait_for_waiters(other, count).await;
    let queue = other.inspect("hot").await.unwrap().waiting;

    disturb().await;
    assert!(waiters.try_join_next().is_none());

    guard.unlock().await.unwrap();
    let mut served = timeout(LONG_TIMEOUT * 2, waiters.join_all()).await.unwrap();

    served.sort();
    assert!(served.is_sorted_by(|(token, _), (next, _)| token < next));
    let owners = served.iter().map(|(_, owner)| owner);
    assert!(owners.eq(queue.iter().map(|waiter| &waiter.owner)));
}

#[test(multi_thread, long = SessionStore::ALL)]
async fn fair_waiters_do_not_each_read_the_queue(store: SessionStore) {
    let (namespace, keeper, other) = two_keepers(store).await;
    serve_fair_waiters(&keeper, &other, CALLERS, async || {}).await;
    assert_cheap(&namespace);
}

#[test(multi_thread, long = SessionStore::ALL)]
async fn a_long_queue_keeps_its_order_when_the_connection_breaks(store: SessionStore) {
    let (namespace, keeper, other) = two_keepers(store).await;
    let cut = async || {
        // A waiter whose first reply is lost starts again at the end of the queue. These two calls make sure that all
        // waiters have got that reply.
        keeper.mutex("later").lock().await.unwrap().unlock().await.unwrap();
        keeper.inspect("hot").await.unwrap();
        namespace.relay.cut();
    };
    serve_fair_waiters(&keeper, &other, 40, cut).await;
}

/// The first writer downgrades, so that a new entry takes a position ahead of all waiters.
#[test(multi_thread, long = SessionStore::ALL)]
async fn readers_do_not_each_read_the_queue(store: SessionStore) {
    let (namespace, keeper, other) = two_keepers(store).await;
    let guard = other.rwlock("hot").write().await.unwrap();
    let mut waiters = JoinSet::new();
    let inside = Inside::default();

    let lock = keeper.rwlock("hot").max_wait(LONG_TIMEOUT * 2);
    let writer = inside.clone();
    waiters.spawn(async move {
        let _guard = lock.write().await.unwrap();
        writer.write().await;
    });
    wait_for_waiters(&other, 1).await;

    for _ in 1..CALLERS {
        let lock = keeper.rwlock("hot").max_wait(LONG_TIMEOUT * 2);
        let inside = inside.clone();
        waiters.spawn(async move {
            let _guard = lock.read().await.unwrap();
            inside.read().await;
        });
    }
    wait_for_waiters(&other, CALLERS).await;

    let guard = guard.downgrade().await.unwrap();
    wait_for_waiters(&other, CALLERS).await;
    assert!(waiters.try_join_next().is_none());

    guard.unlock().await.unwrap();
    timeout(LONG_TIMEOUT * 2, waiters.join_all()).await.unwrap();
    assert_cheap(&namespace);
}

#[test(multi_thread, long = Store::ALL)]
async fn permits_do_not_each_read_all_others(store: Store) {
    let (namespace, keeper, _other) = two_keepers(store.into()).await;
    let semaphore = keeper.semaphore("hot").permits(u32::try_from(CALLERS).unwrap());

    let mut permits = Vec::new();
    for _ in 0..CALLERS {
        permits.push(semaphore.acquire().await.unwrap());
    }

    let one_more = semaphore.try_acquire().await;
    assert_matches!(one_more, Err(lockkeeper::Error::Busy { .. }));
    assert_cheap(&namespace);
}

#[test(long, multi_thread)]
async fn a_heartbeat_on_etcd_does_not_share_the_fate_of_other_requests() {
    assert_heartbeats_pass_a_jammed_request(Store::Etcd.into()).await;
}

#[test(long, multi_thread)]
async fn a_heartbeat_on_postgres_does_not_share_the_fate_of_other_requests() {
    assert_heartbeats_pass_a_jammed_request(SessionStore::Postgres).await;
}

/// Waits until the time that remains of a hold rises.
async fn wait_for_heartbeat(guard: &MutexGuard) {
    let mut least = guard.remaining();
    wait_until("a heartbeat", LONG_TIMEOUT / 2, async || {
        least = least.min(guard.remaining());
        guard.remaining() > least
    })
    .await;
}

async fn assert_heartbeats_pass_a_jammed_request(store: SessionStore) {
    let (namespace, keeper, _other) = two_keepers(store).await;
    let guard = keeper
        .mutex("held")
        .lease(Lease::renewed(Duration::from_secs(12)))
        .lock()
        .await
        .unwrap();

    // After this extension, the deadline is the end of the session, which only a heartbeat moves.
    guard.extend(crate::fixture::HOUR).await.unwrap();
    wait_for_heartbeat(&guard).await;

    // The request for "jammed" silences its connection. Two heartbeats must still get through.
    namespace.relay.jam_connections_with("jammed");
    // On PostgreSQL a quiet keeper has only one connection, so its heartbeat needs a new one.
    if store != SessionStore::Postgres {
        namespace.relay.swallow_connections(usize::MAX);
    }

    let jammed = keeper
        .mutex("jammed")
        .lease(Lease::renewed(Duration::from_secs(12)))
        .max_wait(LONG_TIMEOUT);
    let two_heartbeats = async {
        wait_for_heartbeat(&guard).await;
        wait_for_heartbeat(&guard).await;
    };
    tokio::select! {
        result = jammed.lock() => panic!("{result:?}"),
        () = two_heartbeats => {}
    }
}

/// A session has only one connection, whose requests are answered in order.
#[test(long, multi_thread)]
async fn a_heartbeat_on_zookeeper_overtakes_a_burst_of_requests() {
    let (namespace, keeper, _other) = two_keepers(Store::ZooKeeper.into()).await;
    keeper.mutex("first").lock().await.unwrap().unlock().await.unwrap();

    namespace.relay.hold_requests();
    let name = |number| format!("{number:0400}");
    let callers = join_all((0..CALLERS).map(async |number| keeper.mutex(name(number)).lock().await.unwrap()));
    let measure_and_release = async {
        wait_until("the first requests", LONG_TIMEOUT, async || {
            namespace.relay.held_bytes() > 20_000
        })
        .await;
        sleep(Duration::from_millis(500)).await;
        let sent = namespace.relay.held_bytes();
        namespace.relay.release();
        sent
    };
    let (_guards, sent) = tokio::join!(callers, measure_and_release);

    // Each caller's requests contain its name of 400 bytes three times. The keeper limits its requests in flight, so
    // fewer than a third of the callers have sent theirs.
    let bytes_per_caller = 3 * 400;
    assert!(
        sent < CALLERS / 3 * bytes_per_caller,
        "{sent} bytes are ahead of the next heartbeat"
    );
}
