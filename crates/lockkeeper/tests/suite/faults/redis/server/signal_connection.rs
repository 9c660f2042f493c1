//! A signal connection that is silent, closed or reset is replaced without losing a wake-up.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Layout, MutexGuard};
use lockkeeper_testkit::proxy::Request;
use lockkeeper_testkit::{Matcher, wait_until};
use redis::cmd;
use tokio::task::JoinHandle;

use crate::fixture::proxied_redis::locking;
use crate::fixture::{ProxiedRedis, SOON, soon};

/// Less than the second after which a waiter without a subscription retries.
const MOMENT: Duration = Duration::from_millis(900);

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
        let waiting = locking(&redis.mutex(&waiter, name).max_wait(Duration::from_secs(60)));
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
        self.close_old_connection(redis);
    }

    /// Closes the server's side of the black-holed connection, which still has the subscription.
    fn close_old_connection(&self, redis: &ProxiedRedis) {
        redis.proxy().reset(&Matcher::any().on_connection(self.connection));
    }

    /// Asserts that a release wakes the waiter promptly, and that the next wait has a working subscription.
    async fn assert_recovers(self, redis: &ProxiedRedis, name: &str) {
        let connection = self.connection;
        self.guard.unlock().await.unwrap();
        let freed = Instant::now();
        let (guard, granted) = soon("the freed lock", self.waiting).await.unwrap().unwrap();
        assert!(granted - freed < Duration::from_secs(2), "{:?}", granted - freed);
        guard.unlock().await.unwrap();

        // A second wait must be woken by a signal, which only the new connection can deliver.
        redis.proxy().reset(&Matcher::any().on_connection(connection));
        let other = redis.direct().await;
        let guard = redis.mutex(&other, name).lock().await.unwrap();
        let waiting = locking(&redis.mutex(&self.waiter, name));
        redis.wait_for_subscriber(name).await;

        guard.unlock().await.unwrap();
        let freed = Instant::now();
        let (guard, granted) = soon("the lock after its signal", waiting).await.unwrap().unwrap();
        assert!(granted - freed < MOMENT, "{:?}", granted - freed);
        guard.unlock().await.unwrap();
        redis.wait_for_cleanup(name).await;
    }
}

/// The connection delivers neither messages nor errors. Only the heartbeat detects that. From redis-rs/redis-rs#404.
#[test(timed, multi_thread)]
async fn a_silent_signal_connection_is_found_out() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let listening = Listening::on(&redis, "silent").await;

    let hole = redis
        .proxy()
        .on(Matcher::any().on_connection(listening.connection))
        .black_hole();
    hole.fired().await;

    listening.wait_for_replacement(&redis).await;
    listening.assert_recovers(&redis, "silent").await;
}

/// The release message itself is lost in the black hole. From redis-rs/redis-rs#404.
#[test(timed, multi_thread)]
async fn a_release_during_a_black_hole_is_found_within_two_probes() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let listening = Listening::on(&redis, "dark").await;

    let hole = redis
        .proxy()
        .on(Matcher::any().on_connection(listening.connection))
        .black_hole();
    hole.fired().await;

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

    assert!(killed > 0, "nobody was killed: nothing was tried");
    redis.wait_for_cleanup("killed").await;
}
