//! The readiness check of the guide's chapter on connecting.

use std::time::Duration;

use lockkeeper::Keeper;
use lockkeeper_testkit::{RedisServer, free_address, wait_until};
use redis::cmd;

use crate::fixture::SOON;

async fn is_ready(keeper: &Keeper, replica: &str) -> bool {
    let probe = keeper.mutex(format!("lock:ready:{replica}"));
    match tokio::time::timeout(Duration::from_millis(750), probe.try_lock()).await {
        Ok(Ok(_guard)) => true,
        Ok(Err(error)) => error.is_busy(), // held by an earlier check
        Err(_) => false,
    }
}

async fn wait_for_readiness(keeper: &Keeper) {
    wait_until("readiness", SOON, async || is_ready(keeper, "web-1").await).await;
}

#[test]
fn the_guide_has_the_check_that_is_tested_here() {
    let chapter = include_str!("../../../../../src/guide/connecting.md");
    let check = &chapter[chapter.find("async fn is_ready").unwrap()..];
    let (check, _) = check.split_once("\n}\n").unwrap();

    assert!(include_str!("readiness.rs").contains(check), "{check}");
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Full,
    Demoted,
    TooFewReplicas,
    Frozen,
}

#[test(multi_thread, timed = [Fault::Full, Fault::Demoted, Fault::TooFewReplicas, Fault::Frozen])]
async fn the_check_fails_for_as_long_as_the_server_grants_no_lock(fault: Fault) {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let nowhere = ("127.0.0.1", free_address().port());
    wait_for_readiness(&keeper).await;

    // The fault would refuse the release of that check's lock, and later checks would find it busy for a whole lease.
    let is_released = async || !server.query::<bool>(cmd("EXISTS").arg("lock:ready:web-1")).await;
    wait_until("the release", SOON, is_released).await;

    match fault {
        Fault::Full => server.set_config("maxmemory", "1").await,
        Fault::Demoted => server.query(cmd("REPLICAOF").arg(nowhere)).await,
        Fault::TooFewReplicas => server.set_config("min-replicas-to-write", "1").await,
        Fault::Frozen => server.freeze(),
    }
    wait_until("a failed check", SOON, async || !is_ready(&keeper, "web-1").await).await;
    assert!(!is_ready(&keeper, "web-1").await);

    match fault {
        Fault::Full => server.set_config("maxmemory", "0").await,
        Fault::Demoted => server.query(cmd("REPLICAOF").arg(("NO", "ONE"))).await,
        Fault::TooFewReplicas => server.set_config("min-replicas-to-write", "0").await,
        Fault::Frozen => server.thaw(),
    }
    wait_for_readiness(&keeper).await;
}

#[test(timed, multi_thread)]
async fn a_lock_that_a_crash_has_left_does_not_fail_the_check() {
    let server = RedisServer::start();
    let crashed = Keeper::connect(&server.url()).await.unwrap();
    let _left = crashed.mutex("lock:ready:web-1").lock().await.unwrap();

    wait_for_readiness(&Keeper::connect(&server.url()).await.unwrap()).await;
}
