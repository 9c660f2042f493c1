//! A user who may neither send nor load scripts.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Effect, Error, Keeper, Layout, Lease, MutexGuard, Refusal};
use lockkeeper_testkit::{Matcher, Proxy, RedisCluster, RedisFeature, RedisServer, ReplicatedGroup};

use crate::fixture::clock::SteeredClock;
use crate::fixture::{HOUR, spawn};

const LONG_TIMEOUT: Duration = Duration::from_secs(10);

/// A server with a user that relies on preloaded scripts.
fn server() -> RedisServer {
    RedisServer::builder()
        .user("app", "on >hunter2 ~* &* +@all -@scripting +evalsha -@admin")
        .start()
}

/// The URL of that user. `server.url()` is that of the default user, who may load scripts.
fn app_url(server: &RedisServer) -> String {
    format!("redis://app:hunter2@{}", server.address())
}

async fn load_scripts(url: &str) -> Vec<lockkeeper::redis::ScriptLoad> {
    Keeper::builder().load_scripts(url).await.unwrap().into_vec()
}

/// How often clients have tried to send the text of a script.
async fn scripts_sent(server: &RedisServer) -> u64 {
    let stats = server.command_stats().await;
    let attempts = |name: &str| stats.get(name).map_or(0, |command| command.calls + command.rejected);
    attempts("eval") + attempts("script|load")
}

#[test(wire)]
async fn with_loaded_scripts_everything_works_without_sending_one() {
    let server = server();
    load_scripts(&server.url()).await[0].result.as_ref().unwrap();
    let loaded = scripts_sent(&server).await;

    let clock = SteeredClock::running();
    let keeper = Keeper::builder()
        .clock(clock.clone())
        .connect(&app_url(&server))
        .await
        .unwrap();
    let other = Keeper::connect(&app_url(&server)).await.unwrap();

    renew_and_release_each_kind_of_mutex(&keeper, &clock).await;
    wake_a_waiter(&server, &keeper, other).await;
    use_other_objects(&keeper).await;

    keeper.close().await;
    assert_eq!(scripts_sent(&server).await, loaded, "nothing but hashes was sent");
}

async fn renew_and_release_each_kind_of_mutex(keeper: &Keeper, clock: &SteeredClock) {
    let lease = Lease::renewed(HOUR);
    let mutexes = [
        keeper.mutex("a"),
        keeper.mutex("b").layout(Layout::Plain),
        keeper.redisson_fenced_mutex("c"),
        keeper.fair_mutex("d"),
        keeper.spin_mutex("e"),
    ];

    let guards = join_all(
        mutexes
            .iter()
            .map(async |mutex| mutex.clone().lease(lease).lock().await.unwrap()),
    )
    .await;
    let shortest = || guards.iter().map(MutexGuard::remaining).min().unwrap();
    clock.wait_for_renewal(shortest).await;

    for (mutex, guard) in mutexes.iter().zip(guards) {
        assert!(mutex.try_lock().await.unwrap_err().is_busy());
        guard.unlock().await.unwrap();

        let stuck = mutex.lock().await.unwrap();
        assert!(keeper.force_unlock(stuck.name()).await.unwrap());
        assert!(stuck.unlock().await.unwrap_err().is_lost());
    }
}

async fn wake_a_waiter(server: &RedisServer, keeper: &Keeper, other: Keeper) {
    let guard = keeper.mutex("a").lock().await.unwrap();
    let waiting = spawn(async move { other.mutex("a").max_wait(LONG_TIMEOUT).lock().await });
    lockkeeper_testkit::wait_until("a subscriber", LONG_TIMEOUT, async || {
        let channels = server.pubsub_channels().await;
        if channels.is_empty() { Err(channels) } else { Ok(()) }
    })
    .await;

    guard.unlock().await.unwrap();
    drop(waiting.await.unwrap().unwrap());
}

async fn use_other_objects(keeper: &Keeper) {
    let latch = keeper.latch("latch");
    assert!(latch.try_set_count(1).await.unwrap());
    latch.count_down().await.unwrap();

    keeper.inspect("a").await.unwrap();
    drop(keeper.rwlock("rw").write().await.unwrap());
    drop(keeper.rwlock("rw").read().await.unwrap());
}

