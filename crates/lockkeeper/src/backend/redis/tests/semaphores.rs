//! Latch and semaphores in Redisson's layout, step by step, and on an out-of-memory server.
//!
//! Each is a number under its name: the count, or the available permits. A semaphore with leases also has the sorted
//! set `{name}:timeout`, with the id and expiry of each held permit. An operation that sets or removes such an object
//! replies 1 if it did so, and 0 otherwise. A count-down replies with the new count.

use std::assert_matches;
use std::collections::BTreeSet;

use super::*;
use crate::backend::recipes::stored::NEVER;
use crate::base::kind::ObjectKind;
use crate::engine::{Action, Busy, COUNTING_SEMAPHORE, Cause, LATCH, ObjectSpec, Operation, Outcome, SEMAPHORE};
use crate::error::Refusal;

fn of(kind: &'static ObjectSpec, name: &str) -> Arc<Target> {
    Arc::new(Target::new(kind, Name::new(name).unwrap()))
}

async fn operate(redis: &EngineOnRedis, target: &Arc<Target>, action: Action) -> Outcome {
    operate_as(redis, target, action, owner()).await
}

async fn operate_as(redis: &EngineOnRedis, target: &Arc<Target>, action: Action, idempotency_key: Owner) -> Outcome {
    let operation = Operation::new(target, action, &idempotency_key);
    redis.perform(operation).await.unwrap().reply
}

/// Creates `count` unique permit ids.
fn ids(count: u32) -> Owner {
    crate::base::owner::OwnerSource::new().next_permits(count)
}

/// The owner's permit ids as Redis stores them: 16 bytes each, instead of 32 hex digits.
fn bytes(owner: &Owner) -> BTreeSet<Vec<u8>> {
    let byte = |id: &str, place: usize| u8::from_str_radix(&id[place..place + 2], 16).unwrap();
    owner
        .permits()
        .map(|id| (0..32).step_by(2).map(|place| byte(id, place)).collect())
        .collect()
}

/// An acquire on a counting semaphore.
fn taking(target: &Arc<Target>, owner: &Owner, permits: u32) -> Acquire {
    Acquire {
        permits,
        ..asking(target, owner)
    }
}

/// The number that is stored under the target's name.
async fn stored(redis: &EngineOnRedis, target: &Target) -> String {
    redis.ask(&["GET", target.name.as_str()]).await
}

fn set(permits: u64) -> Action {
    Action::TrySetPermits { permits, life_ms: None }
}

fn add(permits: i64) -> Action {
    Action::AddPermits {
        permits,
        if_there: false,
    }
}

#[test(wire)]
async fn a_latch_publishes_zero_only_when_it_reaches_zero() {
    let redis = EngineOnRedis::new().await;
    let mut messages_seen = Subscriber::new(&redis).await;
    for (name, channel) in [
        ("x", "redisson_countdownlatch__channel__{x}"),
        // Redisson adds braces whatever the name has.
        ("{orders}:42", "redisson_countdownlatch__channel__{{orders}:42}"),
    ] {
        let target = of(&LATCH, name);
        assert_eq!(operate(&redis, &target, Action::SetCount(2)).await, Outcome::Number(1));
        assert_eq!(messages_seen.received(&redis).await, [published(channel, "1")]);

        // A latch that is set cannot be set again. A count-down that leaves it closed publishes nothing.
        assert_eq!(operate(&redis, &target, Action::SetCount(9)).await, Outcome::Number(0));
        assert_eq!(operate(&redis, &target, Action::CountDown).await, Outcome::Number(1));
        assert_eq!(redis.ask::<String>(&["GET", name]).await, "1");
        assert_eq!(redis.ask::<i64>(&["PTTL", name]).await, -1, "as Redisson leaves it");
        assert_eq!(messages_seen.received(&redis).await, []);

        let last = owner();
        for _ in 0..2 {
            // The retry of the last count-down neither counts nor signals.
            let down = operate_as(&redis, &target, Action::CountDown, last.clone()).await;
            assert_eq!(down, Outcome::Number(0));
        }
        assert_eq!(messages_seen.received(&redis).await, [published(channel, "0")]);
        assert!(!redis.ask::<bool>(&["EXISTS", name]).await);

        // An open latch is neither counted down nor removed.
        assert_eq!(operate(&redis, &target, Action::CountDown).await, Outcome::Number(0));
        assert_eq!(operate(&redis, &target, Action::RemoveLatch).await, Outcome::Number(0));
        assert_eq!(messages_seen.received(&redis).await, []);
        assert!(!redis.ask::<bool>(&["EXISTS", name]).await, "no key below zero");

        // Setting and removing each publish 1.
        operate(&redis, &target, Action::SetCount(3)).await;
        assert_eq!(operate(&redis, &target, Action::RemoveLatch).await, Outcome::Number(1));
        assert_eq!(
            messages_seen.received(&redis).await,
            [published(channel, "1"), published(channel, "1")]
        );
    }

    for key in redis.server.keys().await {
        assert_ne!(redis.ask::<i64>(&["PTTL", &key]).await, -1, "{key} never ends");
    }
}

