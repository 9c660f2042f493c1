//! `RLock` and the mutex.
//!
//! Java's requests are `KIND lock NAME [LEASE]` and `KIND tryLock NAME [WAIT [LEASE]]`, with times in milliseconds.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Lease, Unlocked};
use lockkeeper_interop::redisson;
use lockkeeper_testkit::wait_until;
use redis::cmd;

use super::redis_with_java::{LONG, SOON, key, ms, owner_id_of, shared_redis, soon};

fn channel(name: &str) -> String {
    key("redisson_lock__channel", name)
}

/// Names with and without Redis hash tags (`{..}`), from which Redisson derives its channels in different ways.
const NAMES: [&str; 4] = ["wake:plain", "{wake}:tag", "wake:{in}:the:{middle}", "größe/日本"];

#[tokio::test]
async fn rust_waits_and_is_woken_by_java() {
    let redis = shared_redis();
    let java = redis.thread("mutex-3");
    let keeper = redis.keeper().await;

    for name in NAMES {
        java.tell(format!("mutex lock {name}-r 60000")).await;
        let mutex = keeper.mutex(format!("{name}-r")).lease(Lease::fixed(LONG));
        let waiting = tokio::spawn(async move { mutex.lock().await });
        redis.wait_for_subscribers(&channel(&format!("{name}-r")), 1).await;
        assert!(!waiting.is_finished());

        java.tell(format!("mutex unlock {name}-r")).await;
        let guard = soon("a grant by Java's message", waiting).await.unwrap().unwrap();
        guard.unlock().await.unwrap();
    }
}

#[tokio::test]
async fn java_waits_and_is_woken_by_rust() {
    let redis = shared_redis();
    let java = redis.thread("mutex-4");
    let keeper = redis.keeper().await;

    for (round, name) in NAMES.into_iter().enumerate() {
        let mutex = keeper.mutex(format!("{name}-j")).lease(Lease::fixed(LONG));
        let guard = mutex.lock().await.unwrap();
        let waiting = java.start(format!("mutex lock {name}-j"));
        redis.wait_for_subscribers(&channel(&format!("{name}-j")), 1).await;
        assert!(waiting.is_under_way());

        // We release explicitly and by a drop, in turns.
        if round % 2 == 0 {
            guard.unlock().await.unwrap();
        } else {
            drop(guard);
        }
        soon("a grant by our message", waiting.value::<String>()).await;
        java.tell(format!("mutex unlock {name}-j")).await;
    }
}

#[tokio::test]
async fn java_waits_for_a_detached_hold_and_notices_its_shorter_lease_after_a_resume() {
    let redis = shared_redis();
    let java = redis.thread("mutex-detached");
    let mutex = redis.keeper().await.mutex("detached").lease(Lease::fixed(ms(1_000)));
    let guard = mutex.clone().lease(Lease::fixed(LONG)).lock().await.unwrap();
    let detached = guard.detach_with_note(10 * LONG, "a note").await.unwrap();

    let waiting = java.start("mutex lock detached");
    redis.wait_for_subscribers(&channel("detached"), 1).await;
    redis.wait_until_asleep("mutex-detached").await;
    mutex.extend(&detached, 10 * LONG).await.unwrap();
    assert!(waiting.is_under_way());

    mutex.resume(&detached).await.unwrap().leave_to_expire().unwrap();
    soon("a grant after the expiry", waiting.value::<String>()).await;
    java.tell("mutex unlock detached").await;
}

