//! Dead, frozen and unreachable servers.
//!
//! Calls fail on time, holds are lost at their deadline, and the keeper reconnects and works again afterwards.

use std::assert_matches;
use std::time::{Duration, Instant};

use lockkeeper::Layout::{Plain, Redisson};
use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, LossReason, Mutex, Polling, Unlocked};
use lockkeeper_testkit::{Matcher, RedisFeature, Rule, wait_until};
use redis::cmd;
use tokio::time::sleep;

use crate::fixture::proxied_redis::locking;
use crate::fixture::{ProxiedRedis, SOON, assert_fails_on_time, assert_unreachable, ms, soon, spawn};

/// A fault of the server or the network.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Frozen,
    BlackHole,
    /// New connections are refused and open ones were reset.
    Refusing,
    /// Writes are paused, which includes the scripts.
    Paused,
}

impl Fault {
    async fn begin(self, redis: &ProxiedRedis) -> Option<Rule> {
        match self {
            Self::Killed => redis.server().kill(),
            Self::Frozen => redis.server().freeze(),
            Self::BlackHole => return Some(redis.proxy().on(Matcher::any()).black_hole()),
            Self::Refusing => {
                redis.proxy().refuse_connections();
                redis.proxy().reset_all();
            }
            Self::Paused => {
                RedisFeature::PausingWrites.require();
                let () = redis.ask(cmd("CLIENT").arg("PAUSE").arg(20_000).arg("WRITE")).await;
            }
        }
        None
    }

    async fn end(self, redis: &ProxiedRedis, rule: Option<Rule>) {
        match self {
            Self::Killed => redis.server().restart_empty(),
            Self::Frozen => redis.server().thaw(),
            Self::BlackHole => rule.unwrap().remove(),
            Self::Refusing => redis.proxy().accept_connections(),
            Self::Paused => {
                let () = redis.ask(cmd("CLIENT").arg("UNPAUSE")).await;
            }
        }
    }
}

/// New calls report an unreachable server on time: a wait, a try, a zero wait and a polling wait. A call that was
/// already waiting reports that too, or times out. Afterwards the keeper works again.
///
/// From redisson/redisson#2790 and etcd-io/etcd#10111.
#[test(
    multi_thread,
    timed = [(Redisson, Fault::Killed), (Redisson, Fault::Frozen)],
    long = [
        (Redisson, Fault::BlackHole), (Redisson, Fault::Refusing), (Redisson, Fault::Paused), (Plain, Fault::Paused)
    ]
)]
async fn waits_end_on_time((layout, fault): (Layout, Fault)) {
    let wait_timeout = Duration::from_millis(900);
    let response_timeout = Duration::from_millis(300);
    let redis = ProxiedRedis::new(layout);
    let keeper = redis.behind_proxy_within(response_timeout).await;
    let holder = redis.direct().await;

    let held = redis.mutex(&holder, "held").lease(Lease::fixed(Duration::from_mins(1)));
    let guard = held.lock().await.unwrap();

    // One call already waits when the fault begins.
    let mutex = |name: &str| redis.mutex(&keeper, name).max_wait(wait_timeout);
    let started = Instant::now();
    let waiting = locking(&mutex("held"));
    redis.wait_for_subscriber("held").await;
    let rule = fault.begin(&redis).await;

    let polling = Polling::every(Duration::from_millis(40));
    let free = mutex("free");
    let tried = mutex("tried");
    let zero = mutex("zero").max_wait(Duration::ZERO);
    let polled = mutex("polled").polling(polling);

    // A call that does not wait for the lock still waits for one reply.
    let (free, tried, zero, polled) = tokio::join!(
        assert_fails_on_time(wait_timeout, free.lock()),
        assert_fails_on_time(response_timeout, tried.try_lock()),
        assert_fails_on_time(response_timeout, zero.lock()),
        assert_fails_on_time(wait_timeout, polled.lock()),
    );
    for error in [&free, &tried, &zero, &polled] {
        assert_unreachable(error);
    }

    let waited = soon("the wait that was under way", waiting).await.unwrap().map(|_| ());
    let generous_slack = Duration::from_millis(1500);
    assert_matches!(waited, Err(Error::Unreachable { .. } | Error::TimedOut { .. }));
    assert_in_time!(
        started.elapsed() < wait_timeout + generous_slack,
        "{waited:?} after {:?}",
        started.elapsed()
    );

    fault.end(&redis, rule).await;
    let mutex = redis.mutex(&keeper, "afterwards").max_wait(SOON);
    let again = soon("a call after the fault", mutex.lock())
        .await
        .expect("the same keeper works on");
    again.unlock().await.unwrap();

    drop(guard);
    // The proxy keeps black-holed connections open on the server's side, including a subscription.
    redis.proxy().reset_all();
    for name in ["held", "free", "tried", "zero", "polled"] {
        redis.wait_for_cleanup(name).await;
    }
}

