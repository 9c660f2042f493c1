//! A signal connection that is silent, closed or reset is replaced without losing a wake-up.
//!
//! The *signal connection* carries a keeper's subscriptions. Its *heartbeat* sends a `PING` if it has been silent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Layout, MutexGuard};
use lockkeeper_testkit::proxy::Request;
use lockkeeper_testkit::{Matcher, Rule, wait_until};
use redis::cmd;
use tokio::task::JoinHandle;

use crate::fixture::proxied_redis::locking;
use crate::fixture::{ProxiedRedis, SOON, soon};

/// Less than the second after which a waiter without a subscription retries.
const SIGNALLED_WITHIN: Duration = Duration::from_millis(900);

/// A holder and a subscribed waiter, whose signal connection the test then breaks.
struct Listening {
    guard: MutexGuard,
    waiter: Keeper,
    waiting: JoinHandle<Result<(MutexGuard, Instant), Error>>,
    /// The proxy's number of the signal connection.
    connection: u64,
}

impl Listening {
    async fn on(redis: &ProxiedRedis, name: &str) -> Self {
        let holder = redis.direct().await;
        let waiter = redis.behind_proxy().await;
        let guard = redis.mutex(&holder, name).lock().await.unwrap();
        let waiting = locking(&redis.mutex(&waiter, name).max_wait(Duration::from_mins(1)));
        redis.wait_for_subscriber(name).await;

        let log = redis.proxy().log();
        let connection = log
            .iter()
            .find(|request| request.command == "SUBSCRIBE")
            .unwrap()
            .connection;
        Self {
            guard,
            waiter,
            waiting,
            connection,
        }
    }

    /// Waits until a new connection has resubscribed, while the lock is still held.
    async fn wait_for_replacement(&self, redis: &ProxiedRedis) {
        wait_until("another subscription", SOON, async || {
            let log = redis.proxy().log();
            let subscribe = |request: &&Arc<Request>| request.command == "SUBSCRIBE";
            log.iter()
                .filter(subscribe)
                .any(|request| request.connection > self.connection)
        })
        .await;
        close_at_server(redis, self.connection);
    }

    /// Black-holes the signal connection, and waits until that has swallowed traffic, such as a heartbeat.
    async fn black_hole(&self, redis: &ProxiedRedis) -> Rule {
        let hole = redis
            .proxy()
            .on(Matcher::any().on_connection(self.connection))
            .black_hole();
        hole.fired().await;
        hole
    }

    /// Asserts that a release wakes the waiter promptly, and that the next wait has a working subscription.
    async fn assert_recovers(self, redis: &ProxiedRedis, name: &str) {
        // This release may happen while the waiter has no working subscription.
        self.guard.unlock().await.unwrap();
        let freed = Instant::now();
        let (guard, granted) = soon("the freed lock", self.waiting).await.unwrap().unwrap();
        assert!(granted - freed < Duration::from_secs(2), "{:?}", granted - freed);
        guard.unlock().await.unwrap();

        // A second wait must be woken by a signal, which only the new connection can deliver.
        close_at_server(redis, self.connection);
        let other = redis.direct().await;
        let guard = redis.mutex(&other, name).lock().await.unwrap();
        let waiting = locking(&redis.mutex(&self.waiter, name));
        redis.wait_for_subscriber(name).await;

        guard.unlock().await.unwrap();
        let freed = Instant::now();
        let (guard, granted) = soon("the lock after its signal", waiting).await.unwrap().unwrap();
        assert!(granted - freed < SIGNALLED_WITHIN, "{:?}", granted - freed);
        guard.unlock().await.unwrap();
        redis.wait_for_cleanup(name).await;
    }
}

/// Resets a connection. If it was black-holed, the server would otherwise keep counting it as a subscriber.
fn close_at_server(redis: &ProxiedRedis, connection: u64) {
    redis.proxy().reset(&Matcher::any().on_connection(connection));
}

/// The connection delivers neither messages nor errors. Only the heartbeat detects that. From redis-rs/redis-rs#404.
#[test(timed, multi_thread)]
async fn a_silent_signal_connection_is_found_out() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let listening = Listening::on(&redis, "silent").await;

    let _hole = listening.black_hole(&redis).await;

    listening.wait_for_replacement(&redis).await;
    listening.assert_recovers(&redis, "silent").await;
}

