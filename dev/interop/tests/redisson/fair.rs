//! The fair lock: Java and Rust waiters share one queue on the server.
//!
//! Java's requests are `KIND lock NAME [LEASE]` and `KIND tryLock NAME [WAIT [LEASE]]`, with times in milliseconds.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::{Error, Lease};
use redis::cmd;

use super::redis_with_java::{LONG, key, ms, shared_redis, soon};

async fn queue_entries(name: &str) -> Vec<String> {
    let queue = key("redisson_lock_queue", name);
    shared_redis()
        .server
        .query(cmd("LRANGE").arg(queue).arg(0).arg(-1))
        .await
}

#[tokio::test]
async fn first_come_first_served_across_both() {
    let redis = shared_redis();
    let keeper = redis.keeper().await;
    let mutex = keeper.fair_mutex("fair-1").lease(Lease::fixed(LONG));
    let guard = mutex.lock().await.unwrap();

    // Six waiters enqueue one after another, in turns from Java and from Rust.
    let served = Arc::new(Mutex::new(Vec::new()));
    let mut waiters = Vec::new();
    for place in 0..6_u64 {
        let served = Arc::clone(&served);
        if place % 2 == 0 {
            // A Java waiter. The test records its grant before letting it unlock.
            let name = format!("fair-1-{place}");
            let waiting = redis.thread(&name).start("fair lock fair-1 60000");
            waiters.push(tokio::spawn(async move {
                waiting.value::<String>().await;
                served.lock().unwrap().push(place);
                redis.thread(&name).tell("fair unlock fair-1").await;
            }));
        } else {
            // Each Rust waiter has its own keeper.
            let mutex = redis.keeper().await.fair_mutex("fair-1").lease(Lease::fixed(LONG));
            waiters.push(tokio::spawn(async move {
                let guard = mutex.lock().await.unwrap();
                served.lock().unwrap().push(place);
                guard.unlock().await.unwrap();
            }));
        }
        redis.wait_for_queue_length("fair-1", place + 1).await;
    }

    // Both sides see the same order.
    let found = keeper.inspect("fair-1").await.unwrap();
    assert_eq!(found.kind, Some(lockkeeper::ObjectKind::FairMutex));
    let shown: Vec<String> = found.waiting.into_iter().map(|waiter| waiter.owner).collect();
    assert_eq!(shown, queue_entries("fair-1").await);
    assert_eq!(shown.len(), 6);

    guard.unlock().await.unwrap();
    for waiter in waiters {
        soon("a turn", waiter).await.unwrap();
    }

    assert_eq!(*served.lock().unwrap(), [0, 1, 2, 3, 4, 5]);
    assert_eq!(queue_entries("fair-1").await, Vec::<String>::new());
}

#[tokio::test]
async fn a_waiter_that_gives_up_leaves_no_entry() {
    let redis = shared_redis();
    let java = redis.thread("fair-2");
    let other = redis.thread("fair-2-other");
    let keeper = redis.keeper().await;
    java.tell("fair lock fair-2 60000").await;

    // A waiter of ours times out.
    let timed_out = keeper.fair_mutex("fair-2").max_wait(ms(300)).lock().await;
    assert_matches!(timed_out, Err(Error::TimedOut { .. }));
    redis.wait_for_queue_length("fair-2", 0).await;

    // A waiter of ours is cancelled.
    let dropped = keeper.fair_mutex("fair-2");
    let waiting = tokio::spawn(async move { dropped.lock().await });
    redis.wait_for_queue_length("fair-2", 1).await;
    waiting.abort();
    redis.wait_for_queue_length("fair-2", 0).await;

    // A Java waiter times out.
    assert!(!other.ask::<bool>("fair tryLock fair-2 300").await);
    redis.wait_for_queue_length("fair-2", 0).await;

    // A waiter of ours times out at the head of the queue. The Java waiter behind it stays, and is served.
    let first = keeper.fair_mutex("fair-2").max_wait(Duration::from_secs(2));
    let first = tokio::spawn(async move { first.lock().await });
    redis.wait_for_queue_length("fair-2", 1).await;
    let second = other.start("fair lock fair-2 60000");
    redis.wait_for_queue_length("fair-2", 2).await;
    assert_matches!(first.await.unwrap(), Err(Error::TimedOut { .. }));
    redis.wait_for_queue_length("fair-2", 1).await;
    assert!(second.is_under_way());

    java.tell("fair unlock fair-2").await;
    soon("Java's turn", second.value::<String>()).await;
    other.tell("fair unlock fair-2").await;
}

/// The holder's key is deleted, so no release message is sent. With only Redisson waiters, the head would sleep on.
#[tokio::test]
async fn a_lock_that_ends_without_a_message_strands_nobody() {
    let redis = shared_redis();
    let java = redis.thread("fair-3");
    let head = redis.thread("fair-3-head");
    let keeper = redis.keeper().await;

    java.tell("fair lock fair-3 60000").await;
    let first = head.start("fair lock fair-3 60000");
    redis.wait_for_queue_length("fair-3", 1).await;
    let mutex = keeper.fair_mutex("fair-3");
    let second = tokio::spawn(async move { mutex.lock().await });
    redis.wait_for_queue_length("fair-3", 2).await;

    // Our waiter polls from behind the Java head. Its request finds the lock free, and wakes the head.
    let () = redis.server.query(cmd("DEL").arg("fair-3")).await;
    soon("a wake-up of Java's head", first.value::<String>()).await;
    assert!(!second.is_finished());

    head.tell("fair unlock fair-3").await;
    soon("our turn", second).await.unwrap().unwrap().unlock().await.unwrap();
}

