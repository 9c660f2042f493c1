//! The read-write lock against test vectors of Redisson's layout, with Redisson's re-entry written by hand.
//!
//! The lock is a hash with the field `mode` and a count of holds for each owner. Each read hold also has a key with its
//! own TTL, and the hash lasts as long as the longest. A reader's grant has the token 0.
//!
//! Also covers messages, cluster slots, out-of-memory servers, and the cost of renewals and of many readers.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::backend::recipes::samples;
use crate::engine::{Cause, READER, TicketRole, WRITER};

fn sides(name: &str) -> (Arc<Target>, Arc<Target>) {
    let side = |kind| Arc::new(Target::new(kind, Name::new(name).unwrap()));
    (side(&READER), side(&WRITER))
}

fn for_seconds(target: &Arc<Target>, owner: &Owner, seconds: u64) -> Acquire {
    Acquire::new(target, owner, seconds * 1_000)
}

impl EngineOnRedis {
    /// Asserts a TTL of `seconds`, or up to 3 s less.
    async fn assert_time_left_about(&self, key: &str, seconds: i64) {
        let left: i64 = self.ask(&["PTTL", key]).await;
        assert!((0..=3_000).contains(&(seconds * 1_000 - left)), "{key} has {left} ms");
    }

    async fn fields(&self, key: &str) -> BTreeMap<String, String> {
        self.ask(&["HGETALL", key]).await
    }

    /// Writes an owner's read hold with this `number` as Redisson does: a higher count and one more key.
    async fn read_again(&self, name: &str, owner: &Owner, number: u32, seconds: u64) {
        let holds: u32 = self.ask(&["HINCRBY", name, owner.as_str(), "1"]).await;
        assert_eq!(holds, number);
        let key = format!("{{{name}}}:{}:rwlock_timeout:{number}", owner.as_str());
        let ttl = (seconds * 1_000).to_string();
        self.ask::<()>(&["SET", &key, "1", "PX", &ttl]).await;
    }

    async fn assert_busy_for_about(&self, acquire: &Acquire, seconds: u64) {
        let answer = self.acquire(acquire).await;
        let Ok(Acquired::Busy(busy)) = answer else {
            panic!("{answer:?}")
        };
        let left = busy.time_left_ms.expect("a TTL");
        assert!((seconds * 1_000 - 3_000..=seconds * 1_000).contains(&left), "{left}");
    }
}

#[test(wire)]
async fn the_vectors_of_reading() {
    let redis = EngineOnRedis::new().await;
    let (read, write) = sides("rw");
    let a = owner();
    let b = owner();
    let key = |owner: &Owner, number: u32| format!("{{rw}}:{}:rwlock_timeout:{number}", owner.as_str());

    assert_eq!(redis.granted(&for_seconds(&read, &a, 10)).await, (0, 1));
    let wanted = [("mode", "read"), (a.as_str(), "1")].map(|(field, value)| (field.to_owned(), value.to_owned()));
    assert_eq!(redis.fields("rw").await, BTreeMap::from(wanted));
    assert_eq!(redis.ask::<String>(&["GET", &key(&a, 1)]).await, "1");
    redis.assert_time_left_about(&key(&a, 1), 10).await;
    redis.assert_time_left_about("rw", 10).await;

    // `a` re-enters for 5 s, and `b` reads for 20 s. The hash has the longest TTL, for which a writer must wait.
    redis.read_again("rw", &a, 2, 5).await;
    redis.granted(&for_seconds(&read, &b, 20)).await;
    redis.assert_time_left_about("rw", 20).await;
    redis
        .assert_busy_for_about(&asking(&write, &owner().writing()), 20)
        .await;

    assert_eq!(redis.release(&read, &b).await, FREED);
    redis.assert_time_left_about("rw", 10).await;

    // Release the second hold as Redisson would. The engine releases the first.
    redis.ask::<u64>(&["HINCRBY", "rw", a.as_str(), "-1"]).await;
    redis.ask::<u64>(&["DEL", &key(&a, 2)]).await;
    assert_eq!(redis.release(&read, &a).await, FREED);
    assert!(redis.server.keys().await.is_empty());
    assert_eq!(redis.release(&read, &a).await, Ok(Released::NotThere));
}

