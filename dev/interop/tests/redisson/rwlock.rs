//! `RReadWriteLock` and the read-write lock.
//!
//! Java's requests are `KIND lock NAME [LEASE]` and `KIND tryLock NAME [WAIT [LEASE]]`, with times in milliseconds.

use std::assert_matches;
use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Lease, Polling, RwLock};
use lockkeeper_testkit::wait_until;
use redis::cmd;

use super::redis_with_java::{LONG, SOON, key, ms, owner_id_of, shared_redis, soon};

/// What `PTTL` returns for a key that does not exist.
const NO_KEY: i64 = -2;

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// The lock with a fixed lease of 60 seconds.
fn handle(keeper: &Keeper, name: &str) -> RwLock {
    keeper.rwlock(name).lease(Lease::fixed(LONG))
}

/// The TTL of the lock's key, in milliseconds.
async fn time_left(name: &str) -> i64 {
    shared_redis().server.query(cmd("PTTL").arg(name)).await
}

#[tokio::test]
async fn readers_of_both_come_in_together() {
    let redis = shared_redis();
    let java = redis.thread("rwlock-1");
    let other = redis.thread("rwlock-1-other");
    let keeper = redis.keeper().await;
    let lock = handle(&keeper, "rwlock-1");

    // One Java thread reads twice, and we read once.
    java.tell("read lock rwlock-1 30000").await;
    java.tell("read lock rwlock-1 30000").await;
    let guard = lock.read().await.unwrap();

    let found = keeper.inspect("rwlock-1").await.unwrap();
    assert_eq!(found.kind, Some(lockkeeper::ObjectKind::RwLock));
    assert!(found.holders.iter().all(|holder| !holder.writes));

    let mut holders: Vec<(String, u64)> = found
        .holders
        .into_iter()
        .map(|holder| (holder.owner, holder.holds))
        .collect();
    holders.sort();
    let java_owner = owner_id_of(&java).await;
    let java_holds: u64 = java.ask("read getHoldCount rwlock-1").await;
    let mut expected = [(java_owner, java_holds), (guard.owner().to_owned(), 1)];
    expected.sort();
    assert_eq!(holders, expected);

    assert!(other.ask::<bool>("read isLocked rwlock-1").await);

    // Each writer is kept out until the last reader of either side has gone.
    java.tell("read unlock rwlock-1").await;
    assert_matches!(lock.try_write().await, Err(Error::Busy { .. }));
    java.tell("read unlock rwlock-1").await;
    assert_matches!(lock.try_write().await, Err(Error::Busy { .. }));
    assert!(!other.ask::<bool>("write tryLock rwlock-1").await);
    guard.unlock().await.unwrap();
    assert!(other.ask::<bool>("write tryLock rwlock-1").await);
    other.tell("write unlock rwlock-1").await;
}

#[tokio::test]
async fn no_reader_shortens_anothers_lease() {
    let redis = shared_redis();
    let java = redis.thread("rwlock-2");
    let keeper = redis.keeper().await;

    // Java's reader has 20 seconds, and ours has 60. Java's release leaves the longer TTL.
    java.tell("read lock rwlock-2 20000").await;
    let guard = handle(&keeper, "rwlock-2").read().await.unwrap();
    assert!(time_left("rwlock-2").await > 20_000);
    java.tell("read unlock rwlock-2").await;
    assert!(time_left("rwlock-2").await > 20_000, "ours lasts on");

    // Java's reader has 90 seconds, and our release leaves that TTL.
    java.tell("read lock rwlock-2 90000").await;
    guard.unlock().await.unwrap();
    assert!(time_left("rwlock-2").await > 60_000, "Java's lasts on");
    java.tell("read unlock rwlock-2").await;

    // After our reader releases, the TTL is no longer than the remaining reader's lease.
    java.tell("read lock rwlock-2 20000").await;
    let guard = handle(&keeper, "rwlock-2").read().await.unwrap();
    guard.unlock().await.unwrap();
    let left = time_left("rwlock-2").await;
    assert!(
        (1..=20_000).contains(&left),
        "a reader that has gone keeps no writer out: {left}"
    );
    java.tell("read unlock rwlock-2").await;
    assert_eq!(time_left("rwlock-2").await, NO_KEY);
}

