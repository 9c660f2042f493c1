//! A quorum in the plain layout, shared with redsync or node-redlock. `LOCKKEEPER_REDLOCK` selects the peer.
//!
//! The request `lock acquire NAME LEASE WAIT` has its times in milliseconds.

use std::assert_matches;
use std::env;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, LossReason, Mutex, Unlocked};
use lockkeeper_interop::redlock::{Make, start};
use lockkeeper_interop::{Peer, PeerThread};
use lockkeeper_testkit::{RedisServer, wait_until};
use redis::cmd;

/// Far below the long leases, and far above the polling intervals.
const SOON: Duration = Duration::from_secs(10);
const LONG: Duration = Duration::from_mins(1);

/// The nodes of a quorum, and a process of another Redlock library that is connected to them.
struct QuorumWithPeer {
    servers: Vec<RedisServer>,
    peer: Peer,
}

static MAKE: LazyLock<Make> = LazyLock::new(|| match env::var("LOCKKEEPER_REDLOCK").as_deref() {
    Ok("node-redlock") => Make::NodeRedlock,
    Ok("redsync") | Err(_) => Make::Redsync,
    Ok(other) => panic!("LOCKKEEPER_REDLOCK is {other}, and not redsync or node-redlock"),
});

impl QuorumWithPeer {
    fn new() -> Self {
        let servers: Vec<_> = (0..3).map(|_| RedisServer::start()).collect();
        let peer = start(*MAKE, &servers);
        Self { servers, peer }
    }

    /// A new keeper. The servers are new and have lost no data, so they may vote at once.
    async fn keeper(&self) -> Keeper {
        let hosts: Vec<_> = self.servers.iter().map(|server| server.address().to_string()).collect();
        Keeper::connect(&format!("quorum://{}?durable=true", hosts.join(",")))
            .await
            .expect("three servers")
    }

    async fn mutex(&self, name: &str) -> Mutex {
        let mutex = self.keeper().await.mutex(name).layout(Layout::Plain);
        mutex.lease(Lease::fixed(LONG))
    }

    /// Waits until a node has run more scripts than one attempt and its clean-up need, which shows a waiter.
    async fn wait_for_retries(&self) {
        let scripts = async || self.servers[0].calls("evalsha").await;
        let before = scripts().await;
        wait_until("further attempts", SOON, async || scripts().await > before + 4).await;
    }

    /// Waits until exactly `wanted` running nodes store the lock.
    async fn wait_for_records(&self, name: &str, wanted: usize) {
        wait_until("a number of records", SOON, async || {
            let mut count = 0;
            for server in self.servers.iter().filter(|server| server.is_running()) {
                count += server.query::<usize>(cmd("EXISTS").arg(name)).await;
            }
            if count == wanted { Ok(()) } else { Err(count) }
        })
        .await;
    }
}

async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    match tokio::time::timeout(SOON, future).await {
        Ok(output) => output,
        Err(_) => panic!("not after {SOON:?}: {what}"),
    }
}

/// Whether the peer acquires the lock within `wait` milliseconds.
async fn acquires(peer: &PeerThread<'_>, name: &str, wait: u64) -> bool {
    peer.ask(format!("lock acquire {name} 60000 {wait}")).await
}

#[tokio::test]
async fn each_holds_and_the_other_finds_it_busy() {
    let quorum = QuorumWithPeer::new();
    let peer = quorum.peer.thread("one");
    let mutex = quorum.mutex("a").await;

    // The peer holds: we are kept out, and can read its owner id.
    assert!(acquires(&peer, "a", 0).await);
    let busy = mutex.try_lock().await;
    assert_matches!(busy, Err(Error::Busy { time_left: Some(_), .. }));
    let waited = mutex.clone().max_wait(Duration::from_millis(300)).lock().await;
    assert_matches!(waited, Err(Error::TimedOut { .. }));

    let value: String = peer.ask("lock value a").await;
    let found = quorum.keeper().await.inspect("a").await.unwrap();
    assert_eq!(found.holders[0].owner, value);

    assert!(peer.ask::<bool>("lock extend a 60000").await);
    assert!(peer.ask::<bool>("lock release a").await);
    quorum.wait_for_records("a", 0).await;

    // We hold: the peer is kept out, and its failed attempts leave our record on all three nodes.
    let guard = mutex.try_lock().await.expect("a free lock");
    assert!(!acquires(&peer, "a", 0).await);
    assert!(!acquires(&peer, "a", 300).await);
    assert_eq!(guard.state(), HoldState::Held);
    quorum.wait_for_records("a", 3).await;

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert!(acquires(&peer, "a", 0).await);
    peer.tell("lock release a").await;
}

