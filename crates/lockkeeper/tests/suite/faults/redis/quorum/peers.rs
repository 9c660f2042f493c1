//! The plain layout is compatible with classic Redlock: `SET NX PX` and compare-and-delete on each node.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;
use lockkeeper::{Error, Layout};
use redis::aio::MultiplexedConnection;
use redis::{Script, cmd};

use crate::fixture::{ProxiedRedis, ms, soon, spawn};

/// It outlasts every test, so the client need not check how long an attempt took.
const LEASE_MS: u64 = 3_600_000;

/// A minimal Redlock client.
struct Redlock {
    nodes: Vec<MultiplexedConnection>,
    value: String,
}

impl Redlock {
    async fn new(redis: &ProxiedRedis) -> Self {
        let nodes = join_all(redis.servers.iter().map(|server| server.connection())).await;
        Self {
            nodes,
            value: format!("peer-{}", fastrand::u64(..)),
        }
    }

    async fn try_lock(&self, name: &str) -> bool {
        let granted = join_all(self.nodes.iter().map(|node| async {
            let mut node = node.clone();
            let mut set = cmd("SET");
            set.arg(name).arg(&self.value).arg("NX").arg("PX").arg(LEASE_MS);
            set.query_async::<Option<String>>(&mut node).await.unwrap().is_some()
        }))
        .await;

        let count = granted.iter().filter(|granted| **granted).count();
        if count > self.nodes.len() / 2 {
            return true;
        }
        self.unlock(name).await;
        false
    }

    async fn lock(&self, name: &str) {
        while !self.try_lock(name).await {
            // untimed: the pause between two attempts.
            tokio::time::sleep(ms(fastrand::u64(1..20))).await;
        }
    }

    async fn unlock(&self, name: &str) -> usize {
        let script =
            Script::new("if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0");
        let freed = join_all(self.nodes.iter().map(|node| {
            let mut call = script.key(name);
            call.arg(&self.value);
            async move { call.invoke_async::<usize>(&mut node.clone()).await.unwrap() }
        }))
        .await;
        freed.into_iter().sum()
    }
}

#[test(multi_thread, wire = [3_usize], stores = [5_usize])]
async fn each_keeps_the_other_out(nodes: usize) {
    let redis = ProxiedRedis::quorum(nodes, Layout::Plain);
    let keeper = redis.behind_proxy().await;
    let peer = Redlock::new(&redis).await;

    let guard = redis.mutex(&keeper, "a").lock().await.unwrap();
    redis.wait_for_copies("a", nodes).await;
    assert!(!peer.try_lock("a").await);
    guard.unlock().await.unwrap();
    redis.wait_for_copies("a", 0).await;

    assert!(peer.try_lock("a").await);
    let busy = redis.mutex(&keeper, "a").try_lock().await;
    assert_matches!(busy, Err(Error::Busy { time_left: Some(_), .. }));
    assert_eq!(keeper.inspect("a").await.unwrap().holders[0].owner, peer.value);

    assert_eq!(peer.unlock("a").await, nodes);
    let guard = soon("a lock that nobody signals", redis.mutex(&keeper, "a").lock())
        .await
        .unwrap();
    guard.unlock().await.unwrap();
}

/// Loses an increment if two tasks run it at once.
async fn increment_slowly(counter: &AtomicU64) {
    let seen = counter.load(Ordering::SeqCst);
    tokio::task::yield_now().await;
    counter.store(seen + 1, Ordering::SeqCst);
}

#[test(stores, multi_thread)]
async fn both_take_turns_and_never_meet() {
    const TURNS: u64 = 10;
    let redis = ProxiedRedis::quorum(3, Layout::Plain);
    let counter = Arc::new(AtomicU64::new(0));

    // Two Redlock clients and two keepers each take their turns.
    let mut tasks = Vec::new();
    for _ in 0..2 {
        let peer = Redlock::new(&redis).await;
        let counter_of_peer = Arc::clone(&counter);
        tasks.push(spawn(async move {
            for _ in 0..TURNS {
                peer.lock("a").await;
                increment_slowly(&counter_of_peer).await;
                assert!(peer.unlock("a").await >= 2);
            }
        }));

        let keeper = redis.behind_proxy().await;
        let mutex = redis.mutex(&keeper, "a").max_wait(ms(60_000));
        let counter = Arc::clone(&counter);
        tasks.push(spawn(async move {
            for _ in 0..TURNS {
                let guard = mutex.lock().await.unwrap();
                increment_slowly(&counter).await;
                guard.unlock().await.unwrap();
            }
        }));
    }

    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(counter.load(Ordering::SeqCst), 4 * TURNS, "two holders at once");
    redis.wait_for_copies("a", 0).await;
}
