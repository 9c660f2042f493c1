//! Holders and waiters whose server falls silent.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::poll_immediate;
use lockkeeper::{Error, HoldState, Lease};
use tokio::time::sleep;

use super::wait_for_waiters;
use crate::fixture::{HOUR, LASTING, RelayedNamespace, SessionStore, spawn};

#[test(multi_thread, timed = SessionStore::ALL)]
async fn a_silent_holder_keeps_each_lock_for_its_own_lease(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let lease = Duration::from_secs(3);
    let holder = namespace.relayed(LASTING).await;
    let other = namespace.keeper().await;
    let long = holder.mutex("long").lease(Lease::renewed(HOUR)).lock().await.unwrap();
    let short = holder.mutex("short").lease(Lease::renewed(lease)).lock().await.unwrap();

    namespace.relay.hold();
    let next = other.mutex("short").max_wait(lease + Duration::from_secs(2));
    let _next = next.lock().await.unwrap();

    assert_matches!(short.state(), HoldState::Lost(_), "two holders");
    assert_eq!(long.state(), HoldState::Held);
    assert!(other.inspect("long").await.unwrap().is_held(), "two holders");
}

/// No heartbeat falls into the wait, so the driver's watch must find the silence.
#[test(multi_thread, long = SessionStore::ALL)]
async fn a_silent_server_is_no_busy_lock(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let holder = namespace.keeper().await;
    let keeper = namespace.relayed("connect-timeout=2s").await;
    let _held = holder.mutex("a").lock().await.unwrap();

    let mutex = keeper
        .mutex("a")
        .lease(Lease::renewed(HOUR))
        .max_wait(Duration::from_secs(14));
    let waiter = spawn(async move { mutex.lock().await });
    wait_for_waiters(&holder, "a", 1).await;

    // The waiter has then set its watch, and sends no further request by itself.
    sleep(Duration::from_millis(300)).await;
    namespace.relay.hold();

    let result = waiter.await.unwrap();
    assert_matches!(result, Err(Error::Unreachable { .. }));
}

/// The driver must report the broken watch, or the entry would stay for as long as the session.
#[test(multi_thread, long = SessionStore::ALL.into_iter().filter(|store| matches!(store, SessionStore::Consensus(_))))]
async fn a_waiter_that_is_no_longer_polled_leaves_the_queue_if_its_watch_breaks(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let holder = namespace.keeper().await;
    let keeper = namespace.relayed("connect-timeout=2s").await;
    let _held = holder.mutex("a").lock().await.unwrap();

    let mutex = keeper.mutex("a").lease(Lease::renewed(Duration::from_secs(4)));
    let mut stalled = Box::pin(mutex.lock());
    assert!(poll_immediate(&mut stalled).await.is_none());
    wait_for_waiters(&holder, "a", 1).await;

    // The waiter has then set its watch, which the cut ends.
    sleep(Duration::from_millis(300)).await;
    namespace.relay.cut();
    wait_for_waiters(&holder, "a", 0).await;
}

/// The silence lasts, so it does not matter how late the wait ends.
#[test(multi_thread, stores = SessionStore::ALL)]
async fn an_outage_is_reported_with_the_address_and_the_name(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let keeper = namespace.relayed(LASTING).await;

    namespace.relay.hold();
    let waited = keeper.mutex("a").max_wait(Duration::from_millis(600)).lock().await;

    let message = waited.unwrap_err().to_string();
    let address = namespace.relay.address().to_string();
    assert!(message.contains(&address), "{message}");
    assert!(message.contains("\"a\""), "{message}");
}

/// A waiter's session lasts at most the default lease. Its entry moves to the session of its own lease at the grant.
#[test(multi_thread, wire = [super::ETCD, SessionStore::Postgres])]
async fn only_a_holder_has_the_session_of_a_long_lease(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let keeper = namespace.keeper().await;
    let other = namespace.keeper().await;

    let election =
        |keeper: &lockkeeper::Keeper, candidate| keeper.election("a").candidate(candidate).lease(Lease::renewed(HOUR));
    let first = election(&other, "first").campaign().await.unwrap();

    let next = election(&keeper, "next");
    let waiter = spawn(async move { next.campaign().await });
    wait_for_waiters(&other, "a", 1).await;
    let time_left = other.inspect("a").await.unwrap().waiting[0].time_left.unwrap();
    assert!(
        time_left <= Lease::default().duration(),
        "a killed waiter would stay for {time_left:?}"
    );

    first.unlock().await.unwrap();
    let guard = waiter.await.unwrap().unwrap();
    let leader = other.election("a").leader().await.unwrap().unwrap();
    assert_eq!(&*leader.candidate, "next");
    assert_eq!(leader.term, Some(guard.token()));
    assert!(leader.time_left.unwrap() > HOUR / 2, "{leader:?}");
    assert!(guard.remaining() > HOUR / 2, "{guard:?}");
}
