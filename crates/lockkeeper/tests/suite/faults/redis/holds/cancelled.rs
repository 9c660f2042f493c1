//! Futures dropped at every await point of the driver leave nothing behind, and the lock is available at once.

use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use lockkeeper::{Keeper, Layout, Lease, Mutex};
use lockkeeper_testkit::{Matcher, RedisServer, wait_until};

use crate::fixture::proxied_redis::locking;
use crate::fixture::scripts::acquires;
use crate::fixture::{LAYOUTS, ProxiedRedis, SOON, ms, soon, spawn};

/// The calls that can be dropped.
#[derive(Clone, Copy, Debug)]
enum Call {
    Lock,
    TryLock,
    Unlock,
    Extend,
    Run,
    /// Behind a caller of the same process.
    WaitBehindNeighbour,
    /// Behind another process, which keeps it.
    WaitBehindStranger,
    /// Behind another process, which releases it meanwhile.
    WaitAsItIsFreed,
}

const CALLS: [Call; 8] = [
    Call::Lock,
    Call::TryLock,
    Call::Unlock,
    Call::Extend,
    Call::Run,
    Call::WaitBehindNeighbour,
    Call::WaitBehindStranger,
    Call::WaitAsItIsFreed,
];

/// Drops a future after it was pending `times` times, or when it is no longer woken.
async fn dropped_after<F: Future>(times: u32, future: F) -> Option<F::Output> {
    let mut pending = 0;
    let mut future = Box::pin(future);
    let polled = std::future::poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => {
            pending += 1;
            if pending >= times {
                Poll::Ready(None)
            } else {
                Poll::Pending
            }
        }
    });

    // untimed: the timeout only chooses the point at which the future is dropped, and any point is right.
    tokio::time::timeout(ms(30), polled).await.unwrap_or(None)
}

/// Makes `call` on `mutex`, and drops it after it was pending `times` times. `other` belongs to another process.
async fn drop_a_call(call: Call, times: u32, mutex: &Mutex, other: &Mutex) {
    match call {
        Call::Lock => drop(dropped_after(times, mutex.lock()).await),
        Call::TryLock => drop(dropped_after(times, mutex.try_lock()).await),
        Call::Unlock => {
            let guard = soon("the lock", mutex.lock()).await.unwrap();
            drop(dropped_after(times, guard.unlock()).await);
        }
        Call::Extend => {
            let guard = soon("the lock", mutex.lock()).await.unwrap();
            drop(dropped_after(times, guard.extend(Duration::from_secs(40))).await);
            assert!(guard.remaining() > SOON, "the hold itself is untouched");
        }
        Call::Run => {
            let work = mutex.run(async |_| {
                for _ in 0..3 {
                    tokio::task::yield_now().await;
                }
                Ok::<_, lockkeeper::Error>(())
            });
            drop(dropped_after(times, work).await);
        }
        Call::WaitBehindNeighbour => {
            let guard = soon("the lock", mutex.lock()).await.unwrap();
            assert!(dropped_after(times, mutex.lock()).await.is_none());
            drop(guard);
        }
        Call::WaitBehindStranger => {
            let guard = soon("the lock", other.lock()).await.unwrap();
            assert!(dropped_after(times, mutex.lock()).await.is_none());
            guard.unlock().await.unwrap();
        }
        Call::WaitAsItIsFreed => {
            let guard = soon("the lock", other.lock()).await.unwrap();
            let freeing = async {
                tokio::task::yield_now().await;
                guard.unlock().await.unwrap();
            };
            let waiting = async { drop(dropped_after(times, mutex.lock()).await) };
            tokio::join!(waiting, freeing);
        }
    }
}

/// Asserts an acquire within half of the default lease, which proves a release.
async fn assert_acquired_soon(other: &Mutex, what: &dyn std::fmt::Debug) {
    let what = format!("{what:?}");
    let guard = soon(&what, other.lock()).await;
    guard.expect(&what).unlock().await.unwrap();
}

async fn drop_everywhere(mutex: &Mutex, other: &Mutex) {
    for call in CALLS {
        for times in 1..=8 {
            drop_a_call(call, times, mutex, other).await;
            assert_acquired_soon(other, &(call, times)).await;
            // The same keeper can acquire again too.
            assert_acquired_soon(mutex, &(call, times)).await;
        }
    }
}

#[test(multi_thread, wire)]
async fn a_call_dropped_at_any_point_leaves_nothing() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let other = redis.direct().await;
    drop_everywhere(&redis.mutex(&keeper, "dropped"), &redis.mutex(&other, "dropped")).await;
    redis.wait_until_empty().await;
}

#[test(paused)]
async fn a_call_dropped_at_any_point_leaves_nothing_embedded() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    for layout in LAYOUTS {
        drop_everywhere(
            &keeper.mutex("dropped").layout(layout),
            &other.mutex("dropped").layout(layout),
        )
        .await;
        assert!(!keeper.inspect("dropped").await.unwrap().is_held());
    }
}

/// A call is dropped while the reply with its grant is held back. The release must not wait behind that reply.
///
/// A first attempt and its release use different connections. A waiter's release must be hedged on a new one.
#[test(multi_thread, wire)]
async fn a_dropped_grant_is_released_although_its_connection_is_stuck() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let other = redis.direct().await.mutex("stuck");

    for is_waiter in [false, true] {
        let keeper = redis.behind_proxy().await;
        // A fixed lease makes the waiter send a request even after a remote hand-off.
        let mutex = keeper.mutex("stuck").lease(Lease::fixed(Duration::from_hours(1)));

        let hold_a_reply = || redis.proxy().on(acquires("stuck")).nth(1).hold_replies();
        let (stuck, caller) = if is_waiter {
            let guard = other.lock().await.unwrap();
            let caller = locking(&mutex);
            redis.wait_for_subscriber("stuck").await;
            let stuck = hold_a_reply();
            guard.unlock().await.unwrap();
            (stuck, caller)
        } else {
            (hold_a_reply(), locking(&mutex))
        };

        stuck.fired().await;
        caller.abort();
        drop(caller.await);
        assert_acquired_soon(&other, &is_waiter).await;

        stuck.release();
        assert_acquired_soon(&mutex, &is_waiter).await;
        redis.wait_until_empty().await;
        assert_eq!(keeper.close().await.unconfirmed, Vec::<String>::new());
    }
}

