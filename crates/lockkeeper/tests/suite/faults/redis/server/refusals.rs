//! Error replies from the server. Each is classified, changes nothing, and leaves the keeper usable.

use std::collections::HashSet;
use std::fmt::Debug;
use std::fs;
use std::time::Duration;

use lockkeeper::{Effect, Error, HoldState, Keeper, Layout, Lease, Refusal, Unlocked};
use lockkeeper_testkit::{RedisFeature, RedisServer, free_address, wait_until};
use redis::aio::MultiplexedConnection;
use redis::cmd;

use crate::fixture::clock::SteeredClock;
use crate::fixture::proxied_redis::{locking, traffic};
use crate::fixture::scripts::{is_acquire, owners_and_numbers};
use crate::fixture::{HOUR, LAYOUTS, ProxiedRedis, SOON, assert_fails_on_time, ms, soon, spawn};

/// A password that must not appear in any message.
const CANARY: &str = "canary-5f2b";

/// Asserts that `call` is refused without effect, and returns the refusal. A call that keeps retrying fails the test.
async fn expect_refusal<T: Debug>(call: impl Future<Output = Result<T, Error>>) -> Refusal {
    let error = soon("a refusal", call).await.unwrap_err();
    assert_eq!(error.effect(), Effect::None, "{error:?}");
    refusal_of(&error)
}

/// Asserts that no acquire was retried. A hedged request does not count, because it takes another connection.
fn assert_no_retry(redis: &ProxiedRedis) {
    let mut seen = HashSet::new();
    for request in redis.proxy().log().iter().filter(|request| is_acquire(request)) {
        // An acquire may first try a small script for uncontended locks, and then the general one. That is no retry.
        let script = request.argument(0).into_owned();
        let (owners, _) = owners_and_numbers(request);
        let is_first = seen.insert((request.connection, script, owners));
        assert!(is_first, "{request:?}");
    }
    assert!(!seen.is_empty());
}

/// Loads all scripts, so that no request is retried because its script was missing.
async fn load_scripts(redis: &ProxiedRedis) {
    let loaded = Keeper::builder().load_scripts(&redis.server().url()).await;
    loaded.unwrap()[0].result.as_ref().unwrap();
}

fn refusal_of(error: &Error) -> Refusal {
    let shown = format!("{error} {error:?}");
    assert!(!shown.contains(CANARY), "a password in {shown}");
    assert!(!error.is_busy() && !error.is_unreachable(), "{error:?}");
    match error {
        Error::Refused { refusal, .. } => *refusal,
        other => panic!("no refusal: {other:?}"),
    }
}

async fn configure(redis: &ProxiedRedis, name: &str, value: &str) {
    let () = redis.ask(cmd("CONFIG").arg("SET").arg(name).arg(value)).await;
}

#[test(multi_thread, wire = LAYOUTS)]
async fn out_of_memory_refuses_acquires_and_nothing_else(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let clock = SteeredClock::running();
    let keeper = redis
        .behind_proxy_with(Keeper::builder().clock(clock.clone()), "")
        .await;
    let lease = Lease::renewed(HOUR);
    let guard = redis.mutex(&keeper, "full").lease(lease).lock().await.unwrap();

    load_scripts(&redis).await;
    configure(&redis, "maxmemory", "1").await;
    redis.proxy().clear_log();

    let other = redis.mutex(&keeper, "other").max_wait(HOUR);
    assert_eq!(expect_refusal(other.try_lock()).await, Refusal::OutOfMemory);
    assert_eq!(expect_refusal(other.lock()).await, Refusal::OutOfMemory);
    assert!(!redis.is_locked("other").await);
    assert_no_retry(&redis);

    // The existing hold is still renewed, extended and released.
    clock.wait_for_renewal(|| guard.remaining()).await;
    assert_eq!(guard.state(), HoldState::Held);
    guard.extend(HOUR * 2).await.unwrap();
    let almost_two_hours_ms = 7_000_000;
    assert!(redis.ttl("full").await > almost_two_hours_ms);
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert!(!redis.is_locked("full").await);

    configure(&redis, "maxmemory", "0").await;
    drop(other.try_lock().await.unwrap());
}

