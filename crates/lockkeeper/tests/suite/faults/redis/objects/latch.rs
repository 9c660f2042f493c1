//! Latch messages that Redisson sends, or that a broken connection loses.

use lockkeeper::{LatchEnd, Layout};
use lockkeeper_testkit::{Matcher, wait_until};
use redis::cmd;

use crate::fixture::{Bed, SOON, soon, spawn};

/// The channel of the latch "java".
const CHANNEL: &str = "redisson_countdownlatch__channel__{java}";

/// Redisson only publishes how a latch ended. It stores no result.
#[test(stores, multi_thread)]
async fn a_peers_messages_show_how_its_latch_ended() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.direct().await;
    for (ended, message) in [(LatchEnd::Open, "0"), (LatchEnd::Removed, "1")] {
        let _: () = bed.ask(cmd("SET").arg("java").arg(1)).await;
        let latch = keeper.latch("java");
        let waiting = spawn(async move { latch.wait().await });
        bed.somebody_listens(CHANNEL).await;
        let before = keeper.round_trips();
        // Setting the count publishes `1` too, which must not end the wait.
        let reported: u64 = bed.ask(cmd("PUBLISH").arg(CHANNEL).arg("1")).await;
        assert_eq!(reported, 1);
        wait_until("another check", SOON, async || keeper.round_trips() > before).await;
        let mut ending = redis::pipe();
        ending.atomic().del("java").publish(CHANNEL, message);
        let mut connection = bed.server().connection().await;
        let _: () = ending.query_async(&mut connection).await.unwrap();
        assert_eq!(soon("the end", waiting).await.unwrap().unwrap(), ended);
        // The next round must not take this subscription for its own.
        bed.nobody_listens().await;
    }
}

/// A waiter that was disconnected when the latch opened checks again after it resubscribes.
#[test(stores, multi_thread)]
async fn a_latch_that_opened_while_disconnected_is_seen_after_reconnecting() {
    let bed = Bed::new(Layout::Redisson);
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    other.latch("dark").try_set_count(1).await.unwrap();
    let waits: Vec<_> = (0..5)
        .map(|_| {
            let latch = keeper.latch("dark");
            spawn(async move { latch.wait().await })
        })
        .collect();
    bed.somebody_listens("dark").await;
    bed.proxy().refuse_connections();
    assert_eq!(bed.proxy().reset(&Matcher::subscribers()), 1);
    bed.nobody_listens().await;
    other.latch("dark").count_down().await.unwrap();
    bed.proxy().accept_connections();
    for wait in waits {
        assert_eq!(soon("the end", wait).await.unwrap().unwrap(), LatchEnd::Open);
    }
}
