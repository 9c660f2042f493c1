//! Tests that the scripts of semaphores and latches are idempotent: a request that runs twice has one effect.

use lockkeeper::{Layout, Semaphore};
use lockkeeper_testkit::Matcher;

use crate::fixture::ProxiedRedis;

async fn assert_permits(semaphore: &Semaphore, available: i64, acquired: u32) {
    assert_eq!(semaphore.available_permits().await.unwrap(), available);
    assert_eq!(semaphore.acquired_permits().await.unwrap(), acquired);
}

/// Every script runs twice but takes effect once.
#[test(wire, multi_thread)]
async fn a_repeated_request_has_one_effect() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let other = redis.direct().await;
    let _twice = redis.proxy().on(Matcher::scripts()).repeat_request();

    // Two of 3 + 2 permits are acquired, and released again.
    let leased = keeper.semaphore("twice");
    leased.try_set_permits(3).await.unwrap();
    leased.add_permits(2).await.unwrap();
    let permit = leased.acquire_many(2).await.unwrap();
    assert_permits(&other.semaphore("twice"), 3, 2).await;
    permit.unlock().await.unwrap();
    assert_permits(&other.semaphore("twice"), 5, 0).await;

    let plain = keeper.counting_semaphore("twice too");
    plain.try_set_permits(5).await.unwrap();
    plain.acquire_many(3).await.unwrap();
    plain.release(1).await.unwrap();
    assert_eq!(
        other.counting_semaphore("twice too").available_permits().await.unwrap(),
        5 - 3 + 1
    );

    let latch = keeper.latch("twice latch");
    latch.try_set_count(3).await.unwrap();
    assert_eq!(latch.count_down().await.unwrap(), 2);
    assert_eq!(other.latch("twice latch").count().await.unwrap(), 2);
}