/// A blocking caller has no runtime to provide timers. From redisson/redisson#2790.
#[test(timed)]
fn a_blocking_wait_ends_on_time_on_a_frozen_server() {
    let server = lockkeeper_testkit::RedisServer::start();
    let keeper = Keeper::blocking_connect(&server.url()).unwrap();
    // The keeper has been in use, and has no request in flight when the server freezes.
    keeper.mutex("warm").blocking_lock().unwrap().unlock().unwrap();

    server.freeze();
    let wait_timeout = Duration::from_millis(700);
    let started = Instant::now();
    let error = keeper
        .mutex("frozen")
        .max_wait(wait_timeout)
        .blocking_lock()
        .map(drop)
        .unwrap_err();
    let took = started.elapsed();
    server.thaw();

    assert_unreachable(&error);
    assert!(took >= wait_timeout, "{took:?}");
    assert_in_time!(took < wait_timeout + Duration::from_millis(500), "{took:?}");

    let again = keeper.mutex("frozen").max_wait(SOON).blocking_lock();
    drop(again.expect("the same keeper works on"));
}

/// All connections are half-open. The keeper replaces them by itself.
#[test(timed, multi_thread)]
async fn a_black_hole_without_a_reset_is_found_out() {
    let redis = ProxiedRedis::new(Redisson);
    let keeper = redis.behind_proxy_within(Duration::from_millis(250)).await;
    let lease = Lease::renewed(Duration::from_secs(3));
    let guard = redis.mutex(&keeper, "kept").lease(lease).lock().await.unwrap();

    // Black-hole only the open connections. New ones work.
    let connections = redis.proxy().connections();
    let hole = redis
        .proxy()
        .on(Matcher::any().when(move |request| request.connection <= connections))
        .black_hole();

    let call = redis.mutex(&keeper, "found-out").max_wait(Duration::from_secs(4));
    let found = soon("the lock on a new connection", call.lock())
        .await
        .expect("within its wait");
    hole.fired().await;
    assert!(redis.proxy().connections() > connections);

    // The renewal connection is replaced in time too.
    wait_until("a renewal on a new connection", SOON, async || {
        let log = redis.proxy().log();
        log.iter()
            .any(|request| request.connection > connections && request.contains("kept"))
    })
    .await;
    wait_until("a confirmed renewal", SOON, async || {
        guard.state() == HoldState::Held && guard.remaining() > Duration::from_secs(2)
    })
    .await;

    found.unlock().await.unwrap();
    guard.unlock().await.unwrap();
}

async fn take_turns(mutex: Mutex) -> Result<(), Error> {
    for _ in 0..200 {
        let guard = mutex.lock().await?;
        sleep(Duration::from_millis(5)).await;
        // The restart may have erased the lock.
        drop(guard.unlock().await);
    }
    Ok(())
}

/// Many clients back off while the server is down, and all of them reconnect.
#[test(timed, multi_thread)]
async fn a_restart_is_no_storm_of_connections() {
    const KEEPERS: u64 = 20;
    let redis = ProxiedRedis::new(Redisson);
    let mut keepers = Vec::new();
    for _ in 0..KEEPERS {
        keepers.push(redis.behind_proxy().await);
    }

    let mut callers = Vec::new();
    for (number, keeper) in keepers.iter().enumerate() {
        let mutex = redis
            .mutex(keeper, &format!("storm{}", number % 4))
            .max_wait(Duration::from_secs(20));
        callers.push(spawn(take_turns(mutex)));
    }
    redis.wait_for_subscriber("storm").await;

    let before = redis.proxy().connections();
    let away = Instant::now();
    redis.server().kill();
    sleep(Duration::from_millis(2_000)).await;
    let attempts = redis.proxy().connections() - before;
    let away = away.elapsed();
    redis.server().restart_empty();

    // The pause between two attempts doubles from 10 ms to 1 s, and jitter may halve it. So a connection makes about
    // ten attempts in two seconds, for which the bound allows twelve. Each further second adds at most two.
    let further_seconds = away.as_secs().saturating_sub(2);
    let most_per_connection = 12 + 2 * further_seconds;
    let connections_per_keeper = 3; // Foreground, background and signals.
    let most = KEEPERS * connections_per_keeper * most_per_connection;
    assert!(
        attempts > KEEPERS && attempts <= most,
        "{attempts} attempts in {away:?}, {most} expected at most"
    );

    // No caller has failed so far.
    for caller in callers {
        caller.abort();
        if let Ok(outcome) = caller.await {
            outcome.unwrap();
        }
    }

    for keeper in &keepers {
        let mutex = redis.mutex(keeper, "together").max_wait(SOON);
        let guard = soon("every keeper back", mutex.lock()).await.unwrap();
        guard.unlock().await.unwrap();
    }
}

