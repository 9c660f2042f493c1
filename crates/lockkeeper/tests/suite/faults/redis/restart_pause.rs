//! A master restarts, and keepers that knew it acquire nothing there for two seconds.

use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use lockkeeper::{Effect, Error, HoldState, Keeper, Lease, LossReason, Refusal};
use lockkeeper_testkit::one_replica::{Deployment, Servers, SilentReplica, TAG};
use lockkeeper_testkit::{Need, RedisCluster, RedisServer, Relay, ReplicatedGroup, needs};
use redis::cmd;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use crate::fixture::{SOON, ms, soon, spawn, wait_for, wait_for_quiet_waiters};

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

#[track_caller]
fn assert_names_the_restart(error: &Error) {
    let refusal = match error {
        Error::Refused { refusal, .. } => Some(*refusal),
        _ => None,
    };
    assert_eq!(refusal, Some(Refusal::NotReady), "{error:?}");
    assert!(error.to_string().contains("has restarted"), "{error}");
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

/// The master is back before any failover. A cluster's master then refuses all scripts for two seconds of its own.
#[test(timed = [Deployment::Sentinel, Deployment::Cluster(3)], multi_thread)]
async fn holders_have_time_to_stop(deployment: Deployment) {
    let servers = Servers::start(deployment, SilentReplica::StaysListed).await;

    // The replica's new copy would delay confirmed grants too, and could hide a missing pause.
    let url = format!("{}?replicas=0", servers.url());
    assert_holders_have_time_to_stop(&url, || servers.master().restart_empty()).await;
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
async fn no_object_is_acquired_and_the_error_names_the_restart() {
    let server = RedisServer::start();
    let keeper = used_keeper(&server.url()).await;
    let wait = ms(500);

    server.restart_empty();
    let semaphore = keeper.semaphore("semaphore").max_wait(wait);
    let counting = keeper.counting_semaphore("counting").max_wait(wait);
    semaphore.try_set_permits(1).await.unwrap();
    counting.try_set_permits(1).await.unwrap();
    let keys = server.keys().await;

    let errors = tokio::join!(
        async { keeper.mutex("mutex").max_wait(wait).lock().await.err() },
        async { keeper.fair_mutex("fair").max_wait(wait).lock().await.err() },
        async { keeper.rwlock("read").max_wait(wait).read().await.err() },
        async { keeper.rwlock("write").max_wait(wait).write().await.err() },
        async { keeper.election("election").max_wait(wait).campaign().await.err() },
        async { semaphore.acquire().await.err() },
        async { counting.acquire().await.err() },
    );

    for error in <[_; 7]>::from(errors) {
        let error = error.expect("no grant");
        assert_names_the_restart(&error);
        assert_eq!(error.effect(), Effect::None);
    }
    let mut new_keys = server.keys().await;
    new_keys.retain(|key| !keys.contains(key) && !key.starts_with("lockkeeper_process:"));
    assert_eq!(new_keys, [""; 0]);
    assert_eq!(counting.available_permits().await.unwrap(), 1);
}

#[test(timed, multi_thread)]
async fn holds_that_have_survived_are_not_paused() {
    let server = RedisServer::builder().config("appendfsync", "always");
    let server = server.append_only().start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let mutex = keeper.mutex("kept").max_wait(ms(200));
    let guard = mutex.lock().await.unwrap();
    let writer = keeper.rwlock("written").write().await.unwrap();

    server.restart();
    guard.extend(Duration::from_mins(1)).await.unwrap();
    assert!(mutex.is_locked().await.unwrap());
    let reader = writer.downgrade().await.unwrap();
    guard.unlock().await.unwrap();

    assert_eq!(reader.state(), HoldState::Held);
    assert_names_the_restart(&mutex.lock().await.unwrap_err());
}

#[test(timed, multi_thread)]
async fn the_pause_hides_the_loss_from_neither_a_fixed_lease_nor_an_upgrade() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let fixed = keeper.mutex("fixed").lease(Lease::fixed(SOON * 10));
    let guard = fixed.lock().await.unwrap();
    let reader = keeper.rwlock("upgraded").read().await.unwrap();

    block_in_place(|| server.restart_empty());
    let restarted = Instant::now();
    let (reason, upgrade) = soon("the losses", join(guard.lost(), reader.try_upgrade())).await;

    assert_eq!(reason, LossReason::GoneOnServer);
    let (_, error) = upgrade.unwrap_err().into_parts();
    assert!(error.is_lost(), "{error}");
    assert_in_time!(restarted.elapsed() < PAUSE, "{:?}", restarted.elapsed());
}

#[test(timed, multi_thread)]
async fn a_second_restart_begins_the_pause_again() {
    let server = RedisServer::start();
    let keeper = used_keeper(&server.url()).await;
    server.restart_empty();
    assert_names_the_restart(&keeper.mutex("a").max_wait(BRIEFLY).lock().await.unwrap_err());

    server.kill();
    let restarted = Instant::now();
    server.restart_empty();
    let _guard = keeper.mutex("a").lock().await.unwrap();

    assert!(restarted.elapsed() >= PAUSE, "{:?}", restarted.elapsed());
}

#[test(timed, multi_thread)]
async fn a_new_connection_neither_ends_the_pause_nor_begins_it_again() {
    let server = RedisServer::start();
    let keeper = used_keeper(&server.url()).await;
    let guard = keeper.mutex("lost").lock().await.unwrap();

    // The renewal that finds the loss begins the pause.
    server.restart_empty();
    soon("the loss", guard.lost()).await;
    server.disconnect_clients().await;
    assert_names_the_restart(&keeper.mutex("a").max_wait(ms(500)).lock().await.unwrap_err());

    sleep(PAUSE).await;
    server.disconnect_clients().await;
    assert_acquires_without_pause(&keeper).await;
}

#[test(timed, multi_thread)]
async fn other_shards_are_not_paused() {
    let cluster = RedisCluster::start_with(3, false, |node| node.config("cluster-require-full-coverage", "no")).await;
    let keeper = used_keeper(&cluster.url()).await;
    let elsewhere = keeper.mutex("{a}:lost");
    assert_eq!(cluster.first_master_of(cluster.slot("{a}").await), 2);
    let guard = elsewhere.lock().await.unwrap();

    cluster.master(2).restart_empty();
    soon("the loss", guard.lost()).await;

    assert_acquires_without_pause(&keeper).await;
    assert_names_the_restart(&keeper.mutex("{a}:new").max_wait(ms(500)).lock().await.unwrap_err());
}

#[test(timed, multi_thread)]
async fn a_first_connection_and_a_mere_reconnection_are_not_paused() {
    let server = RedisServer::start();
    server.restart_empty();
    let keeper = used_keeper(&server.url()).await;

    server.disconnect_clients().await;

    assert_acquires_without_pause(&keeper).await;
}

#[test(timed, multi_thread)]
async fn a_failover_is_not_paused() {
    let group = ReplicatedGroup::start().await;
    let keeper = used_keeper(&format!("{}?replicas=0", group.url())).await;

    group.nodes()[0].kill();
    group.wait_for_master_other_than(0).await;

    assert_acquires_without_pause(&keeper).await;
}

/// As behind a load balancer, which leads to a promoted replica after a failover.
#[test(timed, multi_thread)]
async fn another_master_that_has_been_up_for_long_is_not_paused() {
    needs!(Need::CCompiler);
    let first = RedisServer::start();
    let second = RedisServer::builder().own_clock().start();
    second.set_clock(120_000);
    wait_for("an uptime of minutes", async || {
        second.info_field("server", "uptime_in_seconds").await.len() >= 3
    })
    .await;
    let balancer = Relay::start(first.address());
    let keeper = used_keeper(&format!("redis://{}", balancer.address())).await;

    balancer.set_upstream(second.address());
    first.kill();

    assert_acquires_without_pause(&keeper).await;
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
