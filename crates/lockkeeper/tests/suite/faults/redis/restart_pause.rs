//! A master restarts, and keepers that knew it acquire nothing there for two seconds.
//!
//! The rules of that pause are tested in `redis_simulation/server/restart_pause.rs`.

use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use lockkeeper::Keeper;
use lockkeeper_testkit::one_replica::{Deployment, Servers, SilentReplica, TAG};
use lockkeeper_testkit::{ManagedRedis, RedisCluster, RedisServer, Relay, Restriction, free_address};
use redis::cmd;
use tokio::task::block_in_place;
use tokio::time::{Instant, timeout};

use crate::fixture::{SOON, soon, spawn, wait_for, wait_for_quiet_waiters};

const PAUSE: Duration = Duration::from_secs(2);

/// A call with this wait timeout fails if it meets the whole pause.
const BRIEFLY: Duration = Duration::from_millis(1_500);

/// A keeper that has acquired a lock on the server's present run.
async fn used_keeper(url: &str) -> Keeper {
    let keeper = Keeper::connect(url).await.unwrap();
    assert_acquires_without_pause(&keeper).await;
    keeper
}

async fn assert_acquires_without_pause(keeper: &Keeper) {
    let guard = keeper.mutex(format!("{TAG}:free")).max_wait(BRIEFLY).lock().await;
    guard.unwrap().unlock().await.unwrap();
}

/// Ten names have a holder and a waiter, when `restart` makes the master lose them.
async fn assert_holders_have_time_to_stop(url: &str, restart: impl FnOnce()) {
    let holder = Keeper::connect(url).await.unwrap();
    let waiter = Keeper::connect(url).await.unwrap();
    let names: Vec<_> = (0..10).map(|number| format!("{TAG}:{number}")).collect();
    let hold = async |name| holder.mutex(name).lock().await;
    let guards = try_join_all(names.iter().map(hold)).await.unwrap();

    let losses = join_all(guards.iter().map(|guard| {
        let lost = guard.lost();
        spawn(async move {
            lost.await;
            Instant::now()
        })
    }));
    let grants = join_all(names.iter().map(|name| {
        let mutex = waiter.mutex(name).max_wait(SOON);
        spawn(async move { mutex.lock().await.map(|_| Instant::now()) })
    }));
    wait_for_quiet_waiters(&waiter, names.len()).await;

    block_in_place(restart);
    let (losses, grants) = soon("the losses and the grants", join(losses, grants)).await;

    for (lost, granted) in losses.into_iter().zip(grants) {
        let time_to_stop = granted.unwrap().unwrap().duration_since(lost.unwrap());
        assert_in_time!(time_to_stop >= PAUSE / 2, "the old holder had {time_to_stop:?}");
    }
}

#[test(timed, multi_thread)]
async fn holders_have_time_to_stop_on_one_server() {
    let server = RedisServer::start();
    assert_holders_have_time_to_stop(&server.url(), || server.restart_empty()).await;
}

/// The master is back before any failover, and then refuses all scripts for two seconds of its own.
#[test(timed, multi_thread)]
async fn holders_have_time_to_stop_on_a_cluster() {
    let servers = Servers::start(Deployment::Cluster(3), SilentReplica::StaysListed).await;

    // The replica's new copy would delay confirmed grants too, and could hide a missing pause.
    let url = format!("{}?replicas=0", servers.url());
    assert_holders_have_time_to_stop(&url, || servers.master().restart_empty()).await;
}

/// The keepers have started just before, so the node's uptime in whole seconds hardly shows the restart.
#[test(timed, multi_thread)]
async fn holders_have_time_to_stop_on_a_node_that_returns_at_another_address() {
    let cluster = RedisCluster::start_with(1, false, |node| node.config("cluster-announce-ip", "127.0.0.3")).await;
    let node = cluster.master(0);
    let listen_on = |host| Relay::between(([127, 0, 0, host], node.address().port()).into(), node.address());
    let old_address = listen_on(2);
    let _new_address = listen_on(3);
    node.set_config("cluster-announce-ip", "127.0.0.2").await;

    let restart = || {
        drop(old_address);
        node.restart_empty();
    };
    assert_holders_have_time_to_stop(&format!("{},{}", cluster.url(), free_address()), restart).await;
}

#[test(timed, multi_thread)]
async fn a_call_that_finds_a_silent_restart_has_all_holds_checked() {
    let server = RedisServer::start();
    let relay = Relay::start(server.address());
    let keeper = Keeper::connect(&format!("redis://{}", relay.address())).await.unwrap();
    let guard = keeper.mutex("held").lock().await.unwrap();

    relay.forget_connections();
    server.restart_empty();
    let _other = keeper.mutex("other").lock().await.unwrap();

    let lost = timeout(Duration::ZERO, guard.lost()).await;
    assert_in_time!(lost.is_ok(), "the pause is over, and the holder has not been told");
}

/// The server accepts connections while it loads, but no holder can learn anything then.
#[test(timed, multi_thread)]
async fn the_pause_begins_when_the_server_has_loaded_its_snapshot() {
    let server = RedisServer::builder()
        .config("key-load-delay", "1000")
        .config("rdbcompression", "no")
        .config("loading-process-events-interval-bytes", "2048");
    let server = server.append_only().start();
    let fill = "for i = 1, 3000 do redis.call('SET', 'fill:' .. i, string.rep('x', 1000)) end";
    let () = server.query(cmd("EVAL").arg(fill).arg(0)).await;
    let () = server.query(&cmd("BGREWRITEAOF")).await;
    wait_for("the rewrite", async || {
        server.info_field("persistence", "aof_rewrite_in_progress").await == "0"
    })
    .await;

    // The file has none of the locks that follow.
    server.set_config("appendonly", "no").await;
    assert_holders_have_time_to_stop(&server.url(), || server.restart()).await;
}

#[test(timed, multi_thread)]
async fn a_user_without_info_is_not_paused() {
    let server = RedisServer::builder()
        .user("app", "on >hunter2 ~* &* +@all -info")
        .start();
    let keeper = used_keeper(&format!("redis://app:hunter2@{}", server.address())).await;

    server.restart_empty();

    assert_acquires_without_pause(&keeper).await;
}

#[test(timed, multi_thread)]
async fn a_proxy_whose_ids_change_is_not_taken_for_a_restart() {
    let redis = ManagedRedis::start(Restriction::ChangingIds).await;
    let keeper = used_keeper(redis.url()).await;
    let guard = keeper.mutex("held").lock().await.unwrap();
    let other = used_keeper(redis.url()).await;

    // The wait opens a further connection.
    other.mutex("held").max_wait(PAUSE * 2).lock().await.unwrap_err();

    assert_acquires_without_pause(&other).await;
    assert_eq!(other.interruptions(), 0);
    guard.unlock().await.unwrap();
}