/// The test vector for Redisson's `RSemaphore`.
#[test(wire)]
async fn the_counting_semaphore_is_a_number_and_publishes_each_new_value() {
    let redis = EngineOnRedis::new().await;
    let mut messages_seen = Subscriber::new(&redis).await;
    let target = of(&COUNTING_SEMAPHORE, "x");
    let channel = "redisson_sc:{x}";

    operate(&redis, &target, add(5)).await;
    assert_eq!(stored(&redis, &target).await, "5");
    assert_eq!(messages_seen.received(&redis).await, [published(channel, "5")]);

    // An acquire and its retry take two permits.
    let taker = owner();
    let take_two = taking(&target, &taker, 2);
    for _ in 0..2 {
        redis.granted(&take_two).await;
        assert_eq!(stored(&redis, &target).await, "3", "a retry takes nothing more");
    }

    // An addition and its retry add one permit.
    let idempotency_key = owner();
    for _ in 0..2 {
        operate_as(&redis, &target, add(1), idempotency_key.clone()).await;
    }
    assert_eq!(stored(&redis, &target).await, "4");
    assert_eq!(messages_seen.received(&redis).await, [published(channel, "4")]);

    assert_eq!(operate(&redis, &target, Action::DrainPermits).await, Outcome::Number(4));
    assert_eq!(stored(&redis, &target).await, "0");

    // Values below one are not published, because Redisson's listener cannot handle them.
    operate(&redis, &target, add(-3)).await;
    operate(&redis, &target, add(2)).await;
    assert_eq!(stored(&redis, &target).await, "-1");
    assert_eq!(messages_seen.received(&redis).await, []);

    // A release revokes the taker's owner id and returns its two permits, only once.
    assert_ne!(redis.release(&target, &taker).await.unwrap(), Released::NotThere);
    assert_eq!(stored(&redis, &target).await, "1");
    redis.release(&target, &taker).await.unwrap();
    assert_eq!(stored(&redis, &target).await, "1");
    assert_eq!(messages_seen.received(&redis).await, [published(channel, "1")]);

    assert_revoked_owner_misses_the_free_permit(&redis, take_two).await;
    assert_early_release_revokes_its_owner(&redis, &target).await;
    assert_adding_keeps_the_ttl(&redis).await;
}

/// Sends the acquire of a revoked owner id again, now for the one permit that is free.
async fn assert_revoked_owner_misses_the_free_permit(redis: &EngineOnRedis, mut revoked: Acquire) {
    revoked.permits = 1;
    assert_eq!(redis.acquire(&revoked).await, Ok(Acquired::Busy(Busy::until(None))));
}