/// The holder releases without waiting for a new connection, so the message is lost. From redis-rs/redis-rs#404.
#[test(timed, multi_thread)]
async fn a_release_during_a_black_hole_still_reaches_the_waiter() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let listening = Listening::on(&redis, "dark").await;

    let _hole = listening.black_hole(&redis).await;

    listening.assert_recovers(&redis, "dark").await;
}

/// The server closes a subscriber whose output is larger than its limit. From redis-rs/redis-rs#404.
#[test(timed, multi_thread)]
async fn a_signal_connection_closed_by_its_output_limit_is_replaced() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let listening = Listening::on(&redis, "output").await;

    let limit = "pubsub 1024 1024 1";
    let () = redis
        .ask(cmd("CONFIG").arg("SET").arg("client-output-buffer-limit").arg(limit))
        .await;
    let channel = redis.server().pubsub_channels().await.remove(0);
    let receivers: u64 = redis.ask(cmd("PUBLISH").arg(channel).arg("x".repeat(4 << 20))).await;
    assert_eq!(receivers, 1);

    listening.wait_for_replacement(&redis).await;
    listening.assert_recovers(&redis, "output").await;
}

/// From redis-rs/redis-rs#404.
#[test(timed, multi_thread)]
async fn a_reset_signal_connection_is_replaced() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let listening = Listening::on(&redis, "reset").await;
    assert_eq!(redis.proxy().reset(&Matcher::subscribers()), 1);
    listening.wait_for_replacement(&redis).await;
    listening.assert_recovers(&redis, "reset").await;
}

/// How many connections have subscribed.
fn signal_connections(redis: &ProxiedRedis) -> usize {
    let log = redis.proxy().log();
    let subscribes = log.iter().filter(|request| request.command == "SUBSCRIBE");
    subscribes
        .map(|request| request.connection)
        .collect::<BTreeSet<_>>()
        .len()
}

async fn wait_for_two_heartbeats(redis: &ProxiedRedis) {
    let pings = redis
        .proxy()
        .on(Matcher::subscribers().when(|request| request.command == "PING"));
    pings.delay_requests(Duration::ZERO).fired_times(2, SOON).await;
}

/// The operator may have disconnected a demoted master's clients, and forgotten its subscribers.
#[test(timed, multi_thread)]
async fn a_broken_connection_for_steps_replaces_the_signal_connection_once() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let listening = Listening::on(&redis, "broken").await;

    redis.proxy().reset(&Matcher::not_subscribers());

    listening.wait_for_replacement(&redis).await;
    wait_for_two_heartbeats(&redis).await;
    assert_eq!(signal_connections(&redis), 2);
    listening.assert_recovers(&redis, "broken").await;
}

/// A silent server must get less work, not more.
#[test(timed, multi_thread)]
async fn a_silent_connection_for_steps_leaves_the_signal_connection_alone() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let listening = Listening::on(&redis, "silent").await;

    let hole = redis
        .proxy()
        .on(Matcher::scripts().containing("other"))
        .times(1)
        .black_hole();
    let mutex = redis.mutex(&listening.waiter, "other");
    soon("a new connection", mutex.lock())
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
    hole.fired().await;

    wait_for_two_heartbeats(&redis).await;
    assert_eq!(signal_connections(&redis), 1);
}

/// Subscriptions that are cut all the time cost speed at most.
#[test(long, multi_thread)]
async fn subscribers_killed_again_and_again_lose_no_wake_up() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keepers = [redis.direct().await, redis.direct().await];

    let work = async {
        let mut tasks = tokio::task::JoinSet::new();
        for task in 0..8 {
            let mutex = redis.mutex(&keepers[task % 2], "killed").max_wait(SOON);
            tasks.spawn(async move {
                for _ in 0..15 {
                    let guard = mutex.lock().await.expect("only slower");
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    guard.unlock().await.expect("only slower");
                }
            });
        }
        while let Some(done) = tasks.join_next().await {
            done.unwrap();
        }
    };
    tokio::pin!(work);

    let mut killed = 0;
    let started = Instant::now();
    loop {
        tokio::select! {
            () = &mut work => break,
            () = tokio::time::sleep(Duration::from_millis(100)) => {
                killed += redis.ask::<u64>(cmd("CLIENT").arg("KILL").arg("TYPE").arg("pubsub")).await;
            }
        }
        assert_in_time!(started.elapsed() < SOON, "a wake-up was lost");
    }

    assert!(killed > 0, "no subscriber was killed, so the test shows nothing");
    redis.wait_for_cleanup("killed").await;
}