/// A state of the server that ends without a change to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    /// READONLY. A demotion may be about to be undone.
    Replica,
    /// MASTERDOWN. The next connection then finds a replica.
    WithoutMaster,
    /// BUSY. Another client runs an endless script, which the keeper must not kill.
    Busy,
    /// NOREPLICAS.
    TooFewReplicas,
    /// MISCONF. A folder blocks the path of the snapshot.
    CannotPersist,
}

impl Condition {
    const ALL: [Self; 5] = [
        Self::Replica,
        Self::WithoutMaster,
        Self::Busy,
        Self::TooFewReplicas,
        Self::CannotPersist,
    ];

    fn all_with(layout: Layout) -> [(Layout, Self); 5] {
        Self::ALL.map(|condition| (layout, condition))
    }

    const fn refusal(self) -> Refusal {
        match self {
            Self::Replica | Self::WithoutMaster => Refusal::ReadOnly,
            Self::Busy => Refusal::NotReady,
            Self::TooFewReplicas | Self::CannotPersist => Refusal::Durability,
        }
    }

    /// Returns a connection for [`end`](Self::end), because a busy server refuses new ones.
    async fn begin(self, redis: &ProxiedRedis) -> MultiplexedConnection {
        let mut admin = redis.server().connection().await;
        match self {
            Self::Replica | Self::WithoutMaster => {
                let serves = if self == Self::Replica { "yes" } else { "no" };
                configure(redis, "replica-serve-stale-data", serves).await;
                let () = redis
                    .ask(cmd("REPLICAOF").arg("127.0.0.1").arg(free_address().port()))
                    .await;
            }
            Self::Busy => {
                configure(redis, "lua-time-limit", "50").await;
                let mut culprit = redis.server().connection().await;
                let endless = "while true do end";
                spawn(async move { cmd("EVAL").arg(endless).arg(0).exec_async(&mut culprit).await });

                wait_until("a busy server", SOON, async || {
                    let reported = cmd("PING").exec_async(&mut admin).await;
                    reported.is_err_and(|error| error.code() == Some("BUSY"))
                })
                .await;
            }
            Self::TooFewReplicas => {
                RedisFeature::MinReplicasInScripts.require();
                configure(redis, "min-replicas-to-write", "1").await;
            }
            Self::CannotPersist => {
                fs::create_dir(redis.server().folder().join("dump.rdb")).unwrap();
                configure(redis, "save", "3600 1000000").await;
                let () = redis.ask(&cmd("BGSAVE")).await;
                wait_until("a failed snapshot", SOON, async || {
                    redis.server().info_field("persistence", "rdb_last_bgsave_status").await == "err"
                })
                .await;
            }
        }
        admin
    }

    async fn end(self, mut admin: MultiplexedConnection) {
        let words: &[&str] = match self {
            Self::Replica | Self::WithoutMaster => &["REPLICAOF", "NO", "ONE"],
            Self::Busy => &["SCRIPT", "KILL"],
            Self::TooFewReplicas => &["CONFIG", "SET", "min-replicas-to-write", "0"],
            Self::CannotPersist => &["CONFIG", "SET", "stop-writes-on-bgsave-error", "no"],
        };
        cmd(words[0]).arg(&words[1..]).exec_async(&mut admin).await.unwrap();
        // `SCRIPT KILL` replies before the script has stopped.
        wait_until("a reply", SOON, async || cmd("PING").exec_async(&mut admin).await).await;
    }
}

/// Waits until the acquire of "awaited", the extension of "held" and the release of "unlocked" have been retried.
async fn wait_for_retries(redis: &ProxiedRedis, condition: Condition, connections_before: u64) {
    wait_until("two refusals of each", SOON, async || {
        // A known replica gets no requests. Each retry opens a connection instead.
        if condition.refusal() == Refusal::ReadOnly {
            let calls = 3;
            let connections_per_call = 3;
            return redis.proxy().connections() >= connections_before + calls * connections_per_call;
        }

        let acquires = traffic(redis.proxy(), "awaited").acquires;
        let renewals = traffic(redis.proxy(), "held").renewals;
        let releases = traffic(redis.proxy(), "unlocked").releases;
        acquires >= 2 && renewals >= 2 && releases >= 2
    })
    .await;
}

