//! A plain `redis://`, behind which the master is demoted or is only a proxy.

use std::time::Instant;

use lockkeeper::{Keeper, LossReason};
use lockkeeper_testkit::one_replica::{wait_for_confirmation, wait_for_replication_info};
use lockkeeper_testkit::{ManagedRedis, Matcher, Proxy, RedisServer, ReplicatedGroup, Restriction, free_address};
use redis::cmd;

use super::FULL_WAIT;
use crate::fixture::warnings::ServerWarnings;
use crate::fixture::{HOUR, soon, spawn, wait_for};

#[derive(Clone, Copy, Debug)]
enum Demotion {
    BeforeWait,
    DuringWait,
}

const DEMOTIONS: [(Demotion, &str); 4] = [
    (Demotion::BeforeWait, ""),
    (Demotion::BeforeWait, "?replicas=1"),
    (Demotion::DuringWait, ""),
    (Demotion::DuringWait, "?replicas=1"),
];

pub(super) async fn start_pair() -> ReplicatedGroup {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).proxied_links();
    group.start().await
}

async fn start_replica_of(master: &RedisServer) -> RedisServer {
    let replica = RedisServer::start();
    let address = ("127.0.0.1", master.address().port());
    let () = replica.query(cmd("REPLICAOF").arg(address)).await;
    wait_for_confirmation(master).await;
    replica
}

/// The demotion is no refusal of `WAIT`, after which the keeper would lock without its replicas, or give up.
#[test(timed = DEMOTIONS, multi_thread)]
async fn a_call_outlasts_a_demotion_and_is_granted_by_the_next_master((demotion, replicas): (Demotion, &'static str)) {
    let (old, new) = tokio::join!(start_pair(), start_pair());
    let master = &old.nodes()[0];
    let proxy = Proxy::start(master.address());
    let url = proxy.url() + replicas;
    let keeper = Keeper::connect(&url).await.unwrap();

    old.cut_link(1);
    let delay = proxy.on(Matcher::command("WAIT")).hold_requests();
    let mutex = keeper.mutex("name").max_wait(HOUR);
    let call = spawn(async move { mutex.lock().await });
    delay.fired().await;

    if matches!(demotion, Demotion::DuringWait) {
        delay.remove();
        wait_for("a connection that waits", async || {
            let clients = master.client_list().await;
            clients.iter().any(|client| client.command() == "wait")
        })
        .await;
    }
    proxy.set_upstream(new.nodes()[0].address());
    let nowhere = ("127.0.0.1", free_address().port());
    let () = master.query(cmd("REPLICAOF").arg(nowhere)).await;
    delay.remove();

    let _guard = soon("the lock", call).await.unwrap().unwrap();
    assert!(new.nodes()[1].query::<bool>(cmd("EXISTS").arg("name")).await);
}

#[test(timed, multi_thread)]
async fn behind_a_sharding_proxy_locks_work_with_one_warning() {
    let redis = ManagedRedis::start(Restriction::RoutesByFirstKey).await;
    let mut replicas = Vec::new();
    for master in redis.servers() {
        replicas.push(start_replica_of(master).await);
    }
    let warnings = ServerWarnings::about([redis.url().trim_start_matches("redis://")]);
    let keeper = Keeper::connect(redis.url()).await.unwrap();
    let lock_some = async || {
        for number in 0..20 {
            let mutex = keeper.mutex(format!("order:{number}"));
            mutex.lock().await.unwrap().unlock().await.unwrap();
        }
    };

    lock_some().await;
    wait_for("the warning", async || !warnings.lines().is_empty()).await;
    lock_some().await;

    let lines = warnings.lines();
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("spreads its keys"), "{lines:#?}");
}

/// Each `WAIT` is a script here.
#[test(timed, multi_thread)]
async fn a_wait_that_returns_at_once_is_repeated_at_a_modest_rate() {
    let redis = ManagedRedis::start(Restriction::HastyWait).await;
    let master = redis.servers().next().unwrap();
    let _replica = start_replica_of(master).await;
    let keeper = Keeper::connect(redis.url()).await.unwrap();

    let began = Instant::now();
    let _guard = soon("the excuse", keeper.mutex("name").lock()).await.unwrap();

    assert!(began.elapsed() >= FULL_WAIT, "the replica has had its time");
    let waits = master.calls("eval").await;
    assert!(waits < 50, "{waits}");
}

/// The proxy leaves the old connections on the old master, as a Kubernetes Service does.
#[test(timed = [true, false], multi_thread)]
async fn a_keeper_behind_a_proxy_follows_a_promotion(has_known_the_replica: bool) {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let [old, new] = group.nodes() else {
        panic!("one replica")
    };
    let proxy = Proxy::start(old.address());
    let earlier = Keeper::connect(&proxy.url()).await.unwrap();
    let _earlier = earlier.mutex("earlier").lock().await.unwrap();

    let () = new.query(cmd("REPLICAOF").arg(("NO", "ONE"))).await;
    wait_for_replication_info(old, "connected_slaves:0").await;
    let keeper = if has_known_the_replica {
        earlier
    } else {
        Keeper::connect(&proxy.url()).await.unwrap()
    };
    let guard = keeper.mutex("later").lock().await.unwrap();
    proxy.set_upstream(new.address());

    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
    let _guard = keeper.mutex("last").lock().await.unwrap();
    assert!(new.query::<bool>(cmd("EXISTS").arg("last")).await);
}