#[tokio::test]
async fn a_writer_of_java_waits_for_a_reader_that_is_left_to_expire() {
    let redis = shared_redis();
    let java = redis.thread("rwlock-left");
    let lease = seconds(2);
    let lock = redis.keeper().await.rwlock("rwlock-left").lease(Lease::fixed(lease));
    let began = Instant::now();
    lock.read().await.unwrap().leave_to_expire().unwrap();

    soon("Java's write lock", java.tell("write lock rwlock-left 60000")).await;

    assert!(began.elapsed() >= lease, "{:?}", began.elapsed());
    java.tell("write unlock rwlock-left").await;
}

#[tokio::test]
async fn a_writer_of_ours_wakes_all_readers_of_java() {
    let redis = shared_redis();
    let keeper = redis.keeper().await;
    let guard = handle(&keeper, "rwlock-3").write().await.unwrap();

    let names = ["rwlock-3-a", "rwlock-3-b", "rwlock-3-c"];
    let waiting = names.map(|name| redis.thread(name).start("read lock rwlock-3 60000"));
    redis.wait_for_waiters("read", "rwlock-3", 1).await;
    for name in names {
        redis.wait_until_asleep(name).await;
    }
    assert!(waiting.iter().all(lockkeeper_interop::Pending::is_under_way));

    guard.unlock().await.unwrap();
    for (name, waiting) in names.into_iter().zip(waiting) {
        soon("a read lock", waiting.value::<String>()).await;
        let java = redis.thread(name);
        assert!(java.ask::<bool>("read isHeldByCurrentThread rwlock-3").await);
    }

    for name in names {
        redis.thread(name).tell("read unlock rwlock-3").await;
    }
}

#[tokio::test]
async fn a_writer_of_java_wakes_all_readers_of_ours() {
    let redis = shared_redis();
    let java = redis.thread("rwlock-4");
    let keeper = redis.keeper().await;

    java.tell("write lock rwlock-4 60000").await;
    let mut readers = Vec::new();
    for _ in 0..3 {
        let lock = handle(&keeper, "rwlock-4");
        readers.push(tokio::spawn(async move { lock.read().await.unwrap() }));
    }
    redis.wait_for_waiters("read", "rwlock-4", 1).await;

    java.tell("write unlock rwlock-4").await;
    let mut guards = Vec::new();
    for reader in readers {
        guards.push(soon("a read lock", reader).await.unwrap());
    }
    assert_eq!(keeper.inspect("rwlock-4").await.unwrap().holders.len(), 3);
}

#[tokio::test]
async fn our_downgrade_wakes_javas_readers() {
    let redis = shared_redis();
    let java = redis.thread("rwlock-5");
    let other = redis.thread("rwlock-5-other");
    let keeper = redis.keeper().await;

    let writer = handle(&keeper, "rwlock-5").write().await.unwrap();
    let waiting = java.start("read lock rwlock-5 60000");
    redis.wait_for_waiters("read", "rwlock-5", 1).await;
    redis.wait_until_asleep("rwlock-5").await;

    let reader = writer.downgrade().await.unwrap();
    soon("a wake-up of Java", waiting.value::<String>()).await;

    // A writer stays out until both readers have gone.
    assert!(!other.ask::<bool>("write tryLock rwlock-5").await);
    reader.unlock().await.unwrap();
    assert!(!other.ask::<bool>("write tryLock rwlock-5").await);
    java.tell("read unlock rwlock-5").await;
    assert!(other.ask::<bool>("write tryLock rwlock-5").await);
    other.tell("write unlock rwlock-5").await;
}

