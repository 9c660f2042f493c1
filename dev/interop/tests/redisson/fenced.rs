//! `RFencedLock` and the fenced mutex share one token sequence in Redisson's key.
//!
//! Java's requests are `KIND lock NAME [LEASE]` and `KIND tryLock NAME [WAIT [LEASE]]`, with times in milliseconds.

use lockkeeper_interop::PeerThread;
use redis::cmd;

use super::redis_with_java::{key, shared_redis, soon};

/// What `PTTL` returns for a key without an expiry.
const NO_EXPIRY: i64 = -1;

/// Asserts that Redisson's token key has this value, and never expires.
async fn assert_stored_token(name: &str, expected: u64) {
    let token_key = key("redisson_lock_token", name);
    let server = &shared_redis().server;

    let token: u64 = server.query(cmd("GET").arg(&token_key)).await;
    let time_left: i64 = server.query(cmd("PTTL").arg(&token_key)).await;

    assert_eq!(token, expected);
    assert_eq!(time_left, NO_EXPIRY, "the key never expires");
}

/// Locks and unlocks in Java, and returns the token of that hold.
async fn next_token_of_java(java: &PeerThread<'_>, name: &str) -> u64 {
    let token = java.ask(format!("fenced lockAndGetToken {name}")).await;
    java.tell(format!("fenced unlock {name}")).await;
    token
}

#[tokio::test]
async fn both_share_one_token_sequence() {
    let redis = shared_redis();
    let java = redis.thread("fenced-1");
    let keeper = redis.keeper().await;
    let mutex = keeper.redisson_fenced_mutex("fenced-1");

    let mut last = next_token_of_java(&java, "fenced-1").await;
    assert_eq!(last, 1, "Java counts from one");

    for round in 0..5 {
        let guard = mutex.lock().await.unwrap();
        let token = guard.token().get();
        assert!(token > last, "{token} after Java's {last}");
        assert_eq!(java.ask::<u64>("fenced getToken fenced-1").await, token);
        assert_eq!(keeper.inspect("fenced-1").await.unwrap().token, Some(guard.token()));
        guard.unlock().await.unwrap();

        last = next_token_of_java(&java, "fenced-1").await;
        assert_eq!(last, token + 1, "Java goes on from ours in round {round}");
        let shown = keeper.inspect("fenced-1").await.unwrap().token;
        assert_eq!(shown.map(lockkeeper::Token::get), Some(last));
        assert_stored_token("fenced-1", last).await;
    }
}

#[tokio::test]
async fn java_continues_from_a_key_that_we_made() {
    let redis = shared_redis();
    let java = redis.thread("fenced-2");
    let keeper = redis.keeper().await;

    let guard = keeper.redisson_fenced_mutex("fenced-2").lock().await.unwrap();
    let token = guard.token().get();
    guard.unlock().await.unwrap();

    assert_stored_token("fenced-2", token).await;
    assert_eq!(next_token_of_java(&java, "fenced-2").await, token + 1);
}

#[tokio::test]
async fn every_way_of_javas_to_lock_raises_it() {
    let redis = shared_redis();
    let java = redis.thread("fenced-3");
    let keeper = redis.keeper().await;
    let mutex = keeper.redisson_fenced_mutex("fenced-3");

    let mut last = 0;
    for way in [
        "lock fenced-3",
        "lock fenced-3 60000",
        "tryLock fenced-3",
        "tryLock fenced-3 1000 60000",
    ] {
        java.tell(format!("fenced {way}")).await;
        let theirs: u64 = java.ask("fenced getToken fenced-3").await;
        assert!(theirs > last, "{way}: {theirs} after {last}");
        java.tell("fenced unlock fenced-3").await;

        let guard = mutex.lock().await.unwrap();
        assert!(guard.token().get() > theirs, "{way}");
        last = guard.token().get();
        guard.unlock().await.unwrap();
    }
}

#[tokio::test]
async fn java_waits_for_its_token() {
    let redis = shared_redis();
    let java = redis.thread("fenced-4");
    let keeper = redis.keeper().await;
    let guard = keeper.redisson_fenced_mutex("fenced-4").lock().await.unwrap();

    let token_when_busy: String = java.ask("fenced tryLockAndGetToken fenced-4 0").await;
    assert_eq!(token_when_busy, "null");

    let waiting = java.start("fenced tryLockAndGetToken fenced-4 60000 60000");
    redis.wait_for_waiters("fenced", "fenced-4", 1).await;

    let token = guard.token().get();
    guard.unlock().await.unwrap();
    let theirs = soon("a grant", waiting.value::<u64>()).await;
    assert_eq!(theirs, token + 1);
    java.tell("fenced unlock fenced-4").await;
}

/// An ordinary mutex never creates Redisson's token key. If the key exists, the mutex exceeds and raises it.
#[tokio::test]
async fn an_ordinary_mutex_follows_the_sequence_too() {
    let redis = shared_redis();
    let java = redis.thread("fenced-5");
    let keeper = redis.keeper().await;

    let mut last = next_token_of_java(&java, "fenced-5").await;
    for _ in 0..3 {
        let guard = keeper.mutex("fenced-5").lock().await.unwrap();
        assert!(guard.token().get() > last);
        last = guard.token().get();
        guard.unlock().await.unwrap();

        let theirs = next_token_of_java(&java, "fenced-5").await;
        assert!(theirs > last, "Java's {theirs} after our {last}");
        last = theirs;
    }

    assert_stored_token("fenced-5", last).await;
}
