//! The timeout of a session, and its move to another connection.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{HoldState, Keeper, Lease};
use lockkeeper_testkit::{Ensemble, Store};
use tokio::time::{sleep, timeout};

use super::{connect, spawn_waiter};
use crate::fixture::RelayedNamespace;

#[test(timed)]
async fn a_session_survives_its_connection_and_is_replaced_once_it_expires() {
    let namespace = RelayedNamespace::on(Store::ZooKeeper).await;
    let relays = [namespace.ensemble().relay(0), namespace.ensemble().relay(0)];
    relays[1].hold();
    let members = namespace.ensemble().url_of(&[relays[0].address(), relays[1].address()]);
    let url = format!("{members}{}", namespace.root);

    let keeper = Keeper::connect(&url).await.unwrap();
    let guard = keeper
        .mutex("a")
        .lease(Lease::renewed(Duration::from_secs(4)))
        .lock()
        .await
        .unwrap();
    let other = connect(&namespace.url()).await;
    let waiter = spawn_waiter(&other, "a");

    // The first member falls silent, and the session moves to the second.
    relays[1].release();
    relays[0].hold();
    assert!(timeout(Duration::from_millis(4_500), guard.lost()).await.is_err());
    assert!(relays[0].held_bytes() > 0);
    assert!(!waiter.is_finished());

    // Both are silent, so the session expires.
    relays[1].hold();
    let successor = waiter.await.unwrap();
    assert_matches!(guard.state(), HoldState::Lost(_), "two holders");

    relays[0].release();
    assert!(spawn_waiter(&keeper, "b").await.unwrap().token() > successor.token());
}

#[test(stores)]
async fn a_short_session_timeout_is_raised_to_six_ticks() {
    let namespace = RelayedNamespace::on(Store::ZooKeeper).await;

    // The URL claims a tick of 500 s. After a long extension, the deadline is the session's, just under six ticks away.
    let keeper = Keeper::connect(&(namespace.url() + "?tick=500s")).await;
    let guard = keeper.unwrap().mutex("a").lock().await.unwrap();
    guard.extend(Duration::from_hours(2)).await.unwrap();
    let remaining = guard.remaining();
    assert_eq!(remaining.as_secs().div_ceil(500), 6, "{remaining:?}");

    // A session needs at least four ticks, and this server grants at most an hour.
    let error = Keeper::connect(&(namespace.url() + "?tick=1800s")).await.unwrap_err();
    assert!(error.to_string().contains("maxSessionTimeout"), "{error}");
}

#[test(long)]
async fn the_tick_is_found_and_the_shortest_session_holds_steadily() {
    let ensemble = Ensemble::builder(Store::ZooKeeper)
        .tick(Duration::from_secs(1))
        .start()
        .await;
    let keeper = Keeper::connect(&ensemble.url()).await.unwrap();

    // The session of 2 s is raised to six ticks. After the extension, the hold's deadline is the session's.
    let guard = keeper
        .mutex("a")
        .lease(Lease::fixed(Duration::from_secs(2)))
        .lock()
        .await
        .unwrap();
    guard.extend(Duration::from_mins(1)).await.unwrap();

    for round in 0..100 {
        sleep(Duration::from_millis(100)).await;
        // A heartbeat counts only once the next one, a tick later, is answered. So after the first second, less
        // than five of the six ticks remain.
        assert!(round < 10 || guard.remaining() < Duration::from_secs(5));
        assert_eq!(guard.state(), HoldState::Held);
    }
}