/// Redisson's downgrade publishes nothing, so our reader enters when it next asks.
#[tokio::test]
async fn javas_downgrade_lets_our_readers_in() {
    let redis = shared_redis();
    let java = redis.thread("rwlock-6");
    let keeper = redis.keeper().await;

    // Redisson downgrades by acquiring the read lock, and then releasing the write lock.
    java.tell("write lock rwlock-6 60000").await;
    java.tell("read lock rwlock-6 60000").await;
    let lock = handle(&keeper, "rwlock-6");
    for busy in [lock.try_read().await.err(), lock.try_write().await.err()] {
        assert_matches!(busy, Some(Error::Busy { .. }));
    }

    let reading = lock.clone().polling(Polling::every(seconds(1)));
    let waiting = tokio::spawn(async move { reading.read().await });
    wait_until("the reader", SOON, async || keeper.stats().waiting == 1).await;

    java.tell("write unlock rwlock-6").await;
    let guard = soon("a read lock by a retry", waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();

    assert_matches!(lock.try_write().await, Err(Error::Busy { .. }), "Java still reads");
    java.tell("read unlock rwlock-6").await;
    lock.try_write().await.expect("nobody is in").unlock().await.unwrap();
}

#[tokio::test]
async fn a_reader_becomes_the_writer_when_java_has_gone() {
    let redis = shared_redis();
    let java = redis.thread("rwlock-7");
    let keeper = redis.keeper().await;

    java.tell("read lock rwlock-7 60000").await;
    let guard = handle(&keeper, "rwlock-7").read().await.unwrap();
    let (guard, error) = guard.try_upgrade().await.expect_err("Java reads too").into_parts();
    assert_matches!(error, Error::Busy { .. });

    java.tell("read unlock rwlock-7").await;
    let writer = guard.try_upgrade().await.unwrap();
    assert!(java.ask::<bool>("write isLocked rwlock-7").await);
    assert!(!java.ask::<bool>("read tryLock rwlock-7").await);

    writer.unlock().await.unwrap();
    assert!(java.ask::<bool>("read tryLock rwlock-7").await);
    java.tell("read unlock rwlock-7").await;
}

#[tokio::test]
async fn force_from_either_side() {
    let redis = shared_redis();
    let java = redis.thread("rwlock-8");
    let other = redis.thread("rwlock-8-other");
    let keeper = redis.keeper().await;
    let lock = keeper.rwlock("rwlock-8").lease(Lease::renewed(seconds(3)));

    // Java removes our writer by force, and then our reader. A forced unlock of the other mode does nothing.
    let writer = lock.write().await.unwrap();
    assert!(!java.ask::<bool>("read forceUnlock rwlock-8").await, "nobody reads");
    assert!(java.ask::<bool>("write forceUnlock rwlock-8").await);
    soon("the loss to be noticed", writer.lost()).await;

    let reader = lock.read().await.unwrap();
    assert!(!java.ask::<bool>("write forceUnlock rwlock-8").await, "nobody writes");
    assert!(java.ask::<bool>("read forceUnlock rwlock-8").await);
    soon("the loss to be noticed", reader.lost()).await;

    // We remove Java's writer by force, which wakes Java's reader.
    java.tell("write lock rwlock-8 60000").await;
    let waiting = other.start("read lock rwlock-8 60000");
    redis.wait_for_waiters("read", "rwlock-8", 1).await;
    redis.wait_until_asleep("rwlock-8-other").await;

    assert!(keeper.force_unlock("rwlock-8").await.unwrap());
    soon("a wake-up of Java", waiting.value::<String>()).await;
    let rejected = java.attempt("write unlock rwlock-8").await.unwrap_err();
    assert!(rejected.0.starts_with("IllegalMonitorStateException"), "{rejected}");
    other.tell("read unlock rwlock-8").await;
}

/// A live reader of one side must not keep a dead one of the other alive.
#[tokio::test]
async fn a_dead_reader_is_forgotten_beside_a_live_one() {
    let keeper = shared_redis().keeper().await;

    assert_javas_dead_reader_expires(&keeper).await;
    assert_our_dead_reader_expires(&keeper).await;
}

async fn assert_javas_dead_reader_expires(keeper: &Keeper) {
    let redis = shared_redis();
    let doomed_java = redis.another_java();
    doomed_java.thread("dead").tell("read lock rwlock-9").await;
    let renewed = Lease::renewed(seconds(3));
    let live_reader = keeper.rwlock("rwlock-9").lease(renewed).read().await.unwrap();

    // Java's hold expires, although we keep renewing ours.
    doomed_java.kill();
    wait_until("the end of Java's read hold", SOON, async || {
        let found = keeper.inspect("rwlock-9").await.unwrap();
        let is_live = |holder: &lockkeeper::Holder| holder.time_left.is_none_or(|left| left > Duration::ZERO);
        let live: Vec<_> = found.holders.into_iter().filter(is_live).collect();
        if live.len() == 1 { Ok(()) } else { Err(live) }
    })
    .await;

    live_reader.unlock().await.unwrap();
    let java = redis.thread("rwlock-9");
    assert!(
        java.ask::<bool>("write tryLock rwlock-9").await,
        "the dead reader keeps no writer out"
    );
    java.tell("write unlock rwlock-9").await;
}

async fn assert_our_dead_reader_expires(keeper: &Keeper) {
    let redis = shared_redis();
    let live_java = redis.another_java();
    live_java.thread("live").tell("read lock rwlock-9").await;
    let mut doomed_rust = redis.another_rust(&["read:rwlock-9".to_owned()]).await;
    doomed_rust.kill().unwrap();

    // Java's reader keeps our writer out for four seconds, which is twice the dead reader's lease.
    let timed_out = handle(keeper, "rwlock-9").max_wait(seconds(4)).write().await;
    assert_matches!(timed_out, Err(Error::TimedOut { .. }));

    // The writer may still have to wait: old Redisson versions keep the dead reader for one more watchdog timeout
    // of three seconds.
    live_java.thread("live").tell("read unlock rwlock-9").await;
    let lock = handle(keeper, "rwlock-9");
    let writer = soon("a writer past a dead reader", lock.write()).await.unwrap();
    writer.unlock().await.unwrap();
}

#[tokio::test]
async fn locks_of_the_other_kind_are_reported_as_such() {
    let redis = shared_redis();
    let java = redis.thread("rwlock-10");
    let keeper = redis.keeper().await;

    // Java holds a mutex, and our read-write lock rejects the key. Redisson's own would enter.
    java.tell("mutex lock rwlock-10 60000").await;
    let lock = handle(&keeper, "rwlock-10");
    for rejected in [lock.try_read().await.err(), lock.try_write().await.err()] {
        assert_matches!(
            rejected,
            Some(Error::WrongKind { .. }),
            "{rejected:?}: Java's would come in"
        );
    }

    // Java holds a read lock, and our mutex rejects the key.
    java.tell("mutex unlock rwlock-10").await;
    java.tell("read lock rwlock-10 60000").await;
    let rejected = keeper.mutex("rwlock-10").try_lock().await;
    assert_matches!(rejected, Err(Error::WrongKind { .. }));
    java.tell("read unlock rwlock-10").await;
}

/// Readers and writers of both sides make progress, although Redisson ignores our registrations of waiters.
#[tokio::test]
async fn nobody_is_starved_by_the_other_side() {
    const ROUNDS: usize = 20;
    let redis = shared_redis();
    let keeper = redis.keeper().await;

    let mut java_tasks = Vec::new();
    for (number, kind) in ["write", "read", "read"].into_iter().enumerate() {
        java_tasks.push(tokio::spawn(async move {
            let java = redis.thread(&format!("rwlock-11-{number}"));
            for _ in 0..ROUNDS {
                java.tell(format!("{kind} lock rwlock-11")).await;
                java.tell(format!("{kind} unlock rwlock-11")).await;
            }
        }));
    }

    let lock = keeper.rwlock("rwlock-11").lease(Lease::renewed(seconds(3)));
    for _ in 0..ROUNDS {
        let writer = soon("a turn of our writer", lock.write()).await.unwrap();
        tokio::time::sleep(ms(1)).await;
        writer.unlock().await.unwrap();

        let reader = soon("a turn of our reader", lock.read()).await.unwrap();
        reader.unlock().await.unwrap();
    }

    for task in java_tasks {
        // A reader that misses the Java writer's message sleeps until that writer's lease expires.
        let ended = tokio::time::timeout(LONG, task).await;
        ended.expect("an end of Java's rounds").unwrap();
    }
    redis
        .wait_for_subscribers(&key("redisson_rwlock", "rwlock-11"), 0)
        .await;
}