/// An acquire, an extension and a release are each retried until the server accepts them.
#[test(multi_thread, wire = Condition::all_with(Layout::Redisson), stores = Condition::all_with(Layout::Plain))]
async fn a_transient_refusal_is_waited_for((layout, condition): (Layout, Condition)) {
    let redis = ProxiedRedis::new(layout);
    let keeper = redis.behind_proxy().await;

    let mutex = |name| redis.mutex(&keeper, name);
    let lock = async |name| mutex(name).lease(Lease::fixed(HOUR)).lock().await.unwrap();
    let held = lock("held").await;
    let unlocked = lock("unlocked").await;
    load_scripts(&redis).await;

    let admin = condition.begin(&redis).await;
    redis.proxy().clear_log();
    let connections = redis.proxy().connections();

    let waiting = locking(&mutex("awaited").max_wait(HOUR));
    let extending = spawn(async move { held.extend(HOUR * 2).await.map(|()| held) });
    let unlocking = spawn(unlocked.unlock());
    wait_for_retries(&redis, condition, connections).await;

    // All three calls keep trying, and none has sent `SCRIPT KILL` or any other `SCRIPT` command.
    assert!(!waiting.is_finished());
    assert!(!extending.is_finished());
    assert!(!unlocking.is_finished());
    let log = redis.proxy().log();
    assert!(log.iter().all(|request| request.command != "SCRIPT"), "{log:?}");

    condition.end(admin).await;
    assert_eq!(soon("the release", unlocking).await.unwrap().unwrap(), Unlocked::Freed);
    let held = soon("the extension", extending).await.unwrap().unwrap();
    assert!(held.remaining() > HOUR);
    assert_eq!(held.unlock().await.unwrap(), Unlocked::Freed);

    let (guard, _) = soon("the lock", waiting).await.unwrap().unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    for name in ["awaited", "held", "unlocked"] {
        redis.wait_for_cleanup(name).await;
    }
}

#[test(multi_thread, timed = Condition::all_with(Layout::Redisson), long = Condition::all_with(Layout::Plain))]
async fn a_wait_that_ends_first_reports_the_refusal((layout, condition): (Layout, Condition)) {
    let redis = ProxiedRedis::new(layout);
    let wait_timeout = ms(400);
    let keeper = redis.behind_proxy().await;

    let admin = condition.begin(&redis).await;
    let error = assert_fails_on_time(
        wait_timeout,
        redis.mutex(&keeper, "short").max_wait(wait_timeout).lock(),
    )
    .await;
    assert_eq!(refusal_of(&error), condition.refusal());

    // The pauses between retries double from 10 ms, so about seven fit into the wait. Both bounds are generous.
    let most = if condition.refusal() == Refusal::Durability {
        11
    } else {
        20
    };
    assert!(traffic(redis.proxy(), "short").acquires <= most, "no storm");

    condition.end(admin).await;
    redis.wait_for_cleanup("short").await;
}

/// LOADING, while the server slowly reads its data set.
#[test(timed, multi_thread)]
async fn a_loading_server_is_waited_for() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;

    // Loading 3,000 keys with a delay of 400 microseconds each takes over a second. The server replies meanwhile.
    let fill = "for i = 1, 3000 do redis.call('SET', 'fill:' .. i, string.rep('x', 1000)) end";
    let () = redis.ask(cmd("EVAL").arg(fill).arg(0)).await;
    configure(&redis, "loading-process-events-interval-bytes", "2048").await;
    configure(&redis, "key-load-delay", "400").await;

    let mut connection = redis.server().connection().await;
    let mut probe = redis.server().connection().await;
    let reload = spawn(async move { cmd("DEBUG").arg("RELOAD").exec_async(&mut connection).await });
    wait_until("a loading server", SOON, async || {
        let reported = cmd("GET").arg("x").query_async::<Option<String>>(&mut probe).await;
        reported.is_err_and(|error| error.code() == Some("LOADING"))
    })
    .await;

    // A short wait ends during the load, and a long one outlasts it.
    let error = redis
        .mutex(&keeper, "short")
        .max_wait(Duration::from_millis(400))
        .lock()
        .await
        .unwrap_err();
    assert!(!error.is_busy(), "{error:?}");

    let guard = soon(
        "the lock afterwards",
        redis.mutex(&keeper, "loaded").max_wait(SOON).lock(),
    )
    .await
    .unwrap();
    assert!(traffic(redis.proxy(), "loaded").acquires >= 2, "it was refused before");
    guard.unlock().await.unwrap();
    soon("the end of the reload", reload).await.unwrap().unwrap();
}

