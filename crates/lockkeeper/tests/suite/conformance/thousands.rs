//! `close_within` keeps its timeout, even if the keeper has hundreds or thousands of holds.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use lockkeeper::{Keeper, Lease, MutexGuard};
#[cfg(feature = "__full-tests")]
use lockkeeper_testkit::Store;
use lockkeeper_testkit::{RedisServer, Relay, wait_until};

#[cfg(feature = "__full-tests")]
use crate::fixture::{RelayedNamespace, SessionStore};

const LONG_TIMEOUT: Duration = Duration::from_mins(2);

/// Locks `count` mutexes, with up to 64 calls at a time.
async fn lock_many(keeper: &Keeper, count: usize) -> Vec<MutexGuard> {
    let lock = |number| {
        let mutex = keeper
            .mutex(format!("order:{number:05}"))
            .lease(Lease::renewed(2 * LONG_TIMEOUT));
        async move { mutex.max_wait(LONG_TIMEOUT).lock().await.unwrap() }
    };
    stream::iter(0..count).map(lock).buffer_unordered(64).collect().await
}

/// Takes `count` holds, and closes `keeper` while `relay` holds back its traffic.
///
/// The call must return in time, with every release unconfirmed. Once the traffic flows again, `other` must see all
/// locks freed.
async fn assert_closes_in_time(keeper: Keeper, other: Keeper, count: usize, relay: &Relay) {
    let timeout = Duration::from_secs(1);
    let locking_began = Instant::now();
    let guards = lock_many(&keeper, count).await;

    // Closing does some work for each hold. To allow for a slow machine, that may take as long as the locking did.
    let allowance = locking_began.elapsed().max(timeout);

    for guard in guards {
        drop_when_lost!(guard);
    }
    relay.hold();
    let closing_began = Instant::now();
    let report = keeper.close_within(timeout).await;
    assert_in_time!(
        closing_began.elapsed() < timeout + allowance,
        "{:?}",
        closing_began.elapsed()
    );
    assert_eq!(report.freed.len(), 0);
    assert_eq!(report.unconfirmed.len(), count);

    relay.release();
    // The closed keeper still retries its releases in the background.
    wait_until("all releases", LONG_TIMEOUT, async || {
        let first = other.scan("order:*").unwrap().next().await;
        matches!(first, Ok(None))
    })
    .await;
}

#[test(paused)]
async fn closing_keeps_its_timeout_on_the_embedded_engine() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let guards = lock_many(&keeper, 10_000).await;
    let began = tokio::time::Instant::now();
    let margin = guards[0].view().margin();

    let report = keeper.close_within(margin + Duration::from_secs(1)).await;
    assert_eq!(report.unconfirmed.len(), 10_000);
    assert!(!report.timed_out);

    // The guards are still alive, so `close` gives their holders the margin to stop. It waits for that once, not once
    // for each hold, and then notices within one poll that it is done.
    let poll_interval = Duration::from_millis(5);
    assert!((margin..=margin + poll_interval).contains(&began.elapsed()));

    drop(guards);
    assert!(keeper.close().await.unconfirmed.is_empty());
    assert_eq!(other.scan("order:*").unwrap().next().await.unwrap(), None);
}

#[test(long, multi_thread)]
async fn closing_keeps_its_timeout_on_redis() {
    let server = RedisServer::start();
    let relay = Relay::start(server.address());
    let keeper = Keeper::connect(&format!("redis://{}", relay.address())).await.unwrap();
    let other = Keeper::connect(&server.url()).await.unwrap();

    assert_closes_in_time(keeper, other, 10_000, &relay).await;
}

#[test(multi_thread, long = [Store::Etcd.into(), Store::ZooKeeper.into(), SessionStore::Postgres])]
async fn closing_keeps_its_timeout_on(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let keeper = namespace.relayed(crate::fixture::LASTING).await;
    let other = namespace.keeper().await;

    assert_closes_in_time(keeper, other, 600, &namespace.relay).await;
}
