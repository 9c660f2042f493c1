//! TLS to several independent masters.

use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, Lease, NodeOutcome, Unlocked};
use lockkeeper_testkit::{Authority, Identity, RedisServer, wait_until};
use redis::cmd;

use super::{are_encrypted, tls_parameters};

const PATIENCE: Duration = Duration::from_secs(30);

fn url(masters: &[RedisServer], parameters: &str) -> String {
    let hosts: Vec<String> = masters.iter().map(|one| one.tls_address().to_string()).collect();
    format!("rediss+quorum://{}?durable=true&{parameters}", hosts.join(","))
}

/// Three TLS masters that require client certificates. Returns `None` without TLS support.
fn masters(authority: &Authority) -> Option<Vec<RedisServer>> {
    RedisServer::builder().can_speak_tls().then_some(())?;
    let identity: Identity = authority.issue(&["127.0.0.1"]);
    let start = |_| RedisServer::builder().tls(&identity, authority).start();
    Some((0..3).map(start).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_acquires_subscribes_and_renews_over_tls() {
    let authority = Authority::new();
    let Some(masters) = masters(&authority) else { return };
    let url = url(&masters, &tls_parameters(&authority, &authority.issue(&["a client"])));
    let (first, second) = (
        Keeper::connect(&url).await.unwrap(),
        Keeper::connect(&url).await.unwrap(),
    );
    let lease = Lease::renewed(Duration::from_secs(3));
    let guard = first.mutex("name").lease(lease).lock().await.unwrap();
    assert!(matches!(second.mutex("name").try_lock().await, Err(Error::Busy { .. })));
    let waiting = tokio::spawn({
        let mutex = second.mutex("name").wait(PATIENCE);
        async move { mutex.lock().await }
    });
    for master in &masters {
        wait_until("a listener", PATIENCE, async || {
            let reported: Vec<String> = master.query(cmd("PUBSUB").arg("CHANNELS")).await;
            if reported.is_empty() { Err(reported) } else { Ok(()) }
        })
        .await;
    }
    let mut last = guard.remaining();
    wait_until("a renewal", PATIENCE, async || {
        let before = std::mem::replace(&mut last, guard.remaining());
        (last > before).then_some(()).ok_or(guard.state())
    })
    .await;
    assert_eq!(guard.state(), HoldState::Held);
    are_encrypted(masters.iter()).await;
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    waiting.await.unwrap().unwrap().unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn untrusted_masters_are_reported_one_by_one() {
    let authority = Authority::new();
    let Some(masters) = masters(&authority) else { return };
    let stranger = Authority::new();
    let parameters = tls_parameters(&stranger, &authority.issue(&["a client"]));
    let error = Keeper::connect(&url(&masters, &parameters)).await.unwrap_err();
    let Error::NoQuorum { nodes, .. } = &error else {
        panic!("{error:?}")
    };
    assert_eq!(nodes.len(), 3);
    for node in nodes {
        assert!(
            matches!(&node.1, NodeOutcome::Unreachable(why) if why.contains("certificate")),
            "{node:?}"
        );
    }
}