/// A Java head that gives up wakes no one. Our waiter behind it gets the lock anyway.
#[tokio::test]
async fn a_java_head_that_gave_up_strands_nobody_of_ours() {
    let redis = shared_redis();
    let java = redis.thread("fair-7");
    let head = redis.thread("fair-7-head");
    let keeper = redis.keeper().await;

    java.tell("fair lock fair-7 60000").await;
    let giving_up = head.start("fair tryLock fair-7 1500");
    redis.wait_for_queue_length("fair-7", 1).await;
    let mutex = keeper.fair_mutex("fair-7");
    let waiting = tokio::spawn(async move { mutex.lock().await });
    redis.wait_for_queue_length("fair-7", 2).await;

    assert!(!giving_up.value::<bool>().await, "it is held");
    redis.wait_for_queue_length("fair-7", 1).await;

    // The lock ends without a message.
    let () = redis.server.query(cmd("DEL").arg("fair-7")).await;
    let guard = soon("a grant by a retry", waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
}

/// Our head gives up while the lock is free. The request that removes its entry also wakes the Java waiter behind it.
#[tokio::test]
async fn a_head_of_ours_that_gives_up_on_a_free_lock_calls_javas() {
    let redis = shared_redis();
    let java = redis.thread("fair-4");
    let behind = redis.thread("fair-4-behind");
    let keeper = redis.keeper().await;

    java.tell("fair lock fair-4 60000").await;
    let mutex = keeper.fair_mutex("fair-4").max_wait(Duration::from_secs(20));
    let head = tokio::spawn(async move { mutex.lock().await });
    redis.wait_for_queue_length("fair-4", 1).await;
    let waiting = behind.start("fair lock fair-4 60000");
    redis.wait_for_queue_length("fair-4", 2).await;

    // The lock is freed without a message, and then our head is cancelled.
    let () = redis.server.query(cmd("DEL").arg("fair-4")).await;
    head.abort();
    soon("a wake-up of Java", waiting.value::<String>()).await;
    behind.tell("fair unlock fair-4").await;
}

/// Our killed waiter delays the Java waiter behind it by our grace period of five seconds, not Redisson's five minutes.
#[tokio::test]
async fn a_dead_waiter_of_ours_costs_java_one_grace() {
    let redis = shared_redis();
    let java = redis.thread("fair-5");
    let behind = redis.thread("fair-5-behind");

    // Java holds for three seconds and never unlocks. A Rust process waits, and a Java thread waits behind it.
    java.tell("fair lock fair-5 3000").await;
    let mut dead = redis.start_rust(&["fair:fair-5".to_owned()]);
    redis.wait_for_queue_length("fair-5", 1).await;
    let waiting = behind.start("fair lock fair-5 60000");
    redis.wait_for_queue_length("fair-5", 2).await;

    dead.kill().unwrap();
    // Three seconds of lease and five of grace remain. The bound is generous, but far below five minutes.
    let timeout = Duration::from_secs(30);
    let granted = tokio::time::timeout(timeout, waiting.value::<String>()).await;
    granted.expect("a grant after lease and grace");
    behind.tell("fair unlock fair-5").await;
}

#[tokio::test]
async fn a_try_overtakes_no_waiter() {
    let redis = shared_redis();
    let java = redis.thread("fair-6");
    let keeper = redis.keeper().await;
    let waiter = redis.another_java();

    java.tell("fair lock fair-6 60000").await;
    let _waiting = waiter.thread("waiter").start("fair lock fair-6 60000");
    redis.wait_for_queue_length("fair-6", 1).await;

    // The lock is free but the head is dead. Its entry counts until it expires.
    waiter.kill();
    let () = redis.server.query(cmd("DEL").arg("fair-6")).await;

    let busy = keeper.fair_mutex("fair-6").try_lock().await;
    assert_matches!(busy, Err(Error::Busy { .. }));
    assert!(!java.ask::<bool>("fair tryLock fair-6").await);
    redis.wait_for_queue_length("fair-6", 1).await;
}

/// Java and Rust waiters are served in the order of their arrival, although most of ours do not poll.
///
/// Our waiters share one keeper, so only the first of them polls. Each grant to a Java waiter subtracts five minutes,
/// Redisson's grace period, from the timeout of every queue entry. That must not cost the others their places.
#[tokio::test]
async fn sleeping_waiters_of_one_process_keep_their_order_among_javas() {
    const SIDES: &str = "rrjjrrrjrjjjrr";
    let redis = shared_redis();
    let mutex = redis.keeper().await.fair_mutex("fair-8");
    let guard = mutex.lock().await.unwrap();

    let served = Arc::new(Mutex::new(Vec::new()));
    let mut waiters = tokio::task::JoinSet::new();

    // Each letter of `SIDES` enqueues one waiter: `r` in Rust, `j` in Java.
    for (position, side) in (0..).zip(SIDES.chars()) {
        let served = Arc::clone(&served);
        let mutex = mutex.clone();
        waiters.spawn(async move {
            if side == 'j' {
                let java = redis.thread(&format!("fair-8-{position}"));
                java.tell("fair lock fair-8 60000").await;
                served.lock().unwrap().push(position);
                java.tell("fair unlock fair-8").await;
            } else {
                let _guard = mutex.lock().await.unwrap();
                served.lock().unwrap().push(position);
            }
        });
        redis.wait_for_queue_length("fair-8", position + 1).await;
    }

    guard.unlock().await.unwrap();
    soon("all turns", waiters.join_all()).await;
    assert_eq!(*served.lock().unwrap(), (0..SIDES.len() as u64).collect::<Vec<_>>());
}
