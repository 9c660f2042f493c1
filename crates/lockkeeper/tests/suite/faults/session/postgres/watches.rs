//! Polling, notifications, and the connections that they take.

use futures_util::future::join_all;
use lockkeeper::Keeper;
use lockkeeper_testkit::wait_until;

use super::{LONG_TIMEOUT, enqueue, lock, mutex, namespace, quiet, wait_for_heartbeat};
use crate::fixture::{soon, spawn};

#[test(stores, multi_thread)]
async fn polling_finds_a_release_that_sent_no_notification() {
    let namespace = namespace().await;
    namespace.spy_on_listeners().await;
    let holder = quiet(&namespace.url()).await;
    let other = quiet(&namespace.url()).await;

    let guard = lock(&holder, "a").await;
    let waiter = enqueue(&other, "a").await;
    namespace.wait_for_rows(&namespace.listeners(), &["1"]).await;

    namespace
        .sql(&format!("DELETE FROM lockkeeper.entry WHERE token = {}", guard.token()))
        .await;

    drop(soon("the waiter", waiter).await.unwrap().unwrap());
    soon("the loss", guard.lost()).await;
}

/// A notification locks the whole server until its commit ends. From LFDT-Panurus/panurus#1934.
#[test(stores, multi_thread)]
async fn only_the_next_waiter_is_notified_and_never_in_a_flushed_commit() {
    let namespace = namespace().await;
    namespace.spy_on_listeners().await;
    let spy = &namespace.root;
    let url = namespace.url();

    // The keepers find this `pg_notify` before the built-in one. It logs the channel, and whether the commit flushes.
    namespace
        .sql(&format!(
            "CREATE TABLE {spy}.sent (channel text, flush text);
        CREATE FUNCTION {spy}.pg_notify(text, text) RETURNS void LANGUAGE sql AS $$
            INSERT INTO {spy}.sent SELECT $1, current_setting('synchronous_commit');
            SELECT pg_catalog.pg_notify($1, $2)
        $$;
        ALTER FUNCTION {spy}.send SET search_path = {spy}, pg_catalog"
        ))
        .await;

    // Releases without a waiter notify no keeper.
    let operator = quiet(&url).await;
    let next = quiet(&url).await;
    let last = quiet(&url).await;
    for _ in 0..3 {
        lock(&next, "a").await.unlock().await.unwrap();
    }
    assert_eq!(namespace.sql(&format!("TABLE {spy}.sent")).await, [""; 0]);

    let _guard = lock(&operator, "a").await;
    let first = enqueue(&next, "a").await;
    let _second = enqueue(&last, "a").await;

    // A forced unlock is flushed, so its notification needs a commit of its own.
    let holder = operator.inspect("a").await.unwrap().holders.remove(0).owner;
    assert!(last.force_unlock_holder("a", &holder).await.unwrap());
    let _granted = first.await.unwrap().unwrap();

    // There was one notification, unflushed, on the new holder's channel: the upper 32 bits of its session's id.
    let sent = format!(
        "SELECT channel = 'lockkeeper_' || (session >> 32), flush FROM {spy}.sent, lockkeeper.exclusive_holder('a')"
    );
    assert_eq!(namespace.sql(&sent).await, ["t|off"]);
}

/// Each listening connection slows down every notification on the server.
#[test(stores, multi_thread)]
async fn a_keeper_listens_only_while_callers_wait() {
    let namespace = namespace().await;
    namespace.spy_on_listeners().await;
    let holder = quiet(&namespace.url()).await;
    let other = quiet(&namespace.url()).await;

    let guard = lock(&holder, "a").await;
    let waiter = enqueue(&other, "a").await;
    namespace.wait_for_rows(&namespace.listeners(), &["1"]).await;

    guard.unlock().await.unwrap();
    let _held = waiter.await.unwrap().unwrap();
    namespace.wait_for_rows(&namespace.listeners(), &["0"]).await;
}

/// From pikkujs/pikku#1314.
#[test(long, multi_thread)]
async fn a_thousand_holds_and_a_thousand_waiters_use_four_connections() {
    let namespace = namespace().await;
    namespace.spy_on_listeners().await;

    let lock_all = async |keeper: &Keeper, start| {
        join_all((0..1_000).map(async |number| lock(keeper, &format!("{start}{number}")).await)).await
    };

    // The other keeper has a different application name, so its connections are not counted.
    let other = quiet(&namespace.url().replace("application_name=", "application_name=other_")).await;
    let keeper = quiet(&namespace.url()).await;

    let _held = lock_all(&keeper, "held").await;
    let wanted = lock_all(&other, "wanted").await;
    let mut waiters = Vec::new();
    for guard in &wanted {
        let mutex = mutex(&keeper, guard.name());
        waiters.push(spawn(async move { mutex.lock().await }));
    }

    // Each wanted name has a holder and a waiter.
    let waiting = "SELECT count(*) FROM lockkeeper.entry WHERE name LIKE 'wanted%'";
    namespace.wait_for_rows(waiting, &["2000"]).await;
    namespace.wait_for_rows(&namespace.listeners(), &["1"]).await;

    // A hold with the default lease adds heartbeats to the keeper's traffic.
    wait_for_heartbeat(&keeper.mutex("beating").lock().await.unwrap()).await;
    // A connection that a slow server has made the keeper replace takes a moment to end.
    let connections = async || namespace.sql(&namespace.backends("pid", "true")).await.len();
    wait_until("four connections", LONG_TIMEOUT / 2, async || connections().await <= 4).await;
    assert!(!waiters.iter().any(tokio::task::JoinHandle::is_finished));

    drop(wanted);
    for granted in join_all(waiters).await {
        drop(granted.unwrap().unwrap());
    }
}
