//! `RedissonMultiLock` and the multi mutex, whose names are each an `RLock`. The Java driver writes a set as `a+b`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lockkeeper::{Error, Keeper, Lease, MultiMutex, Unlocked};

use super::stage::{LONG, SOON, key, soon, stage};

fn several(keeper: &Keeper, names: &[&str]) -> MultiMutex {
    keeper.multi_mutex(names).lease(Lease::fixed(LONG))
}

async fn is_free(keeper: &Keeper, name: &str) -> bool {
    !keeper.inspect(name).await.unwrap().is_held()
}

#[tokio::test]
async fn one_name_that_java_holds_keeps_us_out_of_all() {
    let (java, keeper) = (stage().thread("multi-1"), stage().keeper().await);
    let all = several(&keeper, &["multi-1-a", "multi-1-b", "multi-1-c"]);
    for name in ["multi-1-a", "multi-1-b", "multi-1-c"] {
        java.tell(format!("mutex lock {name} 60000")).await;
        let refused = all.try_lock().await.unwrap_err();
        assert!(
            matches!(&refused, Error::Busy { name: busy, .. } if busy == name),
            "{refused:?}"
        );
        for other in ["multi-1-a", "multi-1-b", "multi-1-c"] {
            assert_eq!(is_free(&keeper, other).await, other != name);
        }
        let waiting = tokio::spawn({
            let all = all.clone();
            async move { all.lock().await }
        });
        stage().listening(&key("redisson_lock__channel", name), 1).await;
        java.tell(format!("mutex unlock {name}")).await;
        let guard = soon("a grant by Java's unlock", waiting).await.unwrap().unwrap();
        assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    }
}

#[tokio::test]
async fn javas_multi_lock_is_a_lock_of_each_name() {
    let (java, keeper) = (stage().thread("multi-2"), stage().keeper().await);
    let (one, names) = ("multi-2-a+multi-2-b", ["multi-2-a", "multi-2-b"]);
    java.tell(format!("multi lock {one} 60000")).await;
    let owner: String = java.ask("client owner -").await;
    for name in names {
        let found = keeper.inspect(name).await.unwrap();
        assert_eq!(found.holders[0].owner, owner);
        let refused = keeper.mutex(name).try_lock().await;
        assert!(matches!(refused, Err(Error::Busy { .. })), "{refused:?}");
    }
    // Sets that have one name in common, and the same set in another order.
    for set in [&["multi-2-b", "multi-2-a"][..], &["multi-2-b", "multi-2-c"]] {
        let refused = several(&keeper, set).try_lock().await;
        assert!(matches!(refused, Err(Error::Busy { .. })), "{refused:?}");
    }
    let waiting = tokio::spawn({
        let all = several(&keeper, &names);
        async move { all.lock().await }
    });
    stage().listening(&key("redisson_lock__channel", names[0]), 1).await;
    java.tell(format!("multi unlock {one}")).await;
    let guard = soon("a grant by Java's unlock", waiting).await.unwrap().unwrap();
    let tokens: Vec<_> = guard.tokens().map(|(_, token)| token.get()).collect();
    assert!(tokens.iter().all(|token| *token > 0), "{tokens:?}");
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
}

