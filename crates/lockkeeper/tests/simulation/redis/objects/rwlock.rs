//! The renewal and the expiry of readers and writers.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Lease, LossReason, Scope, Unlocked};
use tokio::time::sleep;

use super::{assert_nothing_left_of, new_redis};
use crate::fixture::{Traffic, ms, secs, soon, timed};

const LEASE: Duration = ms(600);

/// The last release stops the renewal, however often the caller re-entered. From redisson/redisson#7272.
#[test(paused)]
async fn nothing_is_renewed_after_the_last_release() {
    for writes in [false, true] {
        let redis = new_redis();
        let scope = Scope::new();
        let client = redis.client();
        let lock = client.rwlock("a").lease(Lease::renewed(LEASE));

        let writer = if writes {
            Some(scope.write(&lock).await.unwrap())
        } else {
            None
        };
        let readers = [scope.read(&lock).await.unwrap(), scope.read(&lock).await.unwrap()];
        sleep(LEASE / 2).await;

        if let Some(writer) = writer {
            writer.unlock().await.unwrap();
        }
        for reader in readers {
            reader.unlock().await.unwrap();
        }

        assert_eq!(client.traffic("a"), Traffic::NONE.acquires(1).renewals(1).releases(1));
        assert_nothing_left_of(&redis, "a").await;

        sleep(LEASE * 3).await;
        assert_eq!(client.traffic("a"), Traffic::NONE.acquires(1).renewals(1).releases(1));
    }
}

/// After a flush, readers and writers learn of their loss at their next renewal, and new holds are renewed.
#[test(paused)]
async fn a_flush_while_held_is_reported() {
    let redis = new_redis();
    let client = redis.client();
    let other = redis.client().rwlock("a");
    let lock = client.rwlock("a").lease(Lease::renewed(LEASE));
    for _ in 0..2 {
        redis.network.clear_log();
        let reader = lock.read().await.unwrap();
        redis.server().flush();
        assert_eq!(soon("the loss", reader.lost()).await, LossReason::GoneOnServer);
        assert_lost!(reader.unlock().await, LossReason::GoneOnServer);

        let writer = lock.write().await.unwrap();
        redis.server().flush();
        assert_eq!(soon("the loss", writer.lost()).await, LossReason::GoneOnServer);
        assert_lost!(writer.unlock().await, LossReason::GoneOnServer);
        assert_eq!(client.traffic("a").acquires, 2);
        assert_eq!(client.traffic("a").renewals, 2);

        // A hold after the flushes is renewed as usual, here for three leases.
        let reader = lock.read().await.unwrap();
        for _ in 0..30 {
            sleep(LEASE / 10).await;
            assert_matches!(other.try_write().await, Err(Error::Busy { .. }));
            assert_eq!(reader.state(), HoldState::Held);
        }
        assert_eq!(reader.unlock().await.unwrap(), Unlocked::Freed);
    }
}

/// All readers share one hash, whose TTL is that of the longest lease.
#[test(paused)]
async fn a_writer_need_not_wait_for_a_hash_that_outlasts_its_crashed_readers() {
    let redis = new_redis();
    let crashing = redis.client();
    let mut guards = Vec::new();
    for _ in 0..20 {
        let lock = crashing.rwlock("a").lease(Lease::renewed(secs(5)));
        guards.push(lock.read().await.unwrap());
    }

    // This reader leaves the hash with a TTL of ten minutes.
    let lock = redis.client().rwlock("a").lease(Lease::fixed(secs(600)));
    lock.read().await.unwrap().unlock().await.unwrap();

    crashing.link.crash();
    let (guard, took) = timed(lock.write()).await;

    drop(guard.unwrap());
    // The writer waits only for about the five seconds of the crashed readers' leases.
    assert!(ms(4_900) < took && took < ms(6_200), "{took:?}");
}
