//! Latch messages that Redisson sends, or that a broken connection loses.

use lockkeeper::{LatchEnd, Layout};
use lockkeeper_testkit::{Matcher, wait_until};
use redis::cmd;

use crate::fixture::{ProxiedRedis, SOON, soon, spawn};

/// The channel of the latch "java".
const CHANNEL: &str = "redisson_countdownlatch__channel__{java}";

/// Redisson only publishes how a latch ended: `0` if it was counted down, and `1` if it was deleted.
#[test(stores, multi_thread)]
async fn a_peers_messages_show_how_its_latch_ended() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.direct().await;

    for (ended, message) in [(LatchEnd::Open, "0"), (LatchEnd::Removed, "1")] {
        let _: () = redis.ask(cmd("SET").arg("java").arg(1)).await;
        let latch = keeper.latch("java");
        let waiting = spawn(async move { latch.wait().await });
        redis.wait_for_subscriber(CHANNEL).await;

        let before = keeper.round_trips();
        // Setting the count publishes `1` too, which must not end the wait.
        let receivers: u64 = redis.ask(cmd("PUBLISH").arg(CHANNEL).arg("1")).await;
        assert_eq!(receivers, 1);
        wait_until("another check", SOON, async || keeper.round_trips() > before).await;

        let mut ending = redis::pipe();
        ending.atomic().del("java").publish(CHANNEL, message);
        let mut connection = redis.server().connection().await;
        let _: () = ending.query_async(&mut connection).await.unwrap();
        assert_eq!(soon("the end", waiting).await.unwrap().unwrap(), ended);

        // The next round must not take this subscription for its own.
        redis.wait_for_no_subscriber().await;
    }
}

/// A waiter that was disconnected when the latch opened checks again after it resubscribes.
#[test(stores, multi_thread)]
async fn a_latch_that_opened_while_disconnected_is_seen_after_reconnecting() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let other = redis.direct().await;

    other.latch("dark").try_set_count(1).await.unwrap();
    let waits: Vec<_> = (0..5)
        .map(|_| {
            let latch = keeper.latch("dark");
            spawn(async move { latch.wait().await })
        })
        .collect();
    redis.wait_for_subscriber("dark").await;

    redis.proxy().refuse_connections();
    assert_eq!(redis.proxy().reset(&Matcher::subscribers()), 1);
    redis.wait_for_no_subscriber().await;

    other.latch("dark").count_down().await.unwrap();
    redis.proxy().accept_connections();
    for wait in waits {
        assert_eq!(soon("the end", wait).await.unwrap().unwrap(), LatchEnd::Open);
    }
}