#[test(wire)]
async fn the_vectors_of_writing() {
    let redis = EngineOnRedis::new().await;
    let (read, write) = sides("rw");
    let a = owner();
    let b = owner();

    let (first, block) = redis.granted(&for_seconds(&write, &a.writing(), 30)).await;
    assert!(first > 0);
    assert_eq!(block, 1);
    let write_field = format!("{}:write", a.as_str());
    let wanted =
        [("mode", "write"), (write_field.as_str(), "1")].map(|(field, value)| (field.to_owned(), value.to_owned()));
    assert_eq!(redis.fields("rw").await, BTreeMap::from(wanted));
    redis.assert_time_left_about("rw", 30).await;
    redis.assert_busy_for_about(&asking(&read, &b), 30).await;

    // As a Redisson writer may, `a` also takes a read hold. The hash now lasts 60 s, and still keeps `b` out.
    redis.ask::<bool>(&["PEXPIRE", "rw", "60000"]).await;
    redis.read_again("rw", &a, 1, 5).await;
    redis.assert_busy_for_about(&asking(&read, &b), 60).await;

    // Releasing that read hold must not shorten the write hold. Then `a` reads again, for 20 s.
    assert_eq!(redis.release(&read, &a).await, FREED);
    redis.assert_time_left_about("rw", 60).await;
    redis.read_again("rw", &a, 1, 20).await;

    // Unlike Redisson's, the write release wakes readers and cuts the hash's TTL to the read hold's.
    let mut subscriber = Subscriber::new(&redis).await;
    assert_eq!(
        redis.release(&write, &a.writing()).await,
        Ok(Released::Freed { receivers: 1 })
    );
    assert_eq!(
        subscriber.received(&redis).await,
        [published("redisson_rwlock:{rw}", "1")]
    );
    assert_eq!(redis.ask::<String>(&["HGET", "rw", "mode"]).await, "read");
    redis.assert_time_left_about("rw", 20).await;

    // A shorter reader does not change the TTL until the longer one has left.
    redis.granted(&for_seconds(&read, &b, 10)).await;
    redis.assert_time_left_about("rw", 20).await;
    assert_eq!(redis.release(&read, &a).await, FREED);
    redis.assert_time_left_about("rw", 10).await;
}

/// The last reader publishes `0`, which wakes one Redisson waiter per process. `1` wakes all of them.
#[test(wire)]
async fn messages_are_redissons_and_no_others() {
    let redis = EngineOnRedis::new().await;
    let mut subscriber = Subscriber::new(&redis).await;

    for (name, channel) in [("x", "redisson_rwlock:{x}"), ("{x}:y", "redisson_rwlock:{x}:y")] {
        let (read, write) = sides(name);
        let one = owner();
        let two = owner();
        let mut assert_published = async |message: &str| {
            assert_eq!(subscriber.received(&redis).await, [published(channel, message)]);
        };

        redis.granted(&asking(&read, &one)).await;
        redis.granted(&asking(&read, &two)).await;
        redis.renew(vec![renewing(&read, &one)]).await.unwrap();
        assert_eq!(redis.release(&read, &one).await, FREED, "others read");
        assert_eq!(redis.release(&read, &two).await, Ok(Released::Freed { receivers: 1 }));
        assert_published("0").await;

        redis.granted(&asking(&write, &one.writing())).await;
        assert_eq!(redis.release(&read, &one).await, Ok(Released::NotThere));
        assert_eq!(
            redis.release(&write, &one.writing()).await,
            Ok(Released::Freed { receivers: 1 })
        );
        assert_published("1").await;

        redis.granted(&asking(&read, &one)).await;
        assert_eq!(redis.force_release(&write).await, Ok(false));
        assert_eq!(redis.force_release(&read).await, Ok(true));
        assert_published("0").await;

        redis.granted(&asking(&write, &one.writing())).await;
        assert_eq!(redis.convert(&read, &one.writing()).await, Ok(READING));
        assert_published("1").await;

        redis.ask::<()>(&["FLUSHALL"]).await;
    }
}

const READING: Acquired = Acquired::Granted {
    first_token: 0,
    block: 1,
};

impl EngineOnRedis {
    async fn convert(&self, target: &Arc<Target>, from: &Owner) -> Result<Acquired, StepError> {
        let owner = match target.spec {
            spec if spec == &WRITER => from.writing(),
            _ => from.reading(),
        };
        let step = Acquire {
            from: Some(from.clone()),
            ..asking(target, &owner)
        };
        Ok(self.perform(step).await?.reply)
    }
}

#[test(wire)]
async fn every_key_has_a_ttl_and_one_slot() {
    let redis = EngineOnRedis::new().await;
    for name in ["plain", "{tag}:plain"] {
        let (read, write) = sides(name);
        let one = owner();
        redis.granted(&asking(&write, &one.writing())).await;

        // A reader and a writer wait, so that the keys of the ticket queue exist too.
        for target in [&read, &write] {
            let asking = Acquire {
                ticket_role: TicketRole::Joins(samples::ticket(&owner())),
                ..asking(target, &owner())
            };
            assert_matches!(redis.acquire(&asking).await, Ok(Acquired::Busy(_)));
        }

        // The downgrade deletes the grant record, so the keys are checked before it too.
        let mut seen = assert_keys_expire_and_share_slot(&redis, name).await;
        redis.convert(&read, &one.writing()).await.unwrap();
        seen.extend(assert_keys_expire_and_share_slot(&redis, name).await);

        // The lock, the grant record, the read hold, and the tickets of the writers and of the readers.
        assert_eq!(seen.len(), 5, "{seen:?}");

        redis.ask::<()>(&["FLUSHALL"]).await;
    }
}