#[tokio::test]
async fn re_entry_counts_agree() {
    let redis = shared_redis();
    let java = redis.thread("mutex-5");
    let other = redis.thread("mutex-5-other");
    let keeper = redis.keeper().await;
    let mutex = keeper.mutex("mutex-5");

    for count in 1..=3_u64 {
        java.tell("mutex lock mutex-5 60000").await;
        assert_eq!(java.ask::<u64>("mutex getHoldCount mutex-5").await, count);
        let found = keeper.inspect("mutex-5").await.unwrap();
        assert_eq!(found.kind, Some(lockkeeper::ObjectKind::Mutex));
        assert_eq!(found.holders.len(), 1);
        assert_eq!(found.holders[0].holds, count);
        assert_eq!(found.holders[0].owner, owner_id_of(&java).await);
    }

    // Only the third unlock frees the lock.
    for _ in 0..2 {
        java.tell("mutex unlock mutex-5").await;
        assert_matches!(mutex.try_lock().await, Err(Error::Busy { .. }));
    }
    java.tell("mutex unlock mutex-5").await;
    assert!(!keeper.inspect("mutex-5").await.unwrap().is_held());

    // Lockkeeper counts re-entry locally. Java sees one hold until the last guard is released.
    let scope = lockkeeper::Scope::new();
    let guard = scope.lock(&mutex).await.unwrap();
    let again = scope.lock(&mutex).await.unwrap();
    let holds: u64 = redis.server.query(cmd("HGET").arg("mutex-5").arg(guard.owner())).await;
    assert_eq!(holds, 1);

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::StillHeld);
    assert!(!other.ask::<bool>("mutex tryLock mutex-5").await);
    assert_eq!(again.unlock().await.unwrap(), Unlocked::Freed);
    assert!(other.ask::<bool>("mutex tryLock mutex-5").await);
    other.tell("mutex unlock mutex-5").await;
}

/// Beside the owner's field, our hold stores a second one in the lock's hash: the grant record, with its tokens.
///
/// Redisson writes no such field, and must cope with it.
#[tokio::test]
async fn the_grant_record_does_not_disturb_java() {
    let redis = shared_redis();
    let java = redis.thread("mutex-record");
    let keeper = redis.keeper().await;
    let fields = async || redis.server.query::<u64>(cmd("HLEN").arg("mutex-record")).await;

    let mutex = keeper.mutex("mutex-record").lease(Lease::fixed(LONG));
    let guard = mutex.lock().await.unwrap();
    assert_eq!(fields().await, 2);
    assert!(java.ask::<bool>("mutex isLocked mutex-record").await);
    assert_eq!(java.ask::<u64>("mutex getHoldCount mutex-record").await, 0);
    for kind in ["mutex", "fair"] {
        assert!(!java.ask::<bool>(format!("{kind} tryLock mutex-record")).await);
    }

    // A forced unlock removes both fields, and the late release of the former holder leaves Java's hold alone.
    assert!(java.ask::<bool>("mutex forceUnlock mutex-record").await);
    assert!(java.ask::<bool>("mutex tryLock mutex-record").await);
    assert!(guard.unlock().await.is_err());
    assert_eq!(fields().await, 1);
    java.tell("mutex unlock mutex-record").await;

    // A Redisson reader enters any hash without a `mode` field, even our mutex. Its release takes every numeric
    // field for a count of holds, and loops that often. A grant record that was one huge number would hang it.
    let _guard = mutex.lock().await.unwrap();
    assert!(java.ask::<bool>("read tryLock mutex-record").await);
    java.tell("read unlock mutex-record").await;
}

