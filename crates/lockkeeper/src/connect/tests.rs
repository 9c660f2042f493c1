//! Host names with several addresses, on real servers.
//!
//! Each address is a relay to the same server. A relay that holds its traffic accepts connections like a frozen server.

use std::assert_matches;
use std::net::SocketAddr;
use std::time::Duration;

#[cfg(feature = "__full-tests")]
use lockkeeper_testkit::{Authority, Ensemble, Store};
use lockkeeper_testkit::{RedisServer, Relay, wait_until};
use tokio::time;

use super::names_for_tests::publish_addresses;
use crate::{Error, Keeper};

/// A generous timeout whose only purpose is to fail a hung test.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

fn publish(host: &str, relays: &[&Relay]) {
    publish_addresses(host, relays.iter().map(|relay| relay.address()).collect());
}

async fn lock_and_unlock(keeper: &Keeper) {
    let mutex = keeper.mutex("free").max_wait(LONG_TIMEOUT);
    let guard = mutex.lock().await.unwrap();
    // On an overloaded machine the reply may be late. The next call then shows that the lock was released.
    drop(guard.unlock().await);
}

/// The keeper of `url` keeps its lock while the addresses of `host` freeze one after the other.
async fn assert_any_address_will_do(url: &str, host: &str, server: SocketAddr) {
    // The first address is frozen from the start, and the keeper does try it.
    let [first, second, third, later] = [(); 4].map(|()| Relay::start(server));
    publish(host, &[&first, &second, &third]);
    first.hold();
    let keeper = Keeper::connect(url).await.unwrap();
    let guard = keeper.mutex("held").max_wait(LONG_TIMEOUT).lock().await.unwrap();
    wait_until("an attempt", LONG_TIMEOUT, async || first.held_bytes() > 0).await;

    // The second freezes too, which leaves the third.
    second.hold();
    lock_and_unlock(&keeper).await;

    // When the third freezes, only a new lookup finds a working address.
    publish(host, &[&first, &later]);
    third.hold();
    lock_and_unlock(&keeper).await;
    assert_eq!(keeper.inspect("held").await.unwrap().holders[0].owner, guard.owner());
    guard.unlock().await.unwrap();
}

/// The certificate has only the name `host`, so it is valid for no other name of the same addresses.
#[cfg(feature = "__full-tests")]
async fn assert_any_address_will_do_with_tls(scheme: &str, host: &str, server: SocketAddr, authority: &Authority) {
    let url = |host| {
        let ca = authority.file().display();
        format!(
            "{scheme}://{host}?connect-timeout=20s&tls-ca={ca}&{}",
            authority.issue(&["client"]).parameters()
        )
    };
    assert_any_address_will_do(&url(host), host, server).await;

    // Under another name, the certificate is rejected unless the URL states the expected name.
    let alias = format!("other.{host}");
    let relay = Relay::start(server);
    publish(&alias, &[&relay]);
    let error = Keeper::connect(&url(&alias)).await.unwrap_err();
    assert_matches!(
        error,
        Error::Tls {
            fault: crate::TlsFault::WrongName,
            ..
        }
    );

    let named = format!("{}&tls-server-name={host}", url(&alias));
    Keeper::connect(&named).await.unwrap();

    // The library has not installed a crypto provider for the whole process.
    assert!(rustls::crypto::CryptoProvider::get_default().is_none());
}

#[test(stores)]
async fn every_address_of_a_redis_server_is_a_candidate() {
    let server = RedisServer::start();
    assert_any_address_will_do("redis://redis.test?connect-timeout=20s", "redis.test", server.address()).await;
}

#[test(stores)]
async fn every_address_of_a_store_is_a_candidate() {
    let on = async |store: Store| {
        let ensemble = Ensemble::shared(store).await;
        let host = format!("{}.test", store.scheme());
        let url = format!(
            "{}://{host}{}?connect-timeout=20s",
            store.scheme(),
            ensemble.fresh_root()
        );
        assert_any_address_will_do(&url, &host, ensemble.address(0)).await;
    };
    tokio::join!(on(Store::Etcd), on(Store::ZooKeeper));
}

#[test(stores)]
async fn tls_verifies_the_name_at_every_address_of_a_redis_server() {
    let builder = RedisServer::builder();
    let authority = Authority::new();
    let host = "tls.redis.test";
    if builder.can_speak_tls() {
        let server = builder.tls(&authority.issue(&[host]), &authority).start();
        assert_any_address_will_do_with_tls("rediss", host, server.tls_address(), &authority).await;
    }
}

#[test(stores)]
async fn tls_verifies_the_name_at_every_address_of_a_store() {
    let on = async |store: Store| {
        let authority = Authority::new();
        let host = format!("tls.{}.test", store.scheme());
        let builder = Ensemble::builder(store).tls(&authority.issue(&[&host]), &authority);
        let ensemble = builder.start().await;
        assert_any_address_will_do_with_tls(&format!("{}s", store.scheme()), &host, ensemble.address(0), &authority)
            .await;
    };
    tokio::join!(on(Store::Etcd), on(Store::ZooKeeper));
}

/// An attempt from an outage may never get a reply. Waiting for its timeout would cost a session its holds.
#[test(timed)]
async fn a_keeper_on_etcd_does_not_wait_for_an_attempt_from_an_outage() {
    let ensemble = Ensemble::shared(Store::Etcd).await;
    let lost = ensemble.relay(0);
    let healed = ensemble.relay(0);
    publish("outage.test", &[&lost]);
    lost.hold();

    let healing = async {
        wait_until("an attempt", LONG_TIMEOUT, async || lost.held_bytes() > 0).await;
        publish("outage.test", &[&healed]);
    };
    let connecting = Keeper::connect("etcd://outage.test/outage?connect-timeout=1h");
    let (connected, ()) = tokio::join!(time::timeout(LONG_TIMEOUT, connecting), healing);
    connected.unwrap().unwrap();
}

#[test(paused)]
async fn a_silent_address_does_not_hide_the_refusal_of_another() {
    use crate::engine::{Cause, StepError};

    let hosts = [("half-silent.test".to_owned(), 1)];
    let addresses = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    publish_addresses(&hosts[0].0, addresses.into());

    // The address with the port 1 never answers, and the other refuses the login.
    let denied = StepError::none(Cause::Refused(crate::Refusal::Permission, String::new()));
    let search = super::HostSearch {
        timeout: Some(Duration::from_secs(1)),
        ..super::HostSearch::of(&hosts)
    };
    let found = search.run::<()>(|address| match address.socket.port() {
        1 => Box::pin(std::future::pending()),
        _ => Box::pin(std::future::ready(Err(denied.clone()))),
    });
    assert_eq!(found.await, Err(denied.clone()));
}
