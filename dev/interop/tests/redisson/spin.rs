//! The spin lock and the spin mutex, which never subscribe.
//!
//! Java's requests are `KIND lock NAME [LEASE]` and `KIND tryLock NAME [WAIT [LEASE]]`, with times in milliseconds.

use lockkeeper::Lease;

use super::redis_with_java::{LONG, RedisWithJava, soon};

#[tokio::test]
async fn both_wait_without_any_message() {
    let redis = RedisWithJava::new();
    let java = redis.thread("spin");
    let keeper = redis.keeper().await;
    let mutex = keeper.spin_mutex("spin").lease(Lease::fixed(LONG));

    java.tell("spin lock spin 60000").await;
    let ours = mutex.clone();
    let waiting = tokio::spawn(async move { ours.lock().await });
    redis.wait_for_waiters("spin", "spin", 1).await;
    assert_eq!(redis.server.pubsub_channels().await, Vec::<String>::new());

    java.tell("spin unlock spin").await;
    let guard = soon("a grant by a retry", waiting).await.unwrap().unwrap();

    let waiting = java.start("spin lock spin 60000");
    redis.wait_for_waiters("spin", "spin", 1).await;
    assert_eq!(redis.server.pubsub_channels().await, Vec::<String>::new());

    guard.unlock().await.unwrap();
    soon("a grant by a retry", waiting.value::<String>()).await;
    java.tell("spin unlock spin").await;
}

/// A spin lock excludes other lock kinds on its name, and finds their releases by polling.
#[tokio::test]
async fn a_lock_of_another_kind_is_kept_out() {
    let redis = RedisWithJava::new();
    let java = redis.thread("other");
    let keeper = redis.keeper().await;

    java.tell("mutex lock other 60000").await;
    let mutex = keeper.spin_mutex("other");
    let waiting = tokio::spawn(async move { mutex.lock().await });
    redis.wait_for_waiters("spin", "other", 1).await;

    java.tell("mutex unlock other").await;
    let guard = soon("a grant by a retry", waiting).await.unwrap().unwrap();

    assert!(!java.ask::<bool>("mutex tryLock other").await);
    assert!(!java.ask::<bool>("fenced tryLock other").await);
    guard.unlock().await.unwrap();
}
