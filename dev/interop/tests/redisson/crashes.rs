//! Processes that are killed while they hold or wait for every kind of object.
//!
//! Java's requests are `KIND lock NAME [LEASE]` and `KIND tryLock NAME [WAIT [LEASE]]`, with times in milliseconds.

use std::time::Duration;

use lockkeeper::Lease;
use lockkeeper_interop::holding::Kind;

use super::redis_with_java::{LONG, RedisWithJava, soon};

/// Pairs of a Redisson kind and a Lockkeeper kind that exclude each other.
const PAIRS: [(&str, &str); 7] = [
    ("mutex", "mutex"),
    ("fenced", "fenced"),
    ("fair", "fair"),
    ("write", "write"),
    ("read", "write"),
    ("write", "read"),
    ("spin", "spin"),
];

/// One of [`PAIRS`], with a lock name of its own.
struct Pair {
    theirs: &'static str,
    ours: &'static str,
    /// `ours`, parsed.
    kind: Kind,
    name: String,
}

fn pairs(test: &str) -> impl Iterator<Item = Pair> {
    PAIRS.into_iter().map(move |(theirs, ours)| Pair {
        theirs,
        ours,
        kind: ours.parse().unwrap(),
        name: format!("{test}-{theirs}-{ours}"),
    })
}

#[tokio::test]
async fn killed_java_holders_are_survived() {
    let redis = RedisWithJava::new();
    let java = redis.another_java();
    let keeper = redis.keeper().await;

    // While Java lives, it renews each lock. So a wait of four seconds fails, although the lease is three.
    let mut attempts = Vec::new();
    for Pair { theirs, kind, name, .. } in pairs("java-holder") {
        java.thread("holder").tell(format!("{theirs} lock {name}")).await;
        let keeper = keeper.clone();
        attempts.push(tokio::spawn(async move {
            let wait = Some(Duration::from_secs(4));
            let failed = kind.acquire(&keeper, &name, wait, Lease::fixed(LONG)).await;
            assert!(failed.as_ref().is_err_and(lockkeeper::Error::is_busy), "{failed:?}");
        }));
    }
    for attempt in attempts {
        attempt.await.unwrap();
    }

    // Our waiters get the locks once the killed process's leases have expired.
    let mut waiters = Vec::new();
    for Pair { kind, name, .. } in pairs("java-holder") {
        let keeper = keeper.clone();
        let acquiring = async move { kind.acquire(&keeper, &name, None, Lease::fixed(LONG)).await };
        waiters.push(tokio::spawn(acquiring));
    }
    java.kill();

    for (Pair { name, .. }, waiter) in pairs("java-holder").zip(waiters) {
        let hold = soon(&format!("the end of a dead process's lease of {name}"), waiter).await;
        hold.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn killed_rust_holders_are_survived() {
    let redis = RedisWithJava::new();
    let objects: Vec<String> = pairs("rust-holder")
        .map(|pair| format!("{}:{}", pair.ours, pair.name))
        .collect();
    let mut rust = redis.another_rust(&objects).await;

    // While the process lives, it renews each lock. So a wait of three seconds fails, although the lease is two.
    let mut attempts = Vec::new();
    for Pair { theirs, name, .. } in pairs("rust-holder") {
        attempts.push(redis.thread(&name).start(format!("{theirs} tryLock {name} 3000")));
    }
    for attempt in attempts {
        assert!(!attempt.value::<bool>().await);
    }

    // A Java thread runs its requests in order, so each unlock follows its grant.
    let mut waiting = Vec::new();
    for Pair { theirs, name, .. } in pairs("rust-holder") {
        let lock = redis.thread(&name).start(format!("{theirs} lock {name}"));
        let unlock = redis.thread(&name).start(format!("{theirs} unlock {name}"));
        waiting.push((lock, unlock));
    }
    assert!(waiting.iter().all(|(lock, _)| lock.is_under_way()));

    rust.kill().unwrap();
    for (lock, unlock) in waiting {
        soon("the end of a dead process's lease", lock.value::<String>()).await;
        unlock.value::<String>().await;
    }
}

#[tokio::test]
async fn killed_java_waiters_are_survived() {
    let redis = RedisWithJava::new();
    let java = redis.another_java();
    let keeper = redis.keeper().await;

    let mut holds = Vec::new();
    for Pair { theirs, kind, name, .. } in pairs("java-waiter") {
        // Use a short lease, because a fair queue keeps an entry for the remaining lease plus the waiter's timeout.
        let lease = Lease::renewed(Duration::from_secs(3));
        holds.push(kind.acquire(&keeper, &name, None, lease).await.unwrap());
        let _waiting = java.thread(&name).start(format!("{theirs} lock {name}"));
        redis.wait_for_waiters(theirs, &name, 1).await;
    }

    java.kill();

    for (hold, Pair { kind, name, .. }) in holds.into_iter().zip(pairs("java-waiter")) {
        hold.release().await.unwrap();
        let next = kind.acquire(&keeper, &name, None, Lease::fixed(LONG));
        let next = soon("a grant past a dead waiter", next).await.unwrap();
        next.release().await.unwrap();
    }
}