/// Checks all keys on the server, and returns them.
async fn assert_keys_expire_and_share_slot(redis: &EngineOnRedis, name: &str) -> BTreeSet<String> {
    let keys = redis.server.keys().await;
    for key in &keys {
        assert_ne!(redis.ask::<i64>(&["PTTL", key]).await, -1, "{key} never expires");
        assert_eq!(hashed_part(key), hashed_part(name), "{key}");
    }
    keys.into_iter().collect()
}

/// The part of a key that determines its cluster slot: the hash tag, if there is one.
fn hashed_part(key: &str) -> &str {
    let inside = key.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
    inside.map_or(key, |(tag, _)| tag)
}

/// An out-of-memory server refuses new holds, but still renews and releases.
#[test(wire)]
async fn a_full_server_renews_and_frees() {
    let redis = EngineOnRedis::new().await;
    let (read, write) = sides("full");
    let one = owner();
    let two = owner();
    redis.granted(&asking(&read, &one)).await;
    redis.granted(&asking(&read, &two)).await;

    let used: String = redis.ask(&["CONFIG", "SET", "maxmemory", "1"]).await;
    assert_eq!(used, "OK");

    let refused = redis.acquire(&asking(&read, &owner())).await;
    assert_matches!(
        refused,
        Err(StepError {
            cause: Cause::Refused(crate::error::Refusal::OutOfMemory, _),
            ..
        })
    );

    let patient = Acquire {
        ticket_role: TicketRole::Joins(samples::ticket(&owner())),
        ..asking(&write, &owner().writing())
    };
    // The reply is "busy" even if the writer cannot register as waiting.
    assert_matches!(redis.acquire(&patient).await, Ok(Acquired::Busy(_)));

    assert_eq!(
        redis
            .renew(vec![renewing(&read, &one), renewing(&read, &two)])
            .await
            .unwrap(),
        [Ok(Renewed::Held), Ok(Renewed::Held)]
    );

    for owner in [&one, &two] {
        assert_eq!(redis.release(&read, owner).await, FREED);
    }

    // A downgrade works without memory too.
    redis.ask::<()>(&["CONFIG", "SET", "maxmemory", "0"]).await;
    redis.granted(&asking(&write, &one.writing())).await;
    redis.ask::<()>(&["CONFIG", "SET", "maxmemory", "1"]).await;
    assert_eq!(redis.convert(&read, &one.writing()).await, Ok(READING));
    assert_eq!(redis.release(&read, &one).await, FREED);
    assert!(redis.server.keys().await.is_empty());
}

/// A batch mixes readers, writers and leases. Each gets its own result.
#[test(wire)]
async fn a_batch_renews_readers_by_their_own_keys() {
    let redis = EngineOnRedis::new().await;

    // Of 40 names, the first 30 get three readers each, and the others one writer. Every seventh hold is deleted.
    let mut entries = Vec::new();
    let mut expected = Vec::new();
    for round in 0..3 {
        for name in 0..40 {
            let (read, write) = sides(&format!("lock{name}"));
            let (target, owner) = match name {
                0..30 => (read, owner()),
                _ if round == 0 => (write, owner().writing()),
                _ => continue,
            };
            redis.granted(&for_seconds(&target, &owner, 10)).await;
            entries.push(renewing(&target, &owner));

            if (round * 40 + name) % 7 == 3 {
                delete_hold(&redis, &target, &owner).await;
                expected.push(Renewed::Gone);
            } else {
                expected.push(Renewed::Held);
            }
        }
    }

    let answers = redis.renew(entries.clone()).await.unwrap();
    for ((answer, expected), entry) in answers.into_iter().zip(expected).zip(&entries) {
        assert_eq!(
            answer,
            Ok(expected),
            "{} of {}",
            entry.owner.as_str(),
            entry.target.name
        );
    }
}

/// Deletes a reader's own key, or a writer's whole lock.
async fn delete_hold(redis: &EngineOnRedis, target: &Target, owner: &Owner) {
    let key = if target.spec == &READER {
        target.hold_key(owner)
    } else {
        target.name.as_str().to_owned()
    };
    redis.ask::<u64>(&["DEL", &key]).await;
}

#[test(wire)]
async fn neither_a_release_nor_a_writer_examines_a_crowd_of_readers() {
    let redis = EngineOnRedis::new().await;
    let (read, write) = sides("crowd");
    let readers: Vec<_> = (0..800).map(|_| owner()).collect();
    for reader in &readers {
        redis.granted(&for_seconds(&read, reader, 600)).await;
    }

    let before = redis.server.total_commands().await;
    assert_eq!(redis.release(&read, &readers[0]).await, FREED);
    let reply = redis.acquire(&asking(&write, &owner().writing())).await;
    let commands = redis.server.total_commands().await - before;

    assert_matches!(reply, Ok(Acquired::Busy(_)));
    // The bound is generous. Examining each reader would take about 800 commands.
    assert!(commands < 100, "{commands}");
}
