//! The startup probe of the guide's chapter on connecting.

use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::Keeper;
use lockkeeper_testkit::{RedisServer, free_address, wait_until};
use redis::cmd;

use crate::fixture::{LONG_TIMEOUT, SOON};

async fn has_started(keeper: &Keeper) -> bool {
    // The wait lets replicas that start together take turns.
    let probe = keeper.mutex("lock:started").max_wait(Duration::from_secs(5));
    probe.lock().await.is_ok()
}

async fn wait_for_start(keeper: &Keeper) {
    wait_until("the probe", LONG_TIMEOUT, async || has_started(keeper).await).await;
}

#[test]
fn the_guide_has_the_check_that_is_tested_here() {
    let chapter = include_str!("../../../../../src/guide/connecting.md");
    let check = &chapter[chapter.find("async fn has_started").unwrap()..];
    let (check, _) = check.split_once("\n}\n").unwrap();

    assert!(include_str!("startup_probe.rs").contains(check), "{check}");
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
    wait_for_start(&keeper).await;

    // The fault would refuse the release of that check's lock, and later checks would find it busy for a whole lease.
    let is_released = async || !server.query::<bool>(cmd("EXISTS").arg("lock:started")).await;
    wait_until("the release", SOON, is_released).await;

    match fault {
        Fault::Full => server.set_config("maxmemory", "1").await,
        Fault::Demoted => server.query(cmd("REPLICAOF").arg(nowhere)).await,
        Fault::TooFewReplicas => server.set_config("min-replicas-to-write", "1").await,
        Fault::Frozen => server.freeze(),
    }
    assert!(!has_started(&keeper).await);

    match fault {
        Fault::Full => server.set_config("maxmemory", "0").await,
        Fault::Demoted => server.query(cmd("REPLICAOF").arg(("NO", "ONE"))).await,
        Fault::TooFewReplicas => server.set_config("min-replicas-to-write", "0").await,
        Fault::Frozen => server.thaw(),
    }
    wait_for_start(&keeper).await;
}

#[test(timed, multi_thread)]
async fn replicas_that_start_together_all_pass() {
    let server = RedisServer::start();
    let start = async |_| has_started(&Keeper::connect_lazy(&server.url()).unwrap()).await;

    let probes = join_all((0..10).map(start)).await;

    assert_in_time!(probes == [true; 10], "{probes:?}");
}