/// NOPERM, for the whole call and inside of a script. It is never retried.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_missing_permission_is_reported_at_once(layout: Layout) {
    let write = if layout == Layout::Plain { "-set" } else { "-hset" };

    // These users may run no script, may not write the lock's key, and may not touch that key at all.
    let server = RedisServer::builder()
        .user("mute", &format!("on >{CANARY} ~* &* +@all -evalsha -eval"))
        .user("weak", &format!("on >{CANARY} ~* &* +@all {write}"))
        .user("blind", &format!("on >{CANARY} ~elsewhere* &* +@all"))
        .start();
    let redis = ProxiedRedis::on(server, layout);
    load_scripts(&redis).await;

    for user in ["mute", "weak", "blind"] {
        let url = format!("redis://{user}:{CANARY}@{}/", redis.proxy().address());
        let keeper = Keeper::connect(&url).await.unwrap();
        let mutex = redis.mutex(&keeper, "denied").max_wait(SOON);

        redis.proxy().clear_log();
        for call in [mutex.try_lock().await, mutex.lock().await] {
            assert_eq!(refusal_of(&call.unwrap_err()), Refusal::Permission, "{user}");
        }
        assert_no_retry(&redis);
        wait_until("no lock", SOON, async || !redis.is_locked("denied").await).await;
    }
}

/// The script once wrote the lock and then failed, so that the name blocked everybody for good.
#[test(wire)]
async fn a_user_who_may_not_set_an_expiry_leaves_no_lock() {
    let server = RedisServer::builder()
        .user("u", "on >secret ~* &* +@all -pexpire")
        .start();
    let url = format!("redis://u:secret@{}", server.address());
    let keeper = Keeper::connect(&url).await.unwrap();

    for error in [
        keeper.mutex("a").try_lock().await.unwrap_err(),
        keeper.mutex("a").lock().await.unwrap_err(),
        keeper.fair_mutex("a").lock().await.unwrap_err(),
    ] {
        assert_eq!(refusal_of(&error), Refusal::Permission);
        assert!(error.to_string().contains("'pexpire'"), "{error}");
    }
    assert_eq!(server.keys().await, [""; 0]);
}

/// Connecting reports NOAUTH and WRONGPASS without showing the password.
#[test(wire)]
async fn wrong_credentials_are_reported_at_once_and_not_shown() {
    let server = RedisServer::builder().password("the-right-one").start();
    let address = server.address();

    for url in [
        format!("redis://{address}/"),
        format!("redis://:{CANARY}@{address}/"),
        format!("redis://nobody:{CANARY}@{address}/"),
    ] {
        assert_eq!(expect_refusal(Keeper::connect(&url)).await, Refusal::Permission);
    }

    let missing = Keeper::connect(&format!("redis://{address}/")).await.unwrap_err();
    assert!(
        missing.to_string().contains(&format!("{address} requires a password")),
        "{missing}"
    );

    let builder = Keeper::builder().password(CANARY);
    assert_eq!(
        expect_refusal(builder.connect(&format!("redis://{address}/"))).await,
        Refusal::Permission
    );

    let keeper = Keeper::builder()
        .password("the-right-one")
        .connect(&format!("redis://{address}/"))
        .await
        .unwrap();
    drop(keeper.mutex("open").lock().await.unwrap());
}

/// The keeper's user is disabled at run time. The next reconnect reports the refusal.
#[test(wire, multi_thread)]
async fn a_user_that_was_disabled_is_reported_at_once() {
    let server = RedisServer::builder()
        .user("gone", &format!("on >{CANARY} ~* &* +@all"))
        .start();
    let redis = ProxiedRedis::on(server, Layout::Redisson);
    let keeper = Keeper::connect(&format!("redis://gone:{CANARY}@{}/", redis.proxy().address()))
        .await
        .unwrap();
    drop(redis.mutex(&keeper, "before").lock().await.unwrap());

    let () = redis.ask(cmd("ACL").arg("SETUSER").arg("gone").arg("off")).await;
    redis.proxy().reset_all();
    let mutex = redis.mutex(&keeper, "after").max_wait(HOUR);
    // The reset may have hit an in-flight request, so the effect may be unknown.
    let error = soon("a refusal", mutex.lock()).await.unwrap_err();
    assert_eq!(refusal_of(&error), Refusal::Permission);

    let () = redis.ask(cmd("ACL").arg("SETUSER").arg("gone").arg("on")).await;
    drop(soon("the lock afterwards", mutex.lock()).await.unwrap());
}