#[tokio::test]
async fn remaining_times_agree() {
    let redis = shared_redis();
    let java = redis.thread("mutex-6");
    let keeper = redis.keeper().await;

    // Asserts that our reading of the lease lies between two of Java's, and returns the last one in milliseconds.
    let agreed_time_left = async || -> u64 {
        let before: u64 = java.ask("mutex remainTimeToLive mutex-6").await;
        let found = keeper.inspect("mutex-6").await.unwrap();
        let left = found.holders[0].time_left.expect("a lease").as_millis();
        let after: u64 = java.ask("mutex remainTimeToLive mutex-6").await;
        let left = u64::try_from(left).unwrap();
        assert!((after..=before).contains(&left), "{before} {left} {after}");
        after
    };

    // Java holds for 40 seconds, and re-enters with 50. The lower bound of 20 seconds is just generous.
    java.tell("mutex lock mutex-6 40000").await;
    assert!((20_000..=40_000).contains(&agreed_time_left().await));
    java.tell("mutex lock mutex-6 50000").await;
    assert!(
        (40_001..=50_000).contains(&agreed_time_left().await),
        "a re-entry sets the lease"
    );
    java.tell("mutex unlock mutex-6").await;
    java.tell("mutex unlock mutex-6").await;

    // We hold for 40 seconds, and extend to 60.
    let mutex = keeper.mutex("mutex-6").lease(Lease::fixed(Duration::from_secs(40)));
    let guard = mutex.lock().await.unwrap();
    let left = agreed_time_left().await;
    assert!((20_000..=40_000).contains(&left));
    assert!(
        guard.remaining() <= ms(left),
        "our deadline is not after the key's expiry"
    );

    guard.extend(LONG).await.unwrap();
    assert!((40_001..=60_000).contains(&agreed_time_left().await));

    guard.unlock().await.unwrap();
    // `-2` stands for a key that does not exist.
    assert_eq!(java.ask::<i64>("mutex remainTimeToLive mutex-6").await, -2);
}

#[tokio::test]
async fn java_frees_ours_by_force() {
    let redis = shared_redis();
    let java = redis.thread("mutex-7");
    let keeper = redis.keeper().await;

    // A holder with a renewed lease notices at its next renewal.
    let renewed = keeper.mutex("mutex-7").lease(Lease::renewed(Duration::from_secs(3)));
    let guard = renewed.lock().await.unwrap();

    assert!(java.ask::<bool>("mutex forceUnlock mutex-7").await);
    assert!(!java.ask::<bool>("mutex forceUnlock mutex-7").await);
    soon("the loss to be noticed", guard.lost()).await;
    assert_matches!(guard.state(), HoldState::Lost(_));
    assert_matches!(guard.unlock().await, Err(Error::Lost { .. }));

    // A holder with a fixed lease notices at its next request. Our waiter is woken.
    let fixed = keeper.mutex("mutex-7").lease(Lease::fixed(LONG));
    let guard = fixed.lock().await.unwrap();
    let other = redis.keeper().await;
    let waiting = tokio::spawn(async move { other.mutex("mutex-7").lock().await });
    redis.wait_for_subscribers(&channel("mutex-7"), 1).await;

    assert!(java.ask::<bool>("mutex forceUnlock mutex-7").await);
    let next = soon("a grant by Java's message", waiting).await.unwrap().unwrap();
    lockkeeper_testkit::assert_lost!(guard.unlock().await, lockkeeper::LossReason::GoneOnServer);
    assert!(next.token().get() > 0);
    next.unlock().await.unwrap();
}

#[tokio::test]
async fn we_free_javas_by_force() {
    let redis = shared_redis();
    let java = redis.thread("mutex-8");
    let other = redis.thread("mutex-8-other");
    let keeper = redis.keeper().await;

    java.tell("mutex lock mutex-8 60000").await;
    let waiting = other.start("mutex lock mutex-8");
    redis.wait_for_subscribers(&channel("mutex-8"), 1).await;

    assert!(keeper.force_unlock("mutex-8").await.unwrap());
    soon("a grant by our message", waiting.value::<String>()).await;

    let rejected = java.attempt("mutex unlock mutex-8").await.unwrap_err();
    assert!(rejected.0.starts_with("IllegalMonitorStateException"), "{rejected}");
    other.tell("mutex unlock mutex-8").await;
}

#[tokio::test]
async fn tokens_rise_over_holds_of_java() {
    let redis = shared_redis();
    let java = redis.thread("mutex-9");
    let keeper = redis.keeper().await;
    let mutex = keeper.mutex("mutex-9");

    let mut last = 0;
    for _ in 0..5 {
        let guard = mutex.lock().await.unwrap();
        assert!(guard.token().get() > last, "{} after {last}", guard.token());
        last = guard.token().get();
        guard.unlock().await.unwrap();

        java.tell("mutex lock mutex-9").await;
        java.tell("mutex unlock mutex-9").await;
    }
}

