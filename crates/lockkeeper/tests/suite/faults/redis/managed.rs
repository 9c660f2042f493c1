//! Tests managed Redis services, with local stand-ins: one address that checks cluster slots, a proxy, or a server with
//! some commands disabled.
//!
//! The conformance cases run on these stand-ins too. The tests here need several names at once, or expect a refusal.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, ObjectKind, Refusal, RwLockWriteGuard};
use lockkeeper_testkit::managed::{WITHHELD_COMMANDS, twemproxy};
use lockkeeper_testkit::{ManagedRedis, Matcher, Proxy, RedisServer, Restriction, wait_until};
use redis::cmd;

use crate::fixture::clock::SteeredClock;
use crate::fixture::{HOUR, hourly, runs};

const LONG_TIMEOUT: Duration = Duration::from_secs(20);

const SHARDED: [Restriction; 3] = [
    Restriction::ChecksSlots,
    Restriction::RoutesByFirstKey,
    Restriction::IgnoresHashTags,
];

/// The two names of each pair have no hash tag, but share a slot by chance.
const PAIRS_IN_ONE_SLOT: [[&str; 2]; 4] = [
    ["order:388031", "order:950280"],
    ["order:182137", "order:1084903"],
    ["order:1433339", "order:1457096"],
    ["order:2043102", "order:2914192"],
];

/// Names of many slots, names with a common hash tag, and at the end those of [`PAIRS_IN_ONE_SLOT`].
fn names() -> Vec<String> {
    let names = (0..16).flat_map(|number| [format!("n{number}"), format!("{{tag}}{number}")]);
    let paired = PAIRS_IN_ONE_SLOT.into_iter().flatten().map(str::to_owned);
    names.chain(paired).collect()
}

async fn assert_held(other: &Keeper, layout: Layout, names: &[String], restriction: Restriction) {
    for name in names {
        let second = other.mutex(name).layout(layout).try_lock().await;
        assert_matches!(second, Err(Error::Busy { .. }), "{restriction:?}, {name}");
    }
}

#[test(stores = SHARDED)]
async fn holds_that_are_renewed_together_stay_held(restriction: Restriction) {
    let redis = ManagedRedis::start(restriction).await;
    let clock = SteeredClock::running();
    let connect = async || {
        Keeper::builder()
            .clock(clock.clone())
            .connect(redis.url())
            .await
            .unwrap()
    };
    let keeper = connect().await;
    let other = connect().await;

    let lease = Lease::renewed(HOUR);
    let mut names = names();
    let write = async |name| keeper.rwlock(format!("{name}/w")).lease(lease).write().await.unwrap();
    let writers = join_all(names.iter().map(write)).await;

    // A keeper renews few names in another way than many. So one keeper holds the last two, and one all the others.
    let pair = names.split_off(names.len() - 2);
    let many = keeper.multi_lock(&names).lease(lease).lock().await.unwrap();
    let few = other.multi_lock(&pair).lease(lease).lock().await.unwrap();

    let shortest = || {
        let of_writers = writers.iter().map(RwLockWriteGuard::remaining);
        of_writers.chain([many.remaining(), few.remaining()]).min().unwrap()
    };
    clock.wait_for_renewal(shortest).await;

    let states = writers.iter().map(RwLockWriteGuard::state);
    for state in states.chain([many.state(), few.state()]) {
        assert_eq!(state, HoldState::Held);
    }
}

#[test(stores)]
async fn helper_keys_are_found_behind_a_proxy_that_ignores_hash_tags() {
    let redis = ManagedRedis::start(Restriction::IgnoresHashTags).await;
    let keeper = Keeper::connect(redis.url()).await.unwrap();
    for name in names() {
        let semaphore = keeper.semaphore(format!("{name}/s")).permits(1);
        let permit = semaphore.lease(Lease::fixed(HOUR)).acquire().await.unwrap();
        permit.extend(HOUR * 2).await.unwrap();
        assert!(runs(&hourly(&keeper, &name)).await.unwrap());
        assert_eq!(keeper.inspect(&name).await.unwrap().kind, Some(ObjectKind::Job));
    }
}

#[test(long)]
async fn a_multi_mutex_excludes_the_callers_of_each_name() {
    for restriction in SHARDED {
        let redis = ManagedRedis::start(restriction).await;
        let [keeper, other] = [(); 2].map(|()| Keeper::connect_lazy(redis.url()).unwrap());

        let all = names();
        let tagged: Vec<_> = all.iter().filter(|name| name.starts_with('{')).cloned().collect();
        let mut sets = vec![all, tagged];
        for pair in PAIRS_IN_ONE_SLOT.into_iter().rev() {
            sets.push(pair.map(str::to_owned).to_vec());
        }

        for names in &sets {
            let multi = keeper.multi_lock(names).max_wait(LONG_TIMEOUT);
            let guard = multi.lock().await.unwrap();
            assert_held(&other, Layout::Redisson, names, restriction).await;
            guard.unlock().await.unwrap();

            // One busy name leaves all others free.
            let busy = other.mutex(&names[1]).try_lock().await.unwrap();
            assert_matches!(multi.try_lock().await, Err(Error::Busy { name, .. }) if name == names[1]);
            let keys = redis.keys().await;
            let locked: Vec<_> = names.iter().filter(|name| keys.contains(name)).collect();
            assert_eq!(locked, [&names[1]]);
            busy.unlock().await.unwrap();
        }
    }
}

