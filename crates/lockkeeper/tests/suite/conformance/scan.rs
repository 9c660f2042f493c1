//! A scan finds each object exactly once, and no other keys. An inspection can leave out the queue.

use std::collections::BTreeMap;

use lockkeeper::{Inspection, InvalidInput, Keeper, Layout};

use super::capability::Capability;
use super::{StoreSet, StoreUnderTest, assert_invalid_input};
use crate::fixture::{soon, spawn, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

/// Collects a whole scan by name. Fails on a duplicate.
async fn scan_all(keeper: &Keeper, pattern: &str) -> BTreeMap<String, Inspection> {
    let mut scan = keeper.scan(pattern).unwrap();
    let mut found = BTreeMap::new();
    while let Some(object) = soon("the next name", scan.next()).await.unwrap() {
        let before = found.insert(object.name.clone(), object);
        assert_eq!(before, None, "no name comes twice");
    }
    found
}

fn kinds(found: &BTreeMap<String, Inspection>) -> Vec<(&str, String)> {
    found
        .iter()
        .map(|(name, object)| (name.as_str(), object.kind.unwrap().to_string()))
        .collect()
}

#[test(on = STORES.core())]
async fn every_kind_is_found_by_its_layout(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;

    let mutex = keeper.mutex("all:mutex").lock().await.unwrap();
    let tagged = keeper.mutex("all:{tag}:mutex").lock().await.unwrap();
    let fair = keeper.fair_mutex("all:fair").lock().await.unwrap();
    let reader = keeper.rwlock("all:read").read().await.unwrap();
    let writer = keeper.rwlock("all:write").write().await.unwrap();

    let semaphore = keeper.semaphore("all:permits");
    assert!(semaphore.try_set_permits(2).await.unwrap());
    let permit = semaphore.acquire().await.unwrap();
    assert!(keeper.latch("all:latch").try_set_count(2).await.unwrap());

    let leader = keeper
        .election("all:election")
        .candidate("node-7")
        .campaign()
        .await
        .unwrap();

    // Another process queues for the fair mutex, and waits at a barrier.
    let second = other.fair_mutex("all:fair");
    let waiting = spawn(async move { second.lock().await });
    let barrier = other.barrier("all:barrier", 2);
    let participant = spawn(async move { barrier.wait().await });
    wait_for("a waiter and a participant", async || {
        let fair = keeper.inspect("all:fair").await.unwrap();
        let barrier = keeper.inspect("all:barrier").await.unwrap();
        fair.waiting.len() == 1 && barrier.waiting.len() == 1
    })
    .await;

    let found = scan_all(&keeper, "all:*").await;
    assert_eq!(
        kinds(&found),
        [
            ("all:barrier", "barrier".to_owned()),
            ("all:election", "election".to_owned()),
            ("all:fair", store.fair_kind().to_string()),
            ("all:latch", "latch".to_owned()),
            ("all:mutex", "mutex".to_owned()),
            ("all:permits", "semaphore".to_owned()),
            ("all:read", "read-write lock".to_owned()),
            ("all:write", "read-write lock".to_owned()),
            ("all:{tag}:mutex", "mutex".to_owned()),
        ]
    );

    assert_eq!(found["all:mutex"].holders[0].owner, mutex.owner());
    assert!(found["all:write"].holders[0].writes);

    let everything = scan_all(&keeper, "*").await;
    assert_eq!(everything.keys().collect::<Vec<_>>(), found.keys().collect::<Vec<_>>());

    assert_eq!(
        kinds(&scan_all(&keeper, "all:*x").await),
        [
            ("all:mutex", "mutex".to_owned()),
            ("all:{tag}:mutex", "mutex".to_owned())
        ]
    );
    assert!(scan_all(&keeper, "none:*").await.is_empty());

    for guard in [mutex, tagged, fair] {
        guard.unlock().await.unwrap();
    }
    let next = soon("the waiter", waiting).await.unwrap().unwrap();
    next.unlock().await.unwrap();
    drop((reader, writer, permit));
    leader.unlock().await.unwrap();
    participant.abort();
}

#[test(on = STORES.needing(&[Capability::PlainLayout, Capability::RedissonFencedMutex, Capability::CountingSemaphore]))]
async fn plain_and_fenced_mutexes_and_counting_semaphores_are_found(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let _plain = keeper.mutex("plain").layout(Layout::Plain).lock().await.unwrap();
    let _fenced = keeper.redisson_fenced_mutex("fenced").lock().await.unwrap();
    let counting = keeper.counting_semaphore("counting");
    assert!(counting.try_set_permits(3).await.unwrap());
    counting.acquire().await.unwrap();

    let found = scan_all(&keeper, "*").await;
    assert_eq!(
        kinds(&found),
        [
            ("counting", "counting semaphore".to_owned()),
            ("fenced", "mutex".to_owned()),
            ("plain", "mutex".to_owned())
        ]
    );
    assert_eq!(found["plain"].layout, Some(Layout::Plain));
}

#[test(on = STORES)]
async fn waiters_are_named_by_their_process(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;

    assert!(keeper.semaphore("permits").try_set_permits(2).await.unwrap());
    assert!(keeper.latch("latch").try_set_count(1).await.unwrap());
    let _guards = (
        keeper.fair_mutex("fair").lock().await.unwrap(),
        keeper.rwlock("write").read().await.unwrap(),
        keeper.semaphore("permits").acquire().await.unwrap(),
    );

    let mut waiting = tokio::task::JoinSet::new();
    let fair = other.fair_mutex("fair");
    let rwlock = other.rwlock("write");
    let semaphore = other.semaphore("permits");
    let latch = other.latch("latch");
    let barrier = other.barrier("barrier", 2);

    waiting.spawn(async move { drop(fair.lock().await) });
    waiting.spawn(async move { drop(rwlock.write().await) });
    waiting.spawn(async move { drop(semaphore.acquire_many(2).await) });
    waiting.spawn(async move { drop(latch.wait().await) });
    waiting.spawn(async move { drop(barrier.wait().await) });

    // Only the stores with sessions report who waits for permits or for a latch.
    let mut names = vec!["fair", "write", "barrier"];
    if store.has_sessions() {
        names.extend(["permits", "latch"]);
    }
    for name in names {
        wait_for(name, async || {
            let waiters = keeper.inspect(name).await.unwrap().waiting;
            let process = waiters.first().and_then(|waiter| waiter.process.as_ref());
            process.is_some_and(|process| process.pid == std::process::id())
        })
        .await;
    }
}

#[test(on = STORES.shared_layer())]
async fn an_empty_or_overlong_pattern_is_rejected(store: StoreUnderTest) {
    let keeper = store.keeper().await;

    // A pattern may have at most 1,024 bytes.
    for pattern in [String::new(), "x".repeat(1025)] {
        assert_invalid_input(keeper.scan(&pattern), InvalidInput::Name);
    }

    // A pattern need not be a valid name.
    assert!(scan_all(&keeper, "a{b*").await.is_empty());
}

#[test(on = STORES.load())]
async fn all_of_many_names_are_found(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mut guards = Vec::new();
    for number in 0..350 {
        guards.push(keeper.mutex(format!("many:{number}")).lock().await.unwrap());
    }

    assert_eq!(scan_all(&keeper, "many:*").await.len(), 350);

    // The second pattern matches the numbers 10 to 19.
    assert_eq!(scan_all(&keeper, "many:1?").await.len(), 10);
}

#[test(on = STORES.core())]
async fn an_inspection_of_the_holders_lists_only_the_first_waiter(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let guard = keeper.fair_mutex("crowded").lock().await.unwrap();
    for _ in 0..3 {
        let mutex = keeper.fair_mutex("crowded");
        spawn(async move { mutex.lock().await.map(drop) });
    }
    let inspect = async || keeper.inspect("crowded").await.unwrap();
    wait_for("the waiters", async || inspect().await.waiting.len() == 3).await;

    let found = keeper.inspect_holders("crowded").await.unwrap();

    let all = inspect().await;
    assert_eq!((&found.name, found.kind), (&all.name, all.kind));
    assert_eq!(found.holders[0].owner, guard.owner());
    assert_eq!(found.waiting.len(), 1);
    assert_eq!(found.waiting[0].owner, all.waiting[0].owner);
}