/// A release overtakes the acquire that it undoes. That acquire must leave the one free permit alone.
async fn assert_early_release_revokes_its_owner(redis: &EngineOnRedis, target: &Arc<Target>) {
    let revoked = owner();
    assert_eq!(redis.release(target, &revoked).await, Ok(Released::NotThere));

    let late = taking(target, &revoked, 1);
    assert_eq!(redis.acquire(&late).await, Ok(Acquired::Busy(Busy::until(None))));
    assert_eq!(stored(redis, target).await, "1");
}

/// From Redis 7.2 on, `WAIT` counts a silent replica unless its connection has written.
#[test(wire)]
async fn the_retry_of_a_counting_semaphores_acquire_writes() {
    let redis = EngineOnRedis::new().await;
    let target = of(&COUNTING_SEMAPHORE, "x");
    operate(&redis, &target, add(5)).await;
    let take_two = taking(&target, &owner(), 2);
    redis.granted(&take_two).await;
    let changes = async || {
        let info: redis::InfoDict = redis.ask(&["INFO", "persistence"]).await;
        info.get::<u64>("rdb_changes_since_last_save").unwrap()
    };

    let before = changes().await;
    redis.granted(&take_two).await;

    assert!(changes().await > before);
}

async fn assert_adding_keeps_the_ttl(redis: &EngineOnRedis) {
    let target = of(&COUNTING_SEMAPHORE, "y");
    let set_for_a_minute = Action::TrySetPermits {
        permits: 1,
        life_ms: Some(60_000),
    };
    assert_eq!(operate(redis, &target, set_for_a_minute).await, Outcome::Number(1));

    operate(redis, &target, add(1)).await;
    assert!(redis.ask::<i64>(&["PTTL", "y"]).await > 50_000);
}

/// The test vector for Redisson's expirable semaphore. Redisson publishes the number of released permits, and we
/// publish the number available.
#[test(timed)]
async fn leased_permits_are_kept_as_redisson_keeps_them() {
    let redis = EngineOnRedis::new().await;
    let mut messages_seen = Subscriber::new(&redis).await;
    let target = of(&SEMAPHORE, "s");
    let channel = "redisson_sc:{s}";

    assert_eq!(operate(&redis, &target, set(3)).await, Outcome::Number(1));
    assert_eq!(operate(&redis, &target, set(9)).await, Outcome::Number(0));
    assert_eq!(messages_seen.received(&redis).await, [published(channel, "3")]);

    let short = ids(1);
    redis.granted(&Acquire::new(&target, &short, 1_000)).await;
    assert_eq!(stored(&redis, &target).await, "2");

    // Redisson takes the other two permits, without an expiry. A further caller must wait for the short one.
    let java = take_two_as_redisson(&redis).await;
    let left = redis.busy_as(&target, &ids(1)).await;
    assert!(left.is_some_and(|left| (1..=1_000).contains(&left)), "{left:?}");

    // The next acquire succeeds once the short permit has expired.
    let next = ids(1);
    let granted = wait_until("the end of the short one", LONG_TIMEOUT, async || {
        matches!(
            redis.acquire(&Acquire::new(&target, &next, 30_000)).await,
            Ok(Acquired::Granted { .. })
        )
    });
    granted.await;
    assert_eq!(stored(&redis, &target).await, "0");
    assert_eq!(
        messages_seen.received(&redis).await,
        [published(channel, "1")],
        "expired permits are reported"
    );

    assert_set_of_held_permits(&redis, &bytes(&java) | &bytes(&next)).await;

    // Only one of the remaining permits expires, in 30 seconds.
    let left = redis.busy_as(&target, &ids(1)).await;
    assert!(left.is_some_and(|left| left > 25_000 && left <= 30_000), "{left:?}");

    // Only the release of a permit that is still held returns one.
    assert_eq!(redis.release(&target, &short).await, Ok(Released::NotThere));
    assert_matches!(redis.release(&target, &next).await, Ok(Released::Freed { .. }));
    assert_eq!(redis.release(&target, &next).await, Ok(Released::NotThere));
    assert_eq!(stored(&redis, &target).await, "1");
    assert_eq!(messages_seen.received(&redis).await, [published(channel, "1")]);

    acquire_and_delete_a_permit(&redis, &target).await;
    assert_two_permits_are_held_without_expiry(&redis, &target).await;

    // Releasing those two publishes the available count, which lacks the deleted permit.
    assert_matches!(redis.release(&target, &java).await, Ok(Released::Freed { .. }));
    assert_eq!(stored(&redis, &target).await, "2");
    assert_eq!(messages_seen.received(&redis).await, [published(channel, "2")]);
}