/// Callers of two keepers contend for a few names and are cancelled at random points. Each layout batches in its own
/// way.
#[test(multi_thread, stores = LAYOUTS)]
async fn many_calls_dropped_at_random_leave_nothing(layout: Layout) {
    let seed = lockkeeper_testkit::first_seed();
    note!("seed {seed}");
    let redis = ProxiedRedis::new(layout);
    let keepers = [redis.behind_proxy().await, redis.direct().await];

    let mut tasks = tokio::task::JoinSet::new();
    for task in 0_u64..8 {
        let mut random = fastrand::Rng::with_seed(seed ^ task);
        let keeper = &keepers[usize::from(task % 2 == 0)];
        let lease = Lease::renewed(Duration::from_secs(30));
        let mutexes: Vec<Mutex> = (0..3)
            .map(|number| redis.mutex(keeper, &format!("storm:{number}")).lease(lease))
            .collect();

        tasks.spawn(async move {
            let mut granted = 0;
            for _ in 0..60 {
                let mutex = random.choice(&mutexes).unwrap();
                let times = random.u32(1..12);
                if let Some(guard) = dropped_after(times, mutex.lock()).await {
                    granted += 1;
                    drop(dropped_after(random.u32(1..4), guard.unwrap().unlock()).await);
                }
            }
            granted
        });
    }

    let mut granted = 0;
    while let Some(task) = soon("the storm", tasks.join_next()).await {
        granted += task.unwrap();
    }
    assert!(granted > 20, "{granted} grants prove little");

    redis.wait_until_empty().await;
    for keeper in &keepers {
        for number in 0..3 {
            assert_acquired_soon(&redis.mutex(keeper, &format!("storm:{number}")), &number).await;
        }
    }
    wait_until("an empty server", SOON, async || redis.lock_keys().await.is_empty()).await;
}

/// Outside tokio, a request is sent by the keeper's thread, which may still wait for a connection when the call ends.
#[test(multi_thread, wire)]
async fn a_call_dropped_outside_tokio_is_not_sent_later() {
    let redis = ProxiedRedis::new(Layout::Redisson);

    // The keeper cannot finish connecting until the test releases this handshake.
    let handshake = redis.proxy().on(Matcher::command("HELLO")).hold_requests();
    let keeper = Keeper::connect_lazy(&format!("{}?connect-timeout=30s", redis.url())).unwrap();

    // Enough names for a batch. Each call is polled once and dropped.
    let mutexes: Vec<_> = (0..20).map(|n| redis.mutex(&keeper, &format!("dropped:{n}"))).collect();
    let cancelling = move || mutexes.iter().all(|mutex| mutex.lock().now_or_never().is_none());
    assert!(std::thread::spawn(cancelling).join().unwrap());

    // A later call opens the connection. None of the dropped calls may then leave a lock.
    handshake.release();
    let later = redis.mutex(&keeper, "later");
    let later = std::thread::spawn(move || drop(later.blocking_lock().unwrap()));
    wait_until("a later call", SOON, async || later.is_finished()).await;
    later.join().unwrap();
    redis.wait_until_empty().await;
}

/// `lost()` never completes for a released guard. It must not keep the keeper's connections and thread alive.
#[test(wire)]
async fn waiting_for_a_loss_that_never_comes_keeps_no_keeper() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();

    let guard = keeper.mutex("watched").lock().await.unwrap();
    let watching = spawn(guard.lost());
    guard.unlock().await.unwrap();

    drop(keeper);
    wait_until("no connection of the keeper's", SOON, async || {
        let names: Vec<_> = server
            .client_list()
            .await
            .iter()
            .map(|client| client.name().to_owned())
            .collect();
        let is_connected = names.iter().any(|name| name.contains("lockkeeper"));
        if is_connected { Err(names) } else { Ok(()) }
    })
    .await;

    assert!(!watching.is_finished());
    watching.abort();
}

/// Waiters that were cancelled at any point leave no thread, no connection and no subscription behind.
#[test(wire)]
async fn a_keeper_ends_after_its_waiters_were_cancelled() {
    let server = RedisServer::start();
    let other = Keeper::connect(&server.url()).await.unwrap();
    let held = other.mutex("seat").lock().await.unwrap();
    let before = server.client_list().await.len();

    // The waiters are cancelled before their first request, and during each of the next ones.
    for requests in 0..3 {
        let keeper = Keeper::connect(&server.url()).await.unwrap();
        let sent = keeper.round_trips();
        let waiting: Vec<_> = (0..5).map(|_| locking(&keeper.mutex("seat"))).collect();
        wait_until("the requests", SOON, async || keeper.round_trips() >= sent + requests).await;

        drop(keeper);
        for waiter in &waiting {
            waiter.abort();
        }
    }

    wait_until("the other keeper's connections alone", SOON, async || {
        let clients = server.client_list().await.len();
        let channels = server.pubsub_channels().await;
        if clients <= before && channels.is_empty() {
            Ok(())
        } else {
            Err((clients, channels))
        }
    })
    .await;
    held.unlock().await.unwrap();
}
