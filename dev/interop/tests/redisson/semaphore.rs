//! `RSemaphore` and the counting semaphore.
//!
//! Java's requests end in `acquire NAME PERMITS` or `tryAcquire NAME PERMITS [WAIT]`, with `WAIT` in milliseconds.

use std::assert_matches;

use lockkeeper::Error;
use lockkeeper_testkit::wait_until;
use redis::cmd;

use super::redis_with_java::{SOON, key, messages_until, ms, shared_redis, soon};

#[tokio::test]
async fn numbers_agree() {
    let redis = shared_redis();
    let java = redis.thread("semaphore-1");
    let keeper = redis.keeper().await;
    let semaphore = keeper.counting_semaphore("semaphore-1");

    // Asserts that both sides read the same number of available permits, and returns it.
    let agreed = async || {
        let theirs: i64 = java.ask("semaphore availablePermits semaphore-1").await;
        assert_eq!(semaphore.available_permits().await.unwrap(), theirs);
        theirs
    };

    assert_eq!(agreed().await, 0);
    assert!(java.ask::<bool>("semaphore trySetPermits semaphore-1 5").await);
    assert!(!semaphore.try_set_permits(9).await.unwrap());

    java.tell("semaphore acquire semaphore-1 2").await;
    assert_eq!(agreed().await, 3);
    semaphore.acquire_many(2).await.unwrap();
    assert_eq!(agreed().await, 1);

    // One permit is left, so neither side gets two.
    assert_matches!(semaphore.try_acquire_many(2).await, Err(Error::Busy { .. }));
    assert!(!java.ask::<bool>("semaphore tryAcquire semaphore-1 2").await);
    assert!(!java.ask::<bool>("semaphore tryAcquire semaphore-1 2 300").await);
    let waited = semaphore.clone().max_wait(ms(300)).acquire_many(2).await;
    assert_matches!(waited, Err(Error::TimedOut { .. }));

    // Permits have no owner, so either side may release them.
    java.tell("semaphore release semaphore-1 2").await;
    assert_eq!(agreed().await, 3);
    semaphore.release(2).await.unwrap();
    assert_eq!(agreed().await, 5);

    // Both sides add permits, and the number may fall below zero.
    java.tell("semaphore addPermits semaphore-1 -7").await;
    assert_eq!(agreed().await, -2);
    semaphore.add_permits(4).await.unwrap();
    assert_eq!(agreed().await, 2);

    // Draining takes all available permits, and returns their number.
    assert_eq!(semaphore.drain_permits().await.unwrap(), 2);
    assert_eq!(java.ask::<u64>("semaphore drainPermits semaphore-1").await, 0);
    semaphore.release(3).await.unwrap();
    assert_eq!(java.ask::<u64>("semaphore drainPermits semaphore-1").await, 3);

    assert!(java.ask::<bool>("semaphore delete semaphore-1").await);
    java.tell("semaphore release semaphore-1 1").await;
    assert_eq!(agreed().await, 1, "a release makes the key");
}

#[tokio::test]
async fn each_wakes_the_other() {
    let redis = shared_redis();
    let java = redis.thread("semaphore-2");
    let keeper = redis.keeper().await;

    for name in ["semaphore-2", "{semaphore}-2"] {
        let semaphore = keeper.counting_semaphore(name);

        // Nothing expires here. Without a message Java would wait for ever, and we would wait for 30 seconds.
        let ours = semaphore.clone();
        let waiting = tokio::spawn(async move { ours.acquire_many(2).await });
        redis.wait_for_waiters("semaphore", name, 1).await;
        java.tell(format!("semaphore release {name} 2")).await;
        soon("a grant by Java's message", waiting).await.unwrap().unwrap();

        redis.wait_for_waiters("semaphore", name, 0).await;
        let waiting = java.start(format!("semaphore acquire {name} 2"));
        redis.wait_for_waiters("semaphore", name, 1).await;
        redis.wait_until_asleep("semaphore-2").await;

        semaphore.release(1).await.unwrap();
        assert!(waiting.is_under_way());
        semaphore.release(1).await.unwrap();
        soon("a grant by our message", waiting.value::<String>()).await;
        assert_eq!(semaphore.available_permits().await.unwrap(), 0);
    }
}

#[tokio::test]
async fn a_release_of_many_wakes_every_eligible_waiter() {
    let redis = shared_redis();
    let java = redis.thread("semaphore-3");
    let keeper = redis.keeper().await;
    let semaphore = keeper.counting_semaphore("semaphore-3");

    // Our release of three permits serves three Java threads. The counts of waiters are counts of processes.
    let names = ["semaphore-3-a", "semaphore-3-b", "semaphore-3-c"];
    let theirs = names.map(|name| redis.thread(name).start("semaphore acquire semaphore-3 1"));
    redis.wait_for_waiters("semaphore", "semaphore-3", 1).await;
    for name in names {
        redis.wait_until_asleep(name).await;
    }

    semaphore.release(3).await.unwrap();
    for waiting in theirs {
        soon("a permit for Java", waiting.value::<String>()).await;
    }

    // Java's release of three permits serves three callers of ours.
    redis.wait_for_waiters("semaphore", "semaphore-3", 0).await;
    let mut ours = Vec::new();
    for _ in 0..3 {
        let handle = semaphore.clone();
        ours.push(tokio::spawn(async move { handle.acquire().await.unwrap() }));
    }
    redis.wait_for_waiters("semaphore", "semaphore-3", 1).await;

    java.tell("semaphore release semaphore-3 3").await;
    for waiting in ours {
        soon("a permit for us", waiting).await.unwrap();
    }
    wait_until("no permit is left", SOON, async || {
        semaphore.available_permits().await.unwrap() == 0
    })
    .await;
}

/// A negative number in a message kills a Java thread with an exception. Redisson publishes such numbers, but we do
/// not.
#[tokio::test]
async fn we_publish_no_number_below_one() {
    let redis = shared_redis();
    let keeper = redis.keeper().await;
    let semaphore = keeper.counting_semaphore("semaphore-4");

    // Record the semaphore's messages. A message on the second channel will end the recording.
    let client = redis::Client::open(redis.server.url()).unwrap();
    let mut listener = client.get_async_pubsub().await.unwrap();
    listener.subscribe(key("redisson_sc", "semaphore-4")).await.unwrap();
    listener.subscribe("semaphore-4-over").await.unwrap();

    // The available permits go through 2, -3, -2, 0, 4 and 0.
    semaphore.try_set_permits(2).await.unwrap();
    semaphore.add_permits(-5).await.unwrap();
    semaphore.release(1).await.unwrap();
    semaphore.release(2).await.unwrap();
    semaphore.add_permits(4).await.unwrap();
    semaphore.drain_permits().await.unwrap();

    let _: i64 = redis
        .server
        .query(cmd("PUBLISH").arg("semaphore-4-over").arg("over"))
        .await;
    let received = messages_until(listener, "over").await;

    assert!(received.contains(&"2".to_owned()), "{received:?}");
    assert!(received.contains(&"4".to_owned()), "{received:?}");
    for text in &received {
        assert!(text.parse::<u64>().is_ok_and(|number| number > 0), "{received:?}");
    }
}
