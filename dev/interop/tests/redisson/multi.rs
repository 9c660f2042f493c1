//! `RedissonMultiLock` and the multi lock, whose mutexes are each an `RLock`. The Java driver writes a set as `a+b`.
//!
//! Java's requests are `KIND lock NAME [LEASE]` and `KIND tryLock NAME [WAIT [LEASE]]`, with times in milliseconds.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::{join_all, poll_immediate};
use lockkeeper::{Error, Keeper, Lease, MultiLock, Mutex, MutexGuard, Unlocked};
use lockkeeper_testkit::{RedisServer, wait_until};

use super::redis_with_java::{LEFT_OF_LONG_MS, LONG, SOON, key, ms, owner_id_of, shared_redis, soon};

fn multi_lock(keeper: &Keeper, names: &[&str]) -> MultiLock {
    keeper.multi_lock(names).lease(Lease::fixed(LONG))
}

async fn is_free(keeper: &Keeper, name: &str) -> bool {
    !keeper.inspect(name).await.unwrap().is_held()
}

#[tokio::test]
async fn one_name_that_java_holds_keeps_us_out_of_all() {
    let redis = shared_redis();
    let java = redis.thread("multi-1");
    let keeper = redis.keeper().await;
    let all = multi_lock(&keeper, &["multi-1-a", "multi-1-b", "multi-1-c"]);

    for name in ["multi-1-a", "multi-1-b", "multi-1-c"] {
        java.tell(format!("mutex lock {name} 60000")).await;
        let failed = all.try_lock().await.unwrap_err();
        assert_matches!(&failed, Error::Busy { name: busy, .. } if busy == name);
        for other in ["multi-1-a", "multi-1-b", "multi-1-c"] {
            assert_eq!(is_free(&keeper, other).await, other != name);
        }

        let waiting = tokio::spawn({
            let all = all.clone();
            async move { all.lock().await }
        });
        redis
            .wait_for_subscribers(&key("redisson_lock__channel", name), 1)
            .await;

        java.tell(format!("mutex unlock {name}")).await;
        let guard = soon("a grant by Java's unlock", waiting).await.unwrap().unwrap();
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    }
}