#[test(stores)]
async fn locks_and_operators_need_none_of_the_withheld_commands() {
    // Each server lacks one command, which is either renamed or forbidden.
    let each_withheld = WITHHELD_COMMANDS
        .chunks(1)
        .flat_map(|command| [Restriction::Renamed(command), Restriction::Forbidden(command)]);
    for restriction in each_withheld.chain([Restriction::Dragonfly]) {
        let redis = ManagedRedis::start(restriction).await;

        let work = async {
            let keeper = Keeper::connect(redis.url()).await?;
            let lock = keeper.rwlock("rw");
            lock.read().await?.unlock().await?;
            let _writer = lock.try_write().await?;
            let _guard = keeper.mutex("m").lock().await?;
            assert_eq!(keeper.inspect("m").await?.holders.len(), 1);
            assert!(keeper.scan("*")?.next().await?.is_some());
            keeper.force_unlock("m").await
        };
        let was_unlocked = work.await.unwrap();
        assert!(was_unlocked, "{restriction:?}");
    }
}

/// Asserts a refusal that names `cause`, blames neither the version nor TLS, and does not show the password "secret".
#[track_caller]
fn assert_refused<T>(result: Result<T, Error>, cause: &str) {
    let error = result.map(drop).unwrap_err();
    let text = error.to_string();
    assert_matches!(error, Error::Refused { .. }, "{text}");
    assert!(text.contains(cause), "{text}");
    for wrong_cause in ["too old", "older", "TLS", "secret"] {
        assert!(!text.contains(wrong_cause), "{text}");
    }
}

#[test(stores)]
async fn a_server_without_hello_is_refused_for_that() {
    let builder = RedisServer::builder().config("rename-command", "HELLO \"\"");
    let server = builder.password("secret").start();
    assert_refused(Keeper::connect(&server.url()).await, "RESP3");

    // Some proxies close the connection at a command that they do not know.
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let _closing = proxy
        .on(Matcher::command("HELLO"))
        .times(u64::MAX / 2)
        .swallow_reply_then_reset();

    // The keeper connects to that proxy, and to a real twemproxy if one is installed.
    let twemproxy = twemproxy(&server).await;
    for url in twemproxy.iter().map(|(_, url)| url.clone()).chain([proxy.url()]) {
        let error = Keeper::connect(&url).await.unwrap_err();
        assert!(error.is_unreachable() && error.to_string().contains("RESP3"), "{error}");
    }
}

#[test(stores)]
async fn a_missing_command_that_is_needed_is_named() {
    let lock = async |url: &str| Keeper::connect(url).await?.mutex("a").lock().await;
    for (commands, parameters) in [(&["TIME"], ""), (&["EVALSHA"], ""), (&["WAIT"], "?replicas=1")] {
        let redis = ManagedRedis::start(Restriction::Renamed(commands)).await;
        assert_refused(lock(&format!("{}{parameters}", redis.url())).await, commands[0]);
    }
}

/// The proxy sends `WAIT` to one server, which says nothing about the others.
#[test(timed = [Restriction::RoutesByFirstKey, Restriction::IgnoresHashTags])]
async fn confirmation_by_replicas_is_refused_behind_a_proxy(restriction: Restriction) {
    let redis = ManagedRedis::start(restriction).await;
    let url = format!("{}?replicas=1", redis.url());
    let cause = "replicas needs a single server";
    assert_refused(Keeper::connect(&url).await, cause);

    // A lazy keeper cannot fail when it is created, so its calls must.
    let lazy = Keeper::connect_lazy(&url).unwrap();
    for _ in 0..2 {
        assert_refused(lazy.mutex("a").max_wait(LONG_TIMEOUT).lock().await, cause);
    }
}

/// One server that checks slots still has all keys, so its replicas can confirm them.
#[test(stores)]
async fn confirmation_by_replicas_is_asked_of_a_server_that_checks_slots() {
    let redis = ManagedRedis::start(Restriction::ChecksSlots).await;
    let keeper = Keeper::connect(&format!("{}?replicas=1", redis.url())).await.unwrap();
    let error = keeper.mutex("a").try_lock().await.unwrap_err();
    assert_matches!(error, Error::Unconfirmed { wanted: 1, .. });
}

#[test(timed)]
async fn a_lost_hold_names_the_failure_of_its_renewal() {
    let redis = ManagedRedis::start(Restriction::Forbidden(&["WAIT"])).await;
    let keeper = Keeper::connect(redis.url()).await.unwrap();
    let lease = Lease::renewed(Duration::from_secs(2));
    let guard = keeper.mutex("a").lease(lease).lock().await.unwrap();

    let server = redis.servers().next().unwrap();
    let () = server.query(cmd("ACL").arg(("SETUSER", "app", "-evalsha"))).await;
    wait_until("the loss", LONG_TIMEOUT, async || {
        matches!(guard.state(), HoldState::Lost(_))
    })
    .await;

    let text = guard.unlock().await.unwrap_err().to_string();
    let refusal = Refusal::Permission.to_string();
    assert!(text.contains(&refusal) && text.contains("evalsha"), "{text}");
}