/// Takes two permits of "s" that never expire, with Redisson's commands. Returns their ids.
async fn take_two_as_redisson(redis: &EngineOnRedis) -> Owner {
    let java = ids(2);
    for id in bytes(&java) {
        let mut command = redis::cmd("ZADD");
        command.arg("{s}:timeout").arg(NEVER).arg(id);
        let _: u64 = redis.server.query(&command).await;
    }
    let _: i64 = redis.ask(&["DECRBY", "s", "2"]).await;
    java
}

/// Asserts that the sorted set of "s" has exactly these ids, and no TTL.
async fn assert_set_of_held_permits(redis: &EngineOnRedis, expected: BTreeSet<Vec<u8>>) {
    let mut command = redis::cmd("ZRANGE");
    let mut members: Vec<Vec<u8>> = redis.server.query(command.arg("{s}:timeout").arg(0).arg(-1)).await;
    members.sort();
    assert_eq!(members, expected.into_iter().collect::<Vec<_>>(), "ids are raw bytes");

    let ttl: i64 = redis.ask(&["PTTL", "{s}:timeout"]).await;
    assert_eq!(ttl, -1, "the set has no TTL, because the number has none");
}

/// Leaves one permit fewer available, without a holder that could expire.
async fn acquire_and_delete_a_permit(redis: &EngineOnRedis, target: &Arc<Target>) {
    redis.granted(&Acquire::new(target, &ids(1), 30_000)).await;

    // This score is above every real expiry, and below `NEVER`.
    let below_never = "900000000000000";
    let _: i64 = redis.ask(&["ZREMRANGEBYSCORE", "{s}:timeout", "0", below_never]).await;
}

async fn assert_two_permits_are_held_without_expiry(redis: &EngineOnRedis, target: &Arc<Target>) {
    assert_eq!(redis.busy_as(target, &ids(1)).await, None, "no permit will expire");

    let inspection = redis.inspect(target).await;
    assert_eq!(inspection.kind, Some(ObjectKind::Semaphore));
    assert_eq!(inspection.holders.len(), 2);
    assert!(inspection.holders.iter().all(|holder| holder.time_left.is_none()));
}

#[test(wire)]
async fn any_next_step_reclaims_expired_permits() {
    let redis = EngineOnRedis::new().await;
    let target = of(&SEMAPHORE, "s");
    operate(&redis, &target, set(10)).await;
    let kept = ids(3);
    let ended = ids(3);
    redis.granted(&Acquire::new(&target, &kept, 30_000)).await;
    redis.granted(&Acquire::new(&target, &ended, 1)).await;

    // The count includes the three expired permits, while the stored number is still 10 - 3 - 3.
    wait_until("three have ended", LONG_TIMEOUT, async || {
        operate(&redis, &target, Action::CountPermits).await
            == Outcome::Permits {
                available: 7,
                acquired: 3,
            }
    })
    .await;
    assert_eq!(stored(&redis, &target).await, "4", "a read changes nothing");

    // A release returns its own three permits, and the three expired ones.
    let mut messages_seen = Subscriber::new(&redis).await;
    assert_eq!(
        redis.release(&target, &kept).await,
        Ok(Released::Freed { receivers: 1 })
    );
    assert_eq!(stored(&redis, &target).await, "10");
    assert_eq!(
        messages_seen.received(&redis).await,
        [published("redisson_sc:{s}", "10")]
    );

    assert_eq!(redis.release(&target, &ended).await, Ok(Released::NotThere));
    assert_eq!(stored(&redis, &target).await, "10", "never twice");
}