#[tokio::test]
async fn javas_multi_lock_is_a_lock_of_each_name() {
    let redis = shared_redis();
    let java = redis.thread("multi-2");
    let keeper = redis.keeper().await;
    let set = "multi-2-a+multi-2-b";
    let names = ["multi-2-a", "multi-2-b"];

    java.tell(format!("multi lock {set} 60000")).await;
    let owner = owner_id_of(&java).await;
    for name in names {
        let found = keeper.inspect(name).await.unwrap();
        assert_eq!(found.holders[0].owner, owner);
        let busy = keeper.mutex(name).try_lock().await;
        assert_matches!(busy, Err(Error::Busy { .. }));
    }

    // Our multi lock is busy for the same set in another order, and for a set with one name in common.
    for others in [&["multi-2-b", "multi-2-a"][..], &["multi-2-b", "multi-2-c"]] {
        let busy = multi_lock(&keeper, others).try_lock().await;
        assert_matches!(busy, Err(Error::Busy { .. }));
    }

    let waiting = tokio::spawn({
        let all = multi_lock(&keeper, &names);
        async move { all.lock().await }
    });
    redis
        .wait_for_subscribers(&key("redisson_lock__channel", names[0]), 1)
        .await;

    java.tell(format!("multi unlock {set}")).await;
    let guard = soon("a grant by Java's unlock", waiting).await.unwrap().unwrap();
    let tokens: Vec<_> = guard.tokens().map(|(_, token)| token.unwrap().get()).collect();
    assert!(tokens.iter().all(|token| *token > 0), "{tokens:?}");
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

#[tokio::test]
async fn what_we_hold_keeps_javas_locks_and_multi_locks_out() {
    let redis = shared_redis();
    let java = redis.thread("multi-3");
    let keeper = redis.keeper().await;
    let set = "multi-3-a+multi-3-b";
    let names = ["multi-3-a", "multi-3-b"];

    let guard = multi_lock(&keeper, &names).lock().await.unwrap();
    for name in names {
        assert!(java.ask::<bool>(format!("mutex isLocked {name}")).await);
        assert!(!java.ask::<bool>(format!("mutex tryLock {name}")).await);
        let left: u64 = java.ask(format!("mutex remainTimeToLive {name}")).await;
        assert!(LEFT_OF_LONG_MS.contains(&left), "{left}");
    }

    // Java's multi lock fails on the same set. On an overlapping set it acquires `c`, fails on `b` and releases `c`.
    assert!(!java.ask::<bool>(format!("multi tryLock {set}")).await);
    assert!(!java.ask::<bool>("multi tryLock multi-3-c+multi-3-b").await);
    assert!(
        !java.ask::<bool>("mutex isLocked multi-3-c").await,
        "Java's gave back what it had"
    );

    // Our unlock wakes Java's multi lock.
    let waiting = java.start(format!("multi lock {set} 60000"));
    redis
        .wait_for_subscribers(&key("redisson_lock__channel", names[0]), 1)
        .await;
    assert!(waiting.is_under_way());

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    soon("a grant by our unlock", waiting.value::<String>()).await;
    assert!(java.ask::<bool>(format!("multi isHeldByCurrentThread {set}")).await);
    java.tell(format!("multi unlock {set}")).await;

    // A single mutex of ours keeps Java's multi-lock out as well.
    let guard = keeper.mutex(names[1]).lock().await.unwrap();
    assert!(!java.ask::<bool>(format!("multi tryLock {set}")).await);
    assert!(is_free(&keeper, names[0]).await);

    guard.unlock().await.unwrap();
    assert!(java.ask::<bool>(format!("multi tryLock {set}")).await);
    java.tell(format!("multi unlock {set}")).await;
}

/// Redisson's unlock stops at the first lost name and leaves the others locked. Ours releases them and reports the
/// loss.
#[tokio::test]
async fn a_name_that_java_frees_by_force_is_the_loss_of_all() {
    let redis = shared_redis();
    let java = redis.thread("multi-4");
    let keeper = redis.keeper().await;
    let guard = multi_lock(&keeper, &["multi-4-a", "multi-4-b"]).lock().await.unwrap();

    assert!(java.ask::<bool>("mutex forceUnlock multi-4-a").await);
    assert!(java.ask::<bool>("mutex tryLock multi-4-a").await);

    lockkeeper_testkit::assert_lost!(guard.unlock().await, lockkeeper::LossReason::GoneOnServer);
    assert!(java.ask::<bool>("mutex tryLock multi-4-b").await, "freed all the same");
    let owner = owner_id_of(&java).await;
    let found = keeper.inspect("multi-4-a").await.unwrap();
    assert_eq!(found.holders[0].owner, owner, "what is Java's now is left alone");

    for name in ["multi-4-a", "multi-4-b"] {
        java.tell(format!("mutex unlock {name}")).await;
    }
}

/// Both sides lock overlapping sets in different orders. They must exclude each other, and finish without a deadlock.
#[tokio::test]
async fn sets_in_different_orders_never_wait_in_a_ring() {
    const ROUNDS: usize = 15;
    let redis = shared_redis();
    let inside = Arc::new(AtomicU64::new(0));

    let mut our_tasks = Vec::new();
    for names in [["multi-5-b", "multi-5-a"], ["multi-5-c", "multi-5-b"]] {
        let inside = Arc::clone(&inside);
        our_tasks.push(tokio::spawn(async move {
            let keeper = redis.keeper().await;
            for _ in 0..ROUNDS {
                let guard = multi_lock(&keeper, &names).lock().await.unwrap();
                // Every set of either side includes `b`, so only one caller may be inside.
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "somebody else is inside");
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
                guard.unlock().await.unwrap();
            }
        }));
    }

    let theirs = async {
        let java = redis.thread("multi-5");
        let sets = ["multi-5-a+multi-5-b", "multi-5-b+multi-5-a", "multi-5-c+multi-5-b"];
        for set in sets.into_iter().cycle().take(ROUNDS) {
            java.tell(format!("multi lock {set}")).await;
            assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "somebody else is inside");
            inside.fetch_sub(1, Ordering::SeqCst);
            java.tell(format!("multi unlock {set}")).await;
        }
    };

    tokio::time::timeout(SOON * 3, theirs).await.expect("Java gets on");
    for task in our_tasks {
        tokio::time::timeout(SOON * 3, task).await.expect("we get on").unwrap();
    }
}

