//! Connecting: keepers that start before their servers, credentials that change, and URLs that do not fit the server.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Credentials, Error, Keeper, KeeperBuilder, Lease, MutexGuard, Refusal};
use lockkeeper_testkit::{Proxy, RedisServer, ReplicatedGroup, acl_rules, independent_masters, wait_until};
use redis::cmd;

use super::cluster::tolerant_cluster;
use crate::fixture::clock::SteeredClock;
use crate::fixture::{HOUR, spawn};

const SOON: Duration = Duration::from_secs(30);

/// Long enough to tell an outage from a slow server.
const BRIEFLY: Duration = Duration::from_millis(800);

// With one of these in place of its password, a `Vault` makes the credentials function misbehave.
const FAIL: &str = "fail";
const PANIC_IN_CALL: &str = "panic at once";
const PANIC_IN_FUTURE: &str = "panic";
const HANG: &str = "hang";

/// A password that the test can change, and that keepers fetch through their credentials function.
#[derive(Clone)]
struct Vault(Arc<Mutex<&'static str>>);

impl Vault {
    fn new(password: &'static str) -> Self {
        Self(Arc::new(Mutex::new(password)))
    }

    fn set(&self, password: &'static str) {
        *self.0.lock().unwrap() = password;
    }

    /// A builder whose credentials function logs in as "shop", with the vault's current password.
    fn builder(&self) -> KeeperBuilder {
        let vault = self.clone();
        Keeper::builder().credentials(move |_| {
            let password = *vault.0.lock().unwrap();
            assert_ne!(password, PANIC_IN_CALL);
            async move {
                // untimed: the function must be able to use the timers of a runtime.
                tokio::time::sleep(Duration::from_millis(1)).await;
                match password {
                    FAIL => Err("the vault is sealed".into()),
                    PANIC_IN_FUTURE => panic!("on purpose"),
                    HANG => std::future::pending().await,
                    _ => Ok(Credentials::password(password).user("shop")),
                }
            }
        })
    }

    /// Changes the password here and on the servers, and closes the user's connections. Creates the user if needed.
    async fn rotate(&self, servers: &[&RedisServer], password: &'static str) {
        let rule = format!(">{password}");
        let add = cmd("ACL")
            .arg(("SETUSER", "shop", acl_rules("on ~* &* +@all"), &rule))
            .take();
        join_all(servers.iter().map(|server| server.query::<()>(&add))).await;

        self.set(password);
        for server in servers {
            let _: () = server
                .query(cmd("ACL").arg(&["SETUSER", "shop", "resetpass", &rule]))
                .await;
            let _: u64 = server.query(cmd("CLIENT").arg(&["KILL", "USER", "shop"])).await;
        }
    }
}

/// Creates a keeper while all servers are down, starts them, and changes the password during a hold.
async fn assert_keeper_outlasts_outage_and_rotation(url: &str, masters: &[&RedisServer], sentinels: &[RedisServer]) {
    let servers = || masters.iter().copied().chain(sentinels);
    for server in servers() {
        server.kill();
    }

    let vault = Vault::new("first");
    let keeper = vault.builder().connect_lazy(url).unwrap();
    let error = keeper.mutex("job").max_wait(BRIEFLY).lock().await.unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");

    // A restarted server lacks the user at first, and a refusal would end the wait. So the credentials function fails
    // until the user exists, which the keeper takes for an outage.
    vault.set(FAIL);
    let mutex = keeper.mutex("job").max_wait(SOON);
    let start_servers = async {
        for server in servers() {
            server.restart_empty();
        }
        vault.rotate(masters, "first").await;
    };
    let (guard, ()) = tokio::join!(mutex.lock(), start_servers);
    let guard = guard.unwrap();

    wait_for_process_record(masters).await;

    vault.rotate(masters, "second").await;
    // An attempt to connect may have been under way with the old password.
    let other = keeper.mutex("{job}:other").max_wait(SOON);
    drop(wait_until("a new connection", SOON, async || other.lock().await).await);

    // The hold has survived the change, and goes to a waiter that uses the new password.
    let peer = vault.builder().connect_lazy(url).unwrap().mutex("job").max_wait(SOON);
    let _next = assert_excluded_until_unlock(&peer, guard).await;

    assert_password_is_refused(url, "first").await;
}

async fn wait_for_process_record(masters: &[&RedisServer]) {
    let records = cmd("KEYS").arg("lockkeeper_process:*").take();
    wait_until("the holder's record", SOON, async || {
        let keys = join_all(masters.iter().map(|master| master.query::<Vec<String>>(&records))).await;
        !keys.concat().is_empty()
    })
    .await;
}

/// Asserts that `guard` excludes `peer`, and that `peer` gets the lock after the release. Returns its guard.
async fn assert_excluded_until_unlock(peer: &lockkeeper::Mutex, guard: MutexGuard) -> MutexGuard {
    assert_matches!(peer.try_lock().await, Err(Error::Busy { .. }));

    let (next, unlocked) = tokio::join!(peer.lock(), guard.unlock());
    assert!(next.is_ok(), "{next:?}");
    assert!(unlocked.is_ok(), "{unlocked:?}");
    next.unwrap()
}

async fn assert_password_is_refused(url: &str, password: &'static str) {
    let refused = Vault::new(password).builder().connect_lazy(url).unwrap();
    let error = refused.mutex("job").max_wait(SOON).lock().await.unwrap_err();
    assert!(
        !error.is_retryable() && error.to_string().contains("permission"),
        "{error:?}"
    );
}

#[test(wire)]
async fn a_single_server() {
    let server = RedisServer::start();
    assert_keeper_outlasts_outage_and_rotation(&server.url(), &[&server], &[]).await;
}

#[test(stores)]
async fn sentinels() {
    let group = ReplicatedGroup::builder()
        .replicas(1)
        .down_after(SOON * 2)
        .start()
        .await;
    assert_keeper_outlasts_outage_and_rotation(&group.url(), &[&group.nodes()[0]], group.sentinels()).await;
}

#[test(stores)]
async fn a_cluster() {
    let cluster = tolerant_cluster(2).await;

    // A lazy keeper whose first call is a scan finds the masters too. They have no locks yet.
    let mut scan = Keeper::connect_lazy(&cluster.url()).unwrap().scan("*").unwrap();
    assert!(scan.next().await.unwrap().is_none());

    assert_keeper_outlasts_outage_and_rotation(&cluster.url(), &cluster.nodes().collect::<Vec<_>>(), &[]).await;
}

#[test(stores)]
async fn a_quorum() {
    let (masters, url) = independent_masters(3);
    assert_keeper_outlasts_outage_and_rotation(&url, &masters.iter().collect::<Vec<_>>(), &[]).await;
}

fn server_with_user() -> RedisServer {
    RedisServer::builder()
        .user("shop", "on >right ~job ~*{job}* ~lockkeeper_clock:* &* +@all")
        .start()
}

#[test(wire)]
fn the_blocking_keeper() {
    let server = server_with_user();
    server.kill();

    let keeper = Vault::new("right").builder().connect_lazy(&server.url()).unwrap();
    let error = keeper.mutex("job").max_wait(BRIEFLY).blocking_lock().unwrap_err();
    assert!(error.is_unreachable());

    server.restart_empty();
    let guard = keeper.mutex("job").max_wait(SOON).blocking_lock().unwrap();
    guard.unlock().unwrap();

    // The user may not use this name. The error does not reveal the user's name.
    let error = keeper.mutex("foreign").blocking_lock().unwrap_err();
    assert_matches!(error, Error::Refused { refusal, .. } if refusal == Refusal::Permission);
    assert!(!error.to_string().contains("shop"), "{error}");
}

#[test(stores)]
async fn a_faulty_credentials_function_fails_only_its_attempt() {
    let server = server_with_user();
    let vault = Vault::new(FAIL);
    let builder = vault.builder();
    let lazy = builder.clone().connect_lazy(&server.url()).unwrap();

    // Each row has a fault of the function, and the message that connecting then gives.
    for (fault, message) in [
        (FAIL, "function failed: the vault is sealed"),
        (PANIC_IN_FUTURE, "function panicked"),
        (PANIC_IN_CALL, "function panicked"),
        (HANG, "function timed out after 2s"),
    ] {
        vault.set(fault);
        // A panic may take long to print its backtrace.
        let timeout = if fault == HANG { "2s" } else { "30s" };
        let url = format!("{}?connect-timeout={timeout}", server.url());
        let error = builder.clone().connect(&url).await.unwrap_err();
        assert!(error.is_unreachable() && error.to_string().contains(message), "{error}");
    }

    vault.set("right");
    let guard = lazy.mutex("job").max_wait(SOON).lock().await.unwrap();
    guard.unlock().await.unwrap();
}

#[test(wire)]
async fn a_keeper_that_never_connected_closes_and_drops_its_function() {
    let vault = Vault::new(HANG);
    let keeper = vault.builder().connect_lazy("redis+cluster://127.0.0.1:1").unwrap();
    let mutex = keeper.mutex("job");

    // untimed: the call never ends, so any timeout drops it.
    assert!(tokio::time::timeout(BRIEFLY / 8, mutex.lock()).await.is_err());

    assert!(!keeper.close().await.timed_out);
    drop((keeper, mutex));
    wait_until("the function is dropped", SOON, async || {
        Arc::strong_count(&vault.0) == 1
    })
    .await;
}

#[test(wire)]
async fn a_blocked_credentials_function_stops_no_renewal() {
    let server = server_with_user();

    // Once `blocks` is set, the next call of the function clears it, and blocks its thread until the test ends.
    let (_unblock_on_drop, blocked) = mpsc::channel::<()>();
    let blocked = Mutex::new(blocked);
    let blocks = Arc::new(AtomicBool::new(false));
    let must_block = Arc::clone(&blocks);
    let builder = Keeper::builder().credentials(move |_| {
        if must_block.swap(false, Ordering::SeqCst) {
            let _ = blocked.lock().unwrap().recv();
        }
        async { Ok(Credentials::password("right").user("shop")) }
    });

    let clock = SteeredClock::running();
    let keeper = builder.clock(clock.clone()).connect(&server.url()).await.unwrap();
    let guard = keeper.mutex("job").lease(Lease::renewed(HOUR)).lock().await.unwrap();
    let peer = Keeper::connect(&server.url()).await.unwrap();
    let _busy = peer.mutex("{job}:busy").lock().await.unwrap();

    // A waiter makes the keeper's thread open the signal connection.
    blocks.store(true, Ordering::SeqCst);
    let _waiter = spawn(async move { keeper.mutex("{job}:busy").max_wait(HOUR).lock().await });
    wait_until("the function blocks", SOON, async || !blocks.load(Ordering::SeqCst)).await;

    clock.wait_for_renewal(|| guard.remaining()).await;
}

#[test(stores, multi_thread)]
async fn each_node_of_a_quorum_gets_its_own_password_from_the_function() {
    let passwords = ["one", "two", "three"];
    let servers = passwords.map(|password| RedisServer::builder().password(password).start());
    let addresses = servers.each_ref().map(|server| server.address().to_string());
    let url = format!("quorum://{}?durable=true", addresses.join(","));
    let builder = Keeper::builder().credentials(move |server| {
        let node = addresses.iter().position(|address| *address == server);
        std::future::ready(Ok(Credentials::password(passwords[node.unwrap()])))
    });

    let keeper = builder.connect(&url).await.unwrap();
    let _guard = keeper.mutex("job").max_wait(SOON).lock().await.unwrap();
    for server in &servers {
        wait_until("the lock on a node", SOON, async || {
            server.query::<bool>(cmd("EXISTS").arg("job")).await
        })
        .await;
    }
}

#[test(stores)]
async fn a_client_of_the_driver_gives_address_password_and_database() {
    let server = RedisServer::builder().password("hunter2").start();
    let client = redis::Client::open(server.url_for_db(3)).unwrap();
    let keeper = Keeper::builder().connect_client(&client, "").await.unwrap();
    let _guard = keeper.mutex("job").max_wait(SOON).lock().await.unwrap();

    let mut connection = server.connection_for_db(3).await;
    let is_there: bool = cmd("EXISTS").arg("job").query_async(&mut connection).await.unwrap();
    assert!(is_there);

    // The second argument takes URL parameters. This server has no replica that could confirm.
    let careful = Keeper::builder().connect_client(&client, "replicas=1").await.unwrap();
    let error = careful.mutex("other").try_lock().await.unwrap_err();
    assert_matches!(error, Error::Unconfirmed { wanted: 1, .. });
}

#[test(wire)]
async fn a_url_that_does_not_fit_the_server_gets_a_remedy() {
    let single = RedisServer::start();
    let node = RedisServer::builder().cluster_node().start();

    for (url, remedy) in [
        (format!("redis+cluster://{}", single.address()), "use redis://"),
        (format!("redis+sentinel://{}/main", single.address()), "not a sentinel"),
        (format!("redis://{}/16", single.address()), "lower database number"),
        (format!("redis://{}/1", node.address()), "only database 0"),
    ] {
        let url = format!("{url}?connect-timeout=20s");
        let of_doctor = Keeper::builder().diagnose(&url, None).await.unwrap_err();
        for error in [Keeper::connect(&url).await.unwrap_err(), of_doctor] {
            assert!(error.to_string().contains(remedy), "{error}");
        }
    }
}

#[test(wire)]
async fn a_connection_names_the_library() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());

    Keeper::connect(&proxy.url()).await.unwrap();

    let log = proxy.log();
    let naming = log.iter().find(|request| request.argument(1) == "LIB-NAME");
    assert_eq!(naming.unwrap().argument(2), "lockkeeper");
}
