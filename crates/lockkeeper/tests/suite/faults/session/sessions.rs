//! Holders and waiters whose connection or session fails.

use std::time::Duration;

use futures_util::future::poll_immediate;
use lockkeeper::{Error, HoldState, Keeper, Lease};
use lockkeeper_testkit::{Ensemble, Relay, Store, wait_until};
use tokio::time::sleep;

use super::{PATIENCE, enqueue};
use crate::fixture::{SessionStore, Site, spawn};

async fn connect(url: &str, session_timeout: &str) -> Keeper {
    let url = format!("{url}?session-timeout={session_timeout}");
    Keeper::connect(&url).await.unwrap()
}

/// A keeper that reaches the shared server directly, and one that uses the relay.
async fn direct_and_relayed(store: SessionStore, session_timeout: &str) -> (Keeper, Keeper, Relay) {
    let site = Site::on(store).await;
    let direct = site.direct("session-timeout=5m").await;
    (
        direct,
        site.relayed(&format!("session-timeout={session_timeout}")).await,
        site.relay,
    )
}

async fn waiters(keeper: &Keeper, count: usize) {
    let agrees = async || {
        keeper
            .inspect("a")
            .await
            .is_ok_and(|found| found.waiting.len() == count)
    };
    wait_until("the waiters", PATIENCE, agrees).await;
}

#[test(multi_thread, stores = Store::ALL)]
async fn a_waiter_does_not_rely_on_its_entry_in_a_lost_session(store: Store) {
    let ensemble = Ensemble::start(store, 1).await;
    let url = ensemble.fresh_url();
    let (holder, keeper) = (connect(&url, "5m").await, connect(&url, "5s").await);
    let held = holder.mutex("a").lease(Lease::renewed(5 * PATIENCE)).lock().await;
    let (held, waiter) = (held.unwrap(), enqueue(&keeper, "a").await);
    ensemble.kill(0);
    // After two timeouts the keeper no longer tries to close its session, which the server then revives.
    sleep(Duration::from_secs(11)).await;
    ensemble.restart(0).await;
    // The waiter must be back in the queue before its old entry expires. Otherwise the test passes trivially.
    sleep(Duration::from_millis(1_500)).await;

    let token = held.token();
    held.unlock().await.unwrap();
    let guard = waiter.await.unwrap().unwrap();
    assert!(guard.token() > token);
    let late = holder.mutex("a").wait(Duration::from_secs(7)).lock().await;
    assert!(late.is_err() || guard.state() != HoldState::Held, "{late:?}");
}

#[test(multi_thread, stores = Store::ALL)]
async fn an_unlock_during_an_outage_reports_no_loss(store: Store) {
    let ensemble = Ensemble::start(store, 1).await;
    let keeper = connect(&ensemble.fresh_url(), "5m").await;
    let guard = keeper.mutex("a").lock().await.unwrap();
    ensemble.kill(0);
    // A call that fails closes the connection, so the first release is surely not sent.
    assert!(keeper.inspect("a").await.is_err());
    let end_of_outage = async {
        sleep(Duration::from_millis(200)).await;
        ensemble.restart(0).await;
    };
    let (outcome, ()) = tokio::join!(guard.run(async |_| ()), end_of_outage);
    outcome.unwrap();
    drop(keeper.mutex("a").wait(PATIENCE).lock().await.unwrap());
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn an_unanswered_request_does_not_shorten_a_later_grant(store: SessionStore) {
    let (holder, keeper, relay) = direct_and_relayed(store, "5m").await;
    let held = holder.mutex("a").lock().await.unwrap();
    relay.hold_replies();
    let mutex = keeper.mutex("a").lease(Lease::fixed(2 * PATIENCE));
    let waiter = spawn(async move { mutex.lock().await });
    sleep(Duration::from_millis(3_500)).await;
    relay.release();
    waiters(&holder, 1).await;
    let released = std::time::Instant::now();
    held.unlock().await.unwrap();
    // Drift and margin take 2.2 seconds, and a request that was under way at the release is at most 2 seconds older.
    let lease = waiter.await.unwrap().unwrap().remaining() + released.elapsed();
    assert!(lease > 2 * PATIENCE - Duration::from_secs(5), "{lease:?}");
}

#[test(multi_thread, long = SessionStore::ALL)]
async fn a_silent_server_is_no_busy_lock(store: SessionStore) {
    // No heartbeat falls into the wait.
    let (holder, keeper, relay) = direct_and_relayed(store, "5m").await;
    let _held = holder.mutex("a").lock().await.unwrap();
    let mutex = keeper.mutex("a").wait(Duration::from_secs(14));
    let waiter = spawn(async move { mutex.lock().await });
    waiters(&holder, 1).await;
    // The waiter has then set its watch, and sends no further request by itself.
    sleep(Duration::from_millis(300)).await;
    relay.hold();
    let result = waiter.await.unwrap();
    assert!(matches!(result, Err(Error::Unreachable { .. })), "{result:?}");
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn an_outage_is_reported_with_the_address_and_the_name(store: SessionStore) {
    let (_, keeper, relay) = direct_and_relayed(store, "5m").await;
    relay.hold();
    let waited = keeper.mutex("a").wait(Duration::from_millis(600)).lock().await;
    let (message, address) = (waited.unwrap_err().to_string(), relay.address().to_string());
    assert!(message.contains(&address) && message.contains("\"a\""), "{message}");
}

/// On PostgreSQL a watch outlives its connection.
#[test(multi_thread, stores = Store::ALL)]
async fn a_waiter_that_is_no_longer_polled_leaves_the_queue(store: Store) {
    let (holder, keeper, relay) = direct_and_relayed(store.into(), "4s").await;
    let _held = holder.mutex("a").lock().await.unwrap();
    let mutex = keeper.mutex("a");
    let mut stalled = Box::pin(mutex.lock());
    assert!(poll_immediate(&mut stalled).await.is_none());
    waiters(&holder, 1).await;
    // The waiter has then set its watch, which the cut ends.
    sleep(Duration::from_millis(300)).await;
    relay.cut();
    waiters(&holder, 0).await;
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_waiting_mutex_respects_the_cooldown_of_a_job(store: SessionStore) {
    let (runner, keeper, _relay) = direct_and_relayed(store, "5m").await;
    let job = runner.job_lock("a").at_least(Duration::from_secs(2));
    let started = std::time::Instant::now();
    let (run, waiter) = (job.try_start().await.unwrap().unwrap(), enqueue(&keeper, "a").await);
    run.unlock().await.unwrap();
    drop(waiter.await.unwrap().unwrap());
    assert!(started.elapsed() >= Duration::from_millis(1_990));
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_forced_unlock_needs_the_right_name(store: SessionStore) {
    let (keeper, other, _relay) = direct_and_relayed(store, "5m").await;
    let guard = keeper.mutex("a").lock().await.unwrap();
    assert!(!keeper.force_unlock_holder("b", guard.owner()).await.unwrap());
    assert!(matches!(other.mutex("a").try_lock().await, Err(Error::Busy { .. })));
}
