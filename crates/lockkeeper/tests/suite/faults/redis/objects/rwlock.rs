//! The read-write lock with lost replies, late subscriptions and data of the application.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, Keeper, Layout, Unlocked};
use lockkeeper_testkit::Matcher;
use redis::cmd;

use crate::fixture::scripts::{is_downgrade, is_upgrade};
use crate::fixture::{ProxiedRedis, soon, spawn};

fn redis() -> ProxiedRedis {
    ProxiedRedis::new(Layout::Redisson)
}

/// Loads the lock's scripts and opens the keeper's connections.
async fn warm(keeper: Keeper) -> Keeper {
    let lock = keeper.rwlock("warm");
    let reader = lock.read().await.unwrap();
    reader.extend(Duration::from_secs(40)).await.unwrap();
    let writer = reader.try_upgrade().await.unwrap();
    writer.downgrade().await.unwrap().unlock().await.unwrap();
    lock.write().await.unwrap().unlock().await.unwrap();
    keeper
}

/// Waits until `name` has no holders and all its remaining keys expire.
async fn wait_until_free(redis: &ProxiedRedis, name: &str) {
    redis.wait_for_cleanup(name).await;
    let keys = redis.server().keys().await;
    assert!(!keys.iter().any(|key| key.contains("rwlock_timeout")), "{keys:?}");
}

fn conversions(predicate: fn(&lockkeeper_testkit::proxy::Request) -> bool) -> Matcher {
    Matcher::command("EVALSHA").when(predicate)
}

/// The release overtakes the subscription. The waiter must not sleep through the 30 s lease.
/// From redisson/redisson#1763.
#[test(wire, multi_thread)]
async fn a_release_before_the_subscription_is_seen() {
    let redis = redis();
    let holder = redis.direct().await;
    let waiter = warm(redis.behind_proxy().await).await;

    for writes in [false, true] {
        let guard = holder.rwlock("early").write().await.unwrap();
        let held_back = redis.proxy().on(Matcher::command("SUBSCRIBE")).hold_requests();
        let lock = waiter.rwlock("early");
        let waiting = spawn(async move {
            if writes {
                lock.write().await.map(drop)
            } else {
                lock.read().await.map(drop)
            }
        });

        held_back.fired().await;
        guard.unlock().await.unwrap();
        held_back.release();
        soon("the freed lock", waiting).await.unwrap().unwrap();

        held_back.remove();
        wait_until_free(&redis, "early").await;
    }
}

#[test(wire, multi_thread)]
async fn a_lost_reply_of_a_conversion_costs_nothing() {
    let redis = redis();
    let keeper = warm(redis.behind_proxy().await).await;
    let lock = keeper.rwlock("lost");
    let reader = lock.read().await.unwrap();

    let lost = redis
        .proxy()
        .on(conversions(is_upgrade))
        .nth(1)
        .swallow_reply_then_reset();
    let writer = soon("the upgrade", reader.try_upgrade()).await.unwrap();
    lost.fired().await;
    let token = writer.token();
    assert_eq!(keeper.inspect("lost").await.unwrap().token, Some(token), "granted once");

    let lost = redis
        .proxy()
        .on(conversions(is_downgrade))
        .nth(1)
        .swallow_reply_then_reset();
    let reader = soon("the downgrade", writer.downgrade()).await.unwrap();
    lost.fired().await;

    let tried = redis.direct().await.rwlock("lost").try_write().await;
    assert_matches!(tried, Err(Error::Busy { .. }));
    assert_eq!(reader.unlock().await.unwrap(), Unlocked::Freed);
    wait_until_free(&redis, "lost").await;
}

#[test(wire, multi_thread)]
async fn a_forced_unlock_spares_an_expiring_hash_of_the_application() {
    let redis = redis();
    let _: i64 = redis
        .server()
        .query(cmd("HSET").arg("session").arg("user").arg("bob"))
        .await;
    let _: i64 = redis.server().query(cmd("EXPIRE").arg("session").arg(3600)).await;

    let rejected = redis.behind_proxy().await.force_unlock("session").await.unwrap_err();
    assert_matches!(rejected, Error::WrongKind { .. });
    assert!(redis.server().keys().await.iter().any(|key| key == "session"));
}