#[test(wire)]
async fn a_missing_script_error_names_the_remedy() {
    let server = server();
    let keeper = Keeper::connect(&app_url(&server)).await.unwrap();
    let error = keeper.mutex("a").max_wait(LONG_TIMEOUT).lock().await.unwrap_err();

    let text = format!("{error} {error:?}");
    let Error::Refused { refusal, effect, .. } = error else {
        panic!("{text}");
    };
    assert_eq!(refusal, Refusal::ScriptMissing);
    assert_eq!(effect, Effect::None);
    assert!(
        text.contains("mutex/acquire") && text.contains("lockkeeper scripts load"),
        "{text}"
    );
    assert!(!text.contains("hunter2"), "{text}");

    if RedisFeature::SubcommandRules.exists() {
        let stats = server.command_stats().await;
        assert_eq!(
            stats["script|load"].rejected, 1,
            "a refused load is not retried: {stats:?}"
        );
    }
}

#[test(wire)]
async fn loading_without_permission_is_reported() {
    let server = server();
    let error = load_scripts(&app_url(&server)).await.remove(0).result.unwrap_err();
    assert_matches!(
        &error,
        Error::Refused {
            refusal: Refusal::Permission,
            ..
        }
    );
}

/// `ROLE` lists the replicas. If they stayed empty, no service could lock after the next failover.
#[test(wire)]
async fn loading_without_permission_to_list_the_replicas_is_reported() {
    let server = RedisServer::builder()
        .user("app", "on >hunter2 ~* &* +@all -@dangerous")
        .start();

    let loaded = load_scripts(&app_url(&server)).await;

    let [master, replicas] = &loaded[..] else {
        panic!("{loaded:?}");
    };
    master.result.as_ref().unwrap();
    assert_eq!(replicas.server, format!("the replicas of {}", master.server));
    let Err(Error::Refused { refusal, detail, .. }) = &replicas.result else {
        panic!("{replicas:?}");
    };
    assert_eq!(*refusal, Refusal::Permission);
    assert!(detail.contains("'role'"), "{detail}");
}

#[test(wire, multi_thread)]
async fn a_lost_list_of_replicas_is_reported() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let _cut = proxy.on(Matcher::command("ROLE")).swallow_reply_then_reset();

    // By default, the handshake would be the first to send `ROLE`.
    let loaded = load_scripts(&(proxy.url() + "?replicas=0")).await;

    let succeeded: Vec<_> = loaded.iter().map(|load| load.result.is_ok()).collect();
    assert_eq!(succeeded, [true, false], "{loaded:?}");
}

#[test(wire)]
async fn scripts_are_loaded_into_a_server_without_the_role_command() {
    let server = RedisServer::builder().config("rename-command", "ROLE \"\"").start();

    let loaded = load_scripts(&server.url()).await;

    assert_eq!(loaded.len(), 1, "{loaded:?}");
    loaded[0].result.as_ref().unwrap();
}

/// Any replica may become the master, so scripts are loaded into every server of the deployment.
#[test(long, multi_thread)]
async fn scripts_are_loaded_into_replicas_too() {
    let group = ReplicatedGroup::builder().start().await;
    let cluster = RedisCluster::start(2, true).await;
    let seeded_by_replica = format!("redis+cluster://{}", cluster.replica(1).address());

    for (url, servers) in [
        (group.url(), group.nodes().iter().collect::<Vec<_>>()),
        (seeded_by_replica, cluster.nodes().collect()),
    ] {
        let loaded = load_scripts(&url).await;
        assert_eq!(loaded.len(), servers.len(), "{loaded:?}");
        assert!(loaded.iter().all(|load| load.result.is_ok()), "{loaded:?}");

        for server in servers {
            let hashes: Vec<String> = lockkeeper::redis::scripts()
                .into_iter()
                .map(|script| script.hash)
                .collect();
            let exist: Vec<bool> = server.query(redis::cmd("SCRIPT").arg("EXISTS").arg(&hashes)).await;
            assert!(exist.into_iter().all(|exists| exists), "{}", server.address());
        }
    }

    // An unreachable replica is reported, and the other servers still get the scripts.
    cluster.replica(0).freeze();
    let loaded = load_scripts(&format!("{}?connect-timeout=1s", cluster.url())).await;
    let failed: Vec<_> = loaded.iter().filter(|load| load.result.is_err()).collect();
    assert_eq!(failed.len(), 1, "{loaded:?}");
    assert_eq!(failed[0].server, cluster.replica(0).address().to_string());
}