#[tokio::test]
async fn what_we_hold_keeps_javas_locks_and_multi_locks_out() {
    let (java, keeper) = (stage().thread("multi-3"), stage().keeper().await);
    let (one, names) = ("multi-3-a+multi-3-b", ["multi-3-a", "multi-3-b"]);
    let guard = several(&keeper, &names).lock().await.unwrap();
    for name in names {
        assert!(java.ask::<bool>(format!("mutex isLocked {name}")).await);
        assert!(!java.ask::<bool>(format!("mutex tryLock {name}")).await);
        let left: u64 = java.ask(format!("mutex remainTimeToLive {name}")).await;
        assert!((30_001..=60_000).contains(&left), "{left}");
    }
    assert!(!java.ask::<bool>(format!("multi tryLock {one}")).await);
    assert!(!java.ask::<bool>("multi tryLock multi-3-c+multi-3-b").await);
    assert!(
        !java.ask::<bool>("mutex isLocked multi-3-c").await,
        "Java's gave back what it had"
    );
    let waiting = java.start(format!("multi lock {one} 60000"));
    stage().listening(&key("redisson_lock__channel", names[0]), 1).await;
    assert!(waiting.is_under_way());
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    soon("a grant by our unlock", waiting.value::<String>()).await;
    assert!(java.ask::<bool>(format!("multi isHeldByCurrentThread {one}")).await);
    java.tell(format!("multi unlock {one}")).await;

    // A single mutex of ours keeps Java's multi-lock out as well.
    let guard = keeper.mutex(names[1]).lock().await.unwrap();
    assert!(!java.ask::<bool>(format!("multi tryLock {one}")).await);
    assert!(is_free(&keeper, names[0]).await);
    guard.unlock().await.unwrap();
    assert!(java.ask::<bool>(format!("multi tryLock {one}")).await);
    java.tell(format!("multi unlock {one}")).await;
}

/// Redisson's unlock stops at the first lost name and leaves the others locked. Ours releases them and reports the
/// loss.
#[tokio::test]
async fn a_name_that_java_frees_by_force_is_the_loss_of_all() {
    let (java, keeper) = (stage().thread("multi-4"), stage().keeper().await);
    let guard = several(&keeper, &["multi-4-a", "multi-4-b"]).lock().await.unwrap();
    assert!(java.ask::<bool>("mutex forceUnlock multi-4-a").await);
    assert!(java.ask::<bool>("mutex tryLock multi-4-a").await);
    assert_eq!(
        guard.unlock().await,
        Err(Error::Lost(lockkeeper::LossReason::GoneOnServer))
    );
    assert!(java.ask::<bool>("mutex tryLock multi-4-b").await, "freed all the same");
    let owner: String = java.ask("client owner -").await;
    let found = keeper.inspect("multi-4-a").await.unwrap();
    assert_eq!(found.holders[0].owner, owner, "what is Java's now is left alone");
    for name in ["multi-4-a", "multi-4-b"] {
        java.tell(format!("mutex unlock {name}")).await;
    }
}

/// Redisson acquires names one by one and holds some for a while as it waits. Our waiter holds none.
#[tokio::test]
async fn sets_in_different_orders_never_wait_in_a_ring() {
    const ROUNDS: usize = 15;
    let inside = Arc::new(AtomicU64::new(0));
    let ours: Vec<_> = [["multi-5-b", "multi-5-a"], ["multi-5-c", "multi-5-b"]]
        .into_iter()
        .map(|names| {
            let inside = Arc::clone(&inside);
            tokio::spawn(async move {
                let keeper = stage().keeper().await;
                for _ in 0..ROUNDS {
                    let guard = several(&keeper, &names).lock().await.unwrap();
                    // Each set has the name b.
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "somebody else is inside");
                    tokio::task::yield_now().await;
                    inside.fetch_sub(1, Ordering::SeqCst);
                    guard.unlock().await.unwrap();
                }
            })
        })
        .collect();
    let theirs = async {
        let java = stage().thread("multi-5");
        let sets = ["multi-5-a+multi-5-b", "multi-5-b+multi-5-a", "multi-5-c+multi-5-b"];
        for one in sets.into_iter().cycle().take(ROUNDS) {
            java.tell(format!("multi lock {one}")).await;
            assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "somebody else is inside");
            inside.fetch_sub(1, Ordering::SeqCst);
            java.tell(format!("multi unlock {one}")).await;
        }
    };
    tokio::time::timeout(SOON * 3, theirs).await.expect("Java gets on");
    for ours in ours {
        tokio::time::timeout(SOON * 3, ours).await.expect("we get on").unwrap();
    }
}
