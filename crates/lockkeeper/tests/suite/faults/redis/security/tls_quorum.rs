//! TLS to several independent masters.

use lockkeeper_testkit::{Authority, Certificates, Need, RedisServer, needs, wait_until};
use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, Lease, NodeOutcome, Unlocked};
use redis::cmd;

use super::assert_encrypted;
use crate::fixture::clock::SteeredClock;
use crate::fixture::{HOUR, spawn};

const LONG_TIMEOUT: Duration = Duration::from_secs(30);

fn url(masters: &[RedisServer], parameters: &str) -> String {
    let hosts: Vec<String> = masters.iter().map(|master| master.tls_address().to_string()).collect();
    format!("rediss+quorum://{}?durable=true&{parameters}", hosts.join(","))
}

/// Three TLS masters that require client certificates.
fn masters() -> ([RedisServer; 3], Certificates) {
    let tls = Certificates::new(&["127.0.0.1"]);
    let masters = [(); 3].map(|()| RedisServer::builder().tls(&tls.server, &tls.authority).start());
    (masters, tls)
}

#[test(stores, multi_thread)]
async fn a_quorum_acquires_subscribes_and_renews_over_tls() {
    needs!(Need::Tls);
    let (masters, tls) = masters();
    let url = url(&masters, &tls.parameters());
    let clock = SteeredClock::running();
    let first = Keeper::builder().clock(clock.clone()).connect(&url).await.unwrap();
    let second = Keeper::connect(&url).await.unwrap();

    let lease = Lease::renewed(HOUR);
    let guard = first.mutex("name").lease(lease).lock().await.unwrap();
    assert_matches!(second.mutex("name").try_lock().await, Err(Error::Busy { .. }));

    let waiting = spawn({
        let mutex = second.mutex("name").max_wait(LONG_TIMEOUT);
        async move { mutex.lock().await }
    });
    for master in &masters {
        wait_until("a listener", LONG_TIMEOUT, async || {
            let reported: Vec<String> = master.query(cmd("PUBSUB").arg("CHANNELS")).await;
            if reported.is_empty() { Err(reported) } else { Ok(()) }
        })
        .await;
    }

    clock.wait_for_renewal(|| guard.remaining()).await;
    assert_eq!(guard.state(), HoldState::Held);
    assert_encrypted(masters.iter()).await;

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    waiting.await.unwrap().unwrap().unlock().await.unwrap();
}

#[test(stores, multi_thread)]
async fn untrusted_masters_are_reported_one_by_one() {
    needs!(Need::Tls);
    let (masters, tls) = masters();
    let stranger = Authority::new();
    let parameters = format!("{}&{}", stranger.parameter(), tls.client.parameters());

    let error = Keeper::connect(&url(&masters, &parameters)).await.unwrap_err();
    let Error::NoQuorum { nodes, .. } = &error else {
        panic!("{error:?}")
    };
    assert_eq!(nodes.len(), 3);
    for node in nodes {
        assert_matches!(&node.outcome, NodeOutcome::Unreachable(why) if why.contains("certificate"), "{node:?}");
    }
}