#[tokio::test]
async fn many_wait_on_both_sides_and_each_gets_its_turn() {
    let redis = shared_redis();
    let java = redis.thread("mutex-10");
    let keeper = redis.keeper().await;
    java.tell("mutex lock mutex-10 60000").await;

    // Five Java threads wait, each with its unlock lined up behind its lock. So do five callers of ours.
    let names: Vec<String> = (0..5).map(|number| format!("mutex-10-{number}")).collect();
    let threads: Vec<_> = names.iter().map(|name| redis.thread(name)).collect();
    let mut theirs = Vec::new();
    for thread in &threads {
        let lock = thread.start("mutex lock mutex-10 60000");
        let unlock = thread.start("mutex unlock mutex-10");
        theirs.push((lock, unlock));
    }

    let mut ours = Vec::new();
    for _ in 0..5 {
        let mutex = keeper.mutex("mutex-10").lease(Lease::fixed(LONG));
        ours.push(tokio::spawn(async move {
            mutex.lock().await.unwrap().unlock().await.unwrap()
        }));
    }

    // One subscription in each process, however many wait in it.
    redis.wait_for_subscribers(&channel("mutex-10"), 2).await;

    java.tell("mutex unlock mutex-10").await;
    for (lock, unlock) in theirs {
        soon("a turn of Java's", lock.value::<String>()).await;
        soon("its end", unlock.value::<String>()).await;
    }
    for waiter in ours {
        soon("a turn of ours", waiter).await.unwrap();
    }

    redis.wait_for_subscribers(&channel("mutex-10"), 0).await;
}

#[tokio::test]
async fn a_key_of_another_kind_is_reported_as_such() {
    let redis = shared_redis();
    let java = redis.thread("mutex-11");
    let keeper = redis.keeper().await;

    let () = redis.server.query(cmd("SET").arg("mutex-11").arg("a value")).await;

    let locked = keeper.mutex("mutex-11").try_lock().await;
    assert_matches!(locked, Err(Error::WrongKind { .. }));

    let failed = java.attempt("mutex tryLock mutex-11").await.unwrap_err();
    assert!(failed.0.contains("WRONGTYPE"), "{failed}");

    let forced = keeper.force_unlock("mutex-11").await;
    assert_matches!(forced, Err(Error::WrongKind { .. }));
}

/// Redisson's unlock writes a helper key, its "unlock latch". Version 3 leaves these keys until they expire.
#[tokio::test]
async fn unlock_latches_do_not_disturb() {
    const ROUNDS: usize = 50;
    let redis = shared_redis();
    let java = redis.thread("mutex-12");
    let keeper = redis.keeper().await;

    for _ in 0..ROUNDS {
        java.tell("mutex lock mutex-12").await;
        java.tell("mutex unlock mutex-12").await;
    }

    let latches = async || -> usize {
        let keys = redis.server.keys().await;
        keys.iter()
            .filter(|key| key.starts_with("redisson_unlock_latch:{mutex-12}"))
            .count()
    };
    if redisson::leaves_latches() {
        assert_eq!(latches().await, ROUNDS);
    } else {
        wait_until("the last latch to go", SOON, async || latches().await == 0).await;
    }

    let before = latches().await;
    let found = keeper.inspect("mutex-12").await.unwrap();
    assert_eq!(found.kind, None);
    assert_eq!(found.holders.len(), 0);

    let guard = keeper.mutex("mutex-12").lock().await.unwrap();
    let found = keeper.inspect("mutex-12").await.unwrap();
    assert_eq!(found.holders[0].owner, guard.owner());
    guard.unlock().await.unwrap();

    assert_eq!(latches().await, before, "we neither make nor remove any");
}