/// Returns our multi lock of `{name}-a` on the shared server and `{name}-b` on `far`, and the same set for Java.
///
/// Java's set has the opposite order, and names the other server after an `@`.
async fn on_two_servers(name: &str, far: &RedisServer) -> (MultiLock, String) {
    let near = shared_redis().keeper().await;
    let other = Keeper::connect(&far.url()).await.unwrap();
    let a = format!("{name}-a");
    let b = format!("{name}-b");
    let ours = MultiLock::new().mutex(near.mutex(&a)).mutex(other.mutex(&b));
    (ours, format!("{b}@{}+{a}", far.address()))
}

/// Locks `mutex` after a wait behind another holder. Such a guard's unlock hands the lock off without freeing it.
async fn lock_after_waiting(mutex: &Mutex) -> MutexGuard {
    let holder = mutex.lock().await.unwrap();
    let mut waiter = Box::pin(mutex.lock());
    assert!(poll_immediate(&mut waiter).await.is_none());

    holder.unlock().await.unwrap();
    waiter.await.unwrap()
}

async fn wait_for_our_queue_entry(observer: &Keeper, name: &str) {
    wait_until(&format!("our queue entry for {name}"), SOON, async || {
        !observer.inspect(name).await.unwrap().waiting.is_empty()
    })
    .await;
}

/// We lock `a` and then `b`, and Java locks `b` and then `a`. Each side gets its first member and waits for the other.
///
/// Java would wait for a minute, so our multi lock must give way.
#[tokio::test]
async fn we_resolve_a_deadlock_with_java_on_two_servers() {
    let redis = shared_redis();
    let java = redis.thread("multi-6");
    let far = RedisServer::start();
    let keeper = redis.keeper().await;
    let (ours, theirs) = on_two_servers("multi-6", &far).await;

    // `blocker` holds `a` until both sides wait for it.
    let mutex = keeper.mutex("multi-6-a");
    let blocker = lock_after_waiting(&mutex).await;
    let blockers_token = blocker.token();

    // Java holds `b` and waits for `a`. Then our multi lock enqueues for `a` too.
    let locking = java.start(format!("multi tryLock {theirs} 60000"));
    redis.wait_for_waiters("mutex", "multi-6-a", 1).await;
    let waiting = tokio::spawn(async move { ours.lock().await });
    wait_for_our_queue_entry(&keeper, "multi-6-a").await;

    // The unlock hands `a` off to our multi lock, past Java. That is the deadlock.
    blocker.unlock().await.unwrap();

    // Our multi lock gives `a` up, so Java gets both members. Ours waits for `b` meanwhile.
    assert!(soon("Java to get both", locking.value::<bool>()).await);
    let observer = Keeper::connect(&far.url()).await.unwrap();
    wait_for_our_queue_entry(&observer, "multi-6-b").await;

    // After Java's unlock we get both.
    java.tell(format!("multi unlock {theirs}")).await;
    let guard = soon("both", waiting).await.unwrap().unwrap();
    assert!(guard.token_of("multi-6-a") > Some(blockers_token));

    // Java is kept out until we unlock.
    assert!(!java.ask::<bool>(format!("multi tryLock {theirs}")).await);
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert!(java.ask::<bool>(format!("multi tryLock {theirs}")).await);
    java.tell(format!("multi unlock {theirs}")).await;
}

#[tokio::test]
async fn crowds_in_opposite_orders_on_two_servers_all_finish() {
    // This proves that all finish, and not how fast. The timeout only detects a hang.
    const ROUNDS: usize = 3;
    let far = RedisServer::start();
    let inside = tokio::sync::Mutex::new(());

    let work = async || {
        let _alone = inside.try_lock().expect("one holder");
        tokio::time::sleep(ms(2)).await;
    };

    // Three of the six callers use our multi lock, and three use Java's.
    let callers = (0..6).map(async |caller| {
        let (ours, theirs) = on_two_servers("multi-7", &far).await;
        let java = shared_redis().thread(&format!("multi-7-{caller}"));
        // Both sides start once Java has connected to the second server.
        java.ask::<bool>(format!("multi isHeldByCurrentThread {theirs}")).await;

        for _ in 0..ROUNDS {
            if caller % 2 == 0 {
                let run = ours.run(async |_| {
                    work().await;
                    Ok::<_, Error>(())
                });
                run.await.unwrap();
            } else {
                let locking = java.start(format!("multi lock {theirs}"));
                locking.value::<String>().await;
                work().await;
                java.tell(format!("multi unlock {theirs}")).await;
            }
        }
    });

    tokio::time::timeout(LONG * 2, join_all(callers))
        .await
        .expect("both sides get on");
}