async fn set_max_clients(admin: &mut MultiplexedConnection, most: usize) {
    let mut command = cmd("CONFIG");
    command.arg("SET").arg("maxclients").arg(most);
    command.exec_async(admin).await.unwrap();
}

/// Sets `maxclients` to the number of clients that are connected, so that the server accepts no further one.
async fn limit_to_connected_clients(server: &RedisServer, admin: &mut MultiplexedConnection) {
    // `client_list` opens a connection of its own. The limit must not include it, or a slot would become free.
    let with_temporary = server.client_list().await.len();
    wait_until("the end of the temporary connection", SOON, async || {
        count_clients(admin).await < with_temporary
    })
    .await;

    let connected = count_clients(admin).await;
    set_max_clients(admin, connected).await;
}

async fn count_clients(admin: &mut MultiplexedConnection) -> usize {
    let list: String = cmd("CLIENT").arg("LIST").query_async(admin).await.unwrap();
    list.lines().count()
}

/// `maxclients` is reached. This may be transient, so calls retry within their wait.
#[test(wire, multi_thread)]
async fn a_full_server_is_reported_and_waited_for() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let mut admin = redis.server().connection().await;
    limit_to_connected_clients(redis.server(), &mut admin).await;

    // A new keeper cannot connect.
    let error = Keeper::connect(&redis.server().url()).await.unwrap_err();
    assert_eq!(refusal_of(&error), Refusal::TooManyClients);

    // The keeper that is already connected still works.
    drop(
        redis
            .mutex(&keeper, "inside")
            .lock()
            .await
            .expect("a lock on an open connection"),
    );

    // Now the keeper's connections are reset, and it cannot reconnect. The limit is lowered first, because the release
    // of the guard above reconnects at once.
    set_max_clients(&mut admin, 1).await;
    redis.proxy().reset_all();
    let waiting = locking(&redis.mutex(&keeper, "outside").max_wait(SOON));
    let before = redis.proxy().connections();
    wait_until("two attempts to connect", SOON, async || {
        redis.proxy().connections() >= before + 2
    })
    .await;
    assert!(!waiting.is_finished());

    set_max_clients(&mut admin, 1000).await;
    let (guard, _) = soon("the lock afterwards", waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
}

#[test(wire, multi_thread)]
async fn a_hold_and_a_new_leader_outlast_a_full_server() {
    let server = RedisServer::start();
    let clock = SteeredClock::running();
    let holder = Keeper::builder()
        .clock(clock.clone())
        .connect(&server.url())
        .await
        .unwrap();
    let guard = holder.mutex("held").lease(Lease::renewed(HOUR)).lock().await.unwrap();

    // A renewal becomes due while the holder cannot reconnect.
    let mut admin = server.connection().await;
    set_max_clients(&mut admin, 1).await;
    cmd("CLIENT")
        .arg(("KILL", "TYPE", "normal"))
        .exec_async(&mut admin)
        .await
        .unwrap();
    clock.put_forward(HOUR / 2);
    wait_until("a failed renewal", SOON, async || guard.state() != HoldState::Held).await;

    let newcomer = Keeper::builder()
        .unreachable_after(ms(100))
        .connect_lazy(&server.url())
        .unwrap();
    let mut candidacy = newcomer.election("leader").stand().unwrap();
    soon("a failed campaign", candidacy.next_error()).await;
    assert!(candidacy.set_up_error().is_none(), "this would end `lead`");

    set_max_clients(&mut admin, 1000).await;

    assert!(soon("a term", candidacy.changed()).await.unwrap().is_some());
    wait_until("a renewal", SOON, async || guard.state() == HoldState::Held).await;
}
