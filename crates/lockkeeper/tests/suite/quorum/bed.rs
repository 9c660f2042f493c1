use std::time::Duration;

use lockkeeper::{Error, Keeper, KeeperBuilder, Layout, Mutex};
use lockkeeper_testkit::{Proxy, RedisServer, real_time, wait_until};
use redis::cmd;

/// A generous time limit whose only purpose is to fail a hung test.
pub(super) const SOON: Duration = Duration::from_secs(15);

pub(super) const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// Independent servers, each behind a proxy.
pub(super) struct Bed {
    pub(super) servers: Vec<RedisServer>,
    pub(super) proxies: Vec<Proxy>,
    pub(super) layout: Layout,
}

impl Bed {
    pub(super) fn new(nodes: usize, layout: Layout) -> Self {
        let servers: Vec<RedisServer> = (0..nodes).map(|_| RedisServer::start()).collect();
        Self {
            proxies: servers.iter().map(|server| Proxy::start(server.address())).collect(),
            servers,
            layout,
        }
    }

    /// The proxies' addresses, separated by commas.
    fn hosts(&self) -> String {
        let hosts: Vec<String> = self.proxies.iter().map(|proxy| proxy.address().to_string()).collect();
        hosts.join(",")
    }

    /// A URL with `durable=true`, so that the newly started servers vote at once.
    pub(super) fn url(&self) -> String {
        format!("quorum://{}?durable=true", self.hosts())
    }

    /// A URL with which a restarted node does not vote until the longest requested lease has passed.
    pub(super) fn forgetful_url(&self) -> String {
        format!("quorum://{}?quarantine=1ms", self.hosts())
    }

    /// A new keeper with open connections and loaded scripts.
    pub(super) async fn keeper(&self) -> Keeper {
        self.keeper_with(Keeper::builder()).await
    }

    pub(super) async fn keeper_with(&self, builder: KeeperBuilder) -> Keeper {
        let keeper = builder.connect(&self.url()).await.expect("running servers");
        self.warm(&keeper).await;
        keeper
    }

    /// Runs every step on every node once.
    pub(super) async fn warm(&self, keeper: &Keeper) {
        let name = format!("warm-{}", fastrand::u64(..));
        let guard = self.mutex(keeper, &name).lock().await.unwrap();
        self.everywhere(&name, self.servers.len()).await;
        guard.extend(Duration::from_secs(40)).await.unwrap();
        guard.unlock().await.unwrap();
        self.everywhere(&name, 0).await;
    }

    pub(super) fn mutex(&self, keeper: &Keeper, name: &str) -> Mutex {
        keeper.mutex(name).layout(self.layout)
    }

    /// Counts the running nodes that store the lock.
    pub(super) async fn count(&self, name: &str) -> usize {
        let mut count = 0;
        for server in self.servers.iter().filter(|server| server.is_running()) {
            count += server.query::<usize>(cmd("EXISTS").arg(name)).await;
        }
        count
    }

    /// Waits until exactly `wanted` nodes store the lock.
    pub(super) async fn everywhere(&self, name: &str, wanted: usize) {
        wait_until("a number of records", SOON, async || {
            let count = self.count(name).await;
            if count == wanted { Ok(()) } else { Err(count) }
        })
        .await;
    }

    /// Writes another owner's lock on one node, optionally with a TTL in milliseconds.
    pub(super) async fn occupy(&self, node: usize, name: &str, ttl: Option<u64>) {
        let server = &self.servers[node];
        if self.layout == Layout::Plain {
            let _: () = server.query(cmd("SET").arg(name).arg("a peer")).await;
        } else {
            let _: i64 = server
                .query(cmd("HSET").arg(name).arg("a-java-service:17").arg(1))
                .await;
        }
        if let Some(ttl) = ttl {
            let _: i64 = server.query(cmd("PEXPIRE").arg(name).arg(ttl)).await;
        }
    }

    pub(super) async fn ttl(&self, node: usize, name: &str) -> i64 {
        self.servers[node].query(cmd("PTTL").arg(name)).await
    }

    pub(super) async fn remove(&self, node: usize, name: &str) {
        let _: i64 = self.servers[node].query(cmd("DEL").arg(name)).await;
    }
}

/// Fails instead of hanging.
pub(super) async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    match real_time::timeout(SOON, future).await {
        Ok(output) => output,
        Err(_) => panic!("still waiting for: {what}"),
    }
}

/// Asserts that the error reports unreachable nodes, and not contention.
pub(super) fn assert_unreachable(error: &Error) {
    assert!(error.is_unreachable() && !error.is_contention(), "{error:?}");
}

/// Runs each named case on three nodes in Redisson's layout, and on five in the plain one.
macro_rules! on_quorums {
    ($($case:ident),* $(,)?) => {
        mod three_redisson { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(super::Bed::new(3, lockkeeper::Layout::Redisson)).await; }
        )* }
        mod five_plain { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(super::Bed::new(5, lockkeeper::Layout::Plain)).await; }
        )* }
    };
}
pub(super) use on_quorums;