#[test(wire)]
async fn without_memory_nothing_new_is_taken_and_holders_continue() {
    let redis = EngineOnRedis::new().await;
    let target = of(&SEMAPHORE, "s");
    let counter = of(&COUNTING_SEMAPHORE, "c");
    operate(&redis, &target, set(5)).await;
    operate(&redis, &counter, set(5)).await;

    let held = ids(2);
    let taker = owner();
    redis.granted(&Acquire::new(&target, &held, 20_000)).await;
    redis.granted(&taking(&counter, &taker, 2)).await;

    let _: () = redis.ask(&["CONFIG", "SET", "maxmemory", "1"]).await;
    for refused in [
        redis.acquire(&Acquire::new(&target, &ids(1), 20_000)).await,
        redis.acquire(&asking(&counter, &owner())).await,
    ] {
        assert_matches!(&refused, Err(error) if matches!(error.cause, Cause::Refused(Refusal::OutOfMemory, _)));
    }

    assert_eq!(
        redis.renew(vec![renewing(&target, &held)]).await.unwrap(),
        [Ok(Renewed::Held)]
    );

    assert_matches!(redis.release(&target, &held).await, Ok(Released::Freed { .. }));
    assert_matches!(redis.release(&counter, &taker).await, Ok(Released::Freed { .. }));
    for name in ["s", "c"] {
        assert_eq!(redis.ask::<String>(&["GET", name]).await, "5", "{name}");
    }
}

#[test(wire)]
async fn a_number_is_reported_by_its_known_kind() {
    let redis = EngineOnRedis::new().await;
    let kind = async |name: &str| redis.inspect(&of(&COUNTING_SEMAPHORE, name)).await.kind;

    let _: () = redis.ask(&["SET", "java", "3"]).await;
    assert_eq!(kind("java").await, Some(ObjectKind::Number));

    operate(&redis, &of(&COUNTING_SEMAPHORE, "plain"), set(3)).await;
    operate(&redis, &of(&SEMAPHORE, "leased"), set(3)).await;
    operate(&redis, &of(&LATCH, "latch"), Action::SetCount(3)).await;
    assert_eq!(kind("plain").await, Some(ObjectKind::CountingSemaphore));
    assert_eq!(kind("leased").await, Some(ObjectKind::Semaphore));
    assert_eq!(kind("latch").await, Some(ObjectKind::Latch));

    let _: () = redis
        .ask(&["ZADD", "{java}:timeout", &NEVER.to_string(), "0123456789abcdef"])
        .await;
    assert_eq!(
        kind("java").await,
        Some(ObjectKind::Semaphore),
        "whichever client set it, permits are held"
    );
}

/// From mike-marcacci/node-redlock#64.
#[test(wire)]
async fn names_with_tags_keep_their_keys_together() {
    let redis = EngineOnRedis::new().await;
    let target = of(&SEMAPHORE, "{slots}:7");
    operate(&redis, &target, set(1)).await;
    redis.granted(&asking(&target, &ids(1))).await;

    let keys: BTreeSet<_> = redis.server.keys().await.into_iter().collect();
    assert!(keys.contains("{slots}:7"), "{keys:?}");
    assert!(keys.contains("{slots}:7:timeout"), "{keys:?}");
    assert!(keys.contains("lockkeeper_number:{slots}:7"), "{keys:?}");
    assert_eq!(target.channel(), "redisson_sc:{slots}:7");
}
