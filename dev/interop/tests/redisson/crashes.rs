//! Processes that are killed while they hold or wait for every kind of object.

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

fn pairs(test: &str) -> impl Iterator<Item = (&'static str, &'static str, Kind, String)> {
    PAIRS.into_iter().map(move |(theirs, ours)| {
        let name = format!("{test}-{theirs}-{ours}");
        (theirs, ours, ours.parse().unwrap(), name)
    })
}

#[tokio::test]
async fn killed_java_holders_are_survived() {
    let redis = RedisWithJava::new();
    let java = redis.another_java();
    let keeper = redis.keeper().await;
    let mut waiting = Vec::new();
    for (theirs, _, kind, name) in pairs("java-holder") {
        java.thread("holder").tell(format!("{theirs} lock {name}")).await;
        let keeper = keeper.clone();
        waiting.push(tokio::spawn(async move {
            // While it lives, its watchdog keeps the lock for longer than one watchdog time.
            let wait = Some(Duration::from_secs(4));
            let failed = kind.acquire(&keeper, &name, wait, Lease::fixed(LONG)).await;
            assert!(failed.as_ref().is_err_and(lockkeeper::Error::is_busy), "{failed:?}");
            name
        }));
    }
    let mut names = Vec::new();
    for failed in waiting {
        names.push(failed.await.unwrap());
    }
    let granted: Vec<_> = pairs("java-holder")
        .map(|(_, _, kind, name)| {
            let keeper = keeper.clone();
            tokio::spawn(async move { kind.acquire(&keeper, &name, None, Lease::fixed(LONG)).await })
        })
        .collect();
    java.kill();
    for (name, granted) in names.iter().zip(granted) {
        let hold = soon(&format!("the end of a dead process's lease of {name}"), granted).await;
        hold.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn killed_rust_holders_are_survived() {
    let redis = RedisWithJava::new();
    let objects: Vec<String> = pairs("rust-holder")
        .map(|(_, ours, _, name)| format!("{ours}:{name}"))
        .collect();
    let mut rust = redis.another_rust(&objects).await;
    let mut failed = Vec::new();
    for (theirs, _, _, name) in pairs("rust-holder") {
        // While it lives, its leases are renewed for longer than one lease.
        failed.push(redis.thread(&name).start(format!("{theirs} tryLock {name} 3000")));
    }
    for failed in failed {
        assert!(!failed.value::<bool>().await);
    }
    let mut waiting = Vec::new();
    for (theirs, _, _, name) in pairs("rust-holder") {
        waiting.push((
            redis.thread(&name).start(format!("{theirs} lock {name}")),
            redis.thread(&name).start(format!("{theirs} unlock {name}")),
        ));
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
    for (theirs, _, kind, name) in pairs("java-waiter") {
        // Use a short lease, because a fair queue keeps an entry for the remaining lease plus the waiter's timeout.
        let lease = Lease::renewed(Duration::from_secs(3));
        holds.push(kind.acquire(&keeper, &name, None, lease).await.unwrap());
        let _waiting = java.thread(&name).start(format!("{theirs} lock {name}"));
        redis.waiting(theirs, &name, 1).await;
    }
    java.kill();
    for (hold, (_, _, kind, name)) in holds.into_iter().zip(pairs("java-waiter")) {
        hold.release().await.unwrap();
        let next = kind.acquire(&keeper, &name, None, Lease::fixed(LONG));
        soon("a grant past a dead waiter", next)
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
    }
}