/// No renewal succeeds, so the hold is lost at its deadline. The renewals that the server runs late do not revive it.
#[test(multi_thread, timed = [(Redisson, Fault::Frozen)], long = [(Redisson, Fault::Paused), (Plain, Fault::Paused)])]
async fn a_server_that_pauses_for_a_lease_costs_the_hold_and_reports_it((layout, fault): (Layout, Fault)) {
    let redis = ProxiedRedis::new(layout);
    let keeper = redis.behind_proxy().await;
    let other = redis.direct().await;

    let guard = redis
        .mutex(&keeper, "paused")
        .lease(Lease::renewed(ms(1_000)))
        .lock()
        .await
        .unwrap();

    // The hold becomes doubtful and then lost, within its lease of a second and some slack.
    let rule = fault.begin(&redis).await;
    let started = Instant::now();
    wait_until("doubt", SOON, async || guard.state() != HoldState::Held).await;
    assert_eq!(guard.state(), HoldState::Doubtful, "time is still left");
    let reason = soon("the loss", guard.lost()).await;
    assert_matches!(reason, LossReason::RenewalFailed(_));
    assert_in_time!(started.elapsed() < ms(1_400), "{:?}", started.elapsed());

    // Another process gets the lock only once the server runs again.
    let waiting = locking(&redis.mutex(&other, "paused"));
    sleep(ms(200)).await;
    assert!(!waiting.is_finished());

    fault.end(&redis, rule).await;
    let (next, _) = soon("the lock after the pause", waiting).await.unwrap().unwrap();
    assert!(next.token() > guard.token());
    assert_lost!(guard.unlock().await, reason);

    soon("all clean-up", keeper.close()).await;
    assert_eq!(next.state(), HoldState::Held);
    assert_eq!(
        next.unlock().await.unwrap(),
        Unlocked::Freed,
        "the clean-up left it alone"
    );
    redis.wait_for_cleanup("paused").await;
}

#[test(timed, multi_thread)]
async fn an_outage_is_reported_with_the_address_and_the_name() {
    let redis = ProxiedRedis::new(Redisson);
    let keeper = redis.behind_proxy().await;
    let wait = ms(600);

    redis.server().freeze();
    let errors = <[Error; 10]>::from(tokio::join!(
        async { keeper.mutex("a").max_wait(wait).lock().await.unwrap_err() },
        async { (keeper.mutex("b").layout(Plain).max_wait(wait).lock().await).unwrap_err() },
        async { keeper.fair_mutex("c").max_wait(wait).lock().await.unwrap_err() },
        async { keeper.multi_lock(["d", "e"]).max_wait(wait).lock().await.unwrap_err() },
        async { keeper.rwlock("f").max_wait(wait).read().await.unwrap_err() },
        async { keeper.rwlock("g").max_wait(wait).write().await.unwrap_err() },
        async { keeper.semaphore("h").max_wait(wait).acquire().await.unwrap_err() },
        async { keeper.election("i").max_wait(wait).campaign().await.unwrap_err() },
        async { keeper.latch("j").max_wait(wait).wait().await.unwrap_err() },
        async { (Keeper::connect(&format!("{}?connect-timeout=100ms", redis.url())).await).unwrap_err() },
    ));

    // Each error names the server. The lock's name is checked only for the first.
    for error in &errors {
        assert!(
            error.to_string().contains(&redis.proxy().address().to_string()),
            "{error}"
        );
    }
    assert!(errors[0].to_string().contains("\"a\""), "{}", errors[0]);
}