#[tokio::test]
async fn each_waits_for_the_other() {
    let quorum = QuorumWithPeer::new();
    let peer = quorum.peer.thread("one");
    let mutex = quorum.mutex("a").await;

    let guard = mutex.lock().await.unwrap();
    let waiting = peer.start("lock acquire a 60000 30000");
    quorum.wait_for_retries().await;
    assert!(waiting.is_under_way());
    guard.unlock().await.unwrap();
    assert!(soon("their turn", waiting.value::<bool>()).await);

    let ours = tokio::spawn(async move { mutex.lock().await });
    quorum.wait_for_retries().await;
    assert!(!ours.is_finished());
    peer.tell("lock release a").await;
    let guard = soon("our turn", ours).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
}

/// With one of three nodes dead, both sides need the same two nodes and still exclude each other.
#[tokio::test]
async fn two_of_three_keep_the_other_out() {
    let quorum = QuorumWithPeer::new();
    let peer = quorum.peer.thread("one");
    let mutex = quorum.mutex("a").await;
    quorum.servers[0].kill();

    let guard = soon("a majority", mutex.lock()).await.unwrap();
    quorum.wait_for_records("a", 2).await;
    assert!(!acquires(&peer, "a", 0).await);
    guard.unlock().await.unwrap();
    quorum.wait_for_records("a", 0).await;

    assert!(acquires(&peer, "a", 0).await);
    assert_matches!(mutex.try_lock().await, Err(Error::Busy { .. }));
    peer.tell("lock release a").await;
}

#[tokio::test]
async fn a_killed_peer_is_survived_and_a_lost_hold_is_noticed() {
    let quorum = QuorumWithPeer::new();
    let peer = quorum.peer.thread("one");

    // The peer is killed with a lease of 1.5 seconds. We acquire with a short lease, so that we renew often.
    assert!(peer.ask::<bool>("lock acquire a 1500 0").await);
    quorum.peer.kill();

    let mutex = quorum
        .mutex("a")
        .await
        .lease(Lease::renewed(Duration::from_millis(900)));
    let guard = soon("the end of their lease", mutex.lock()).await.unwrap();

    // Delete our lock on all nodes, and let a new peer acquire it.
    let other = start(*MAKE, &quorum.servers);
    let delete = cmd("DEL").arg("a").to_owned();
    join_all(quorum.servers.iter().map(|server| server.query::<i64>(&delete))).await;
    let two = other.thread("two");
    let taken = two.ask::<bool>("lock acquire a 60000 5000");
    let (lost, taken) = tokio::join!(soon("the loss", guard.lost()), taken);

    assert!(taken);
    assert_matches!(lost, LossReason::GoneOnServer | LossReason::DeadlinePassed);
    assert!(!matches!(guard.unlock().await, Ok(Unlocked::Freed)));

    // Our late unlock has left the peer's keys on a majority.
    let value: String = two.ask("lock value a").await;
    let mut theirs = 0;
    for server in &quorum.servers {
        let found: Option<String> = server.query(cmd("GET").arg("a")).await;
        theirs += usize::from(found.is_some_and(|found| found == value));
    }
    assert!(theirs >= 2, "{theirs}");
}

#[tokio::test]
async fn all_take_turns_and_lose_no_update() {
    const TURNS: u64 = 10;
    let quorum = Arc::new(QuorumWithPeer::new());
    let counter = Arc::new(AtomicU64::new(0));

    // An increment that loses updates unless the lock protects it.
    let step = async |counter: &AtomicU64| {
        let seen = counter.load(Ordering::SeqCst);
        tokio::task::yield_now().await;
        counter.store(seen + 1, Ordering::SeqCst);
    };

    let theirs = async |name: &str| {
        let peer = quorum.peer.thread(name);
        for _ in 0..TURNS {
            // Use single attempts, because node-redlock keeps minority grants until its last retry.
            while !acquires(&peer, "a", 0).await {
                tokio::time::sleep(Duration::from_millis(fastrand::u64(1..20))).await;
            }
            step(&counter).await;
            peer.tell("lock release a").await;
        }
    };

    let ours = async || {
        let mutex = quorum.mutex("a").await.max_wait(LONG);
        for _ in 0..TURNS {
            let guard = mutex.lock().await.unwrap();
            step(&counter).await;
            guard.unlock().await.unwrap();
        }
    };

    tokio::join!(theirs("one"), theirs("two"), ours(), ours());
    assert_eq!(counter.load(Ordering::SeqCst), 4 * TURNS);
    quorum.wait_for_records("a", 0).await;
}
