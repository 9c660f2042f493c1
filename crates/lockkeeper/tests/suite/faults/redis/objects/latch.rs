//! Latch messages that are late, lost or sent by Redisson.

use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, LatchEnd, Layout};
use lockkeeper_testkit::{Matcher, RedisServer, wait_until};
use redis::cmd;

use crate::fixture::{Bed, SOON, soon, spawn};

/// The channel of the latch "java".
const CHANNEL: &str = "redisson_countdownlatch__channel__{java}";

/// A keeper that may not subscribe, which simulates the loss of all messages.
async fn unsubscribed_keeper(bed: &Bed) -> Keeper {
    Keeper::connect(&format!("redis://deaf:x@{}/", bed.server().address()))
        .await
        .unwrap()
}

fn bed_without_signals() -> Bed {
    let user = "on nopass ~* resetchannels +@all";
    Bed::on(RedisServer::builder().user("deaf", user).start(), Layout::Redisson)
}

/// A waiter that missed the message learns the latch's result at its next re-check.
#[test(wire, multi_thread)]
async fn a_lost_message_only_delays_the_result() {
    let bed = bed_without_signals();
    let (waiter, other) = (unsubscribed_keeper(&bed).await, bed.direct().await);
    for (ended, name) in [
        (LatchEnd::Open, "opened"),
        (LatchEnd::Removed, "removed"),
        (LatchEnd::Vanished, "vanished"),
    ] {
        let there = other.latch(name);
        there.try_set_count(1).await.unwrap();
        let before = waiter.round_trips();
        let latch = waiter.latch(name);
        let waiting = spawn(async move { latch.wait().await });
        wait_until("two attempts", SOON, async || waiter.round_trips() >= before + 4).await;
        match ended {
            LatchEnd::Open => drop(there.count_down().await.unwrap()),
            LatchEnd::Removed => drop(there.remove().await.unwrap()),
            _ => {
                let _: u64 = bed.ask(cmd("DEL").arg(name)).await;
            }
        }
        assert_eq!(soon("the end", waiting).await.unwrap(), Ok(ended), "{name}");
    }
}

/// Redisson only publishes how a latch ended. It stores no result.
#[test(wire, multi_thread)]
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
        assert_eq!(soon("the end", waiting).await.unwrap(), Ok(ended));
        // The next round must not take this subscription for its own.
        bed.nobody_listens().await;
    }
}

/// A waiter sets its timer by the latch's TTL, as it does for a lock.
#[test(wire, multi_thread)]
async fn a_latch_that_expires_is_noticed_at_once() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.direct().await;
    let _: () = bed.ask(cmd("SET").arg("java").arg(1).arg("PX").arg(2_000)).await;
    let started = Instant::now();
    assert_eq!(
        soon("the end", keeper.latch("java").wait()).await,
        Ok(LatchEnd::Vanished)
    );
    // The waiter allows one second for a last message. Without the TTL it would sleep for 30 seconds.
    assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
}

/// A waiter that was disconnected when the latch opened checks again after it resubscribes.
#[test(wire, multi_thread)]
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
        assert_eq!(soon("the end", wait).await.unwrap(), Ok(LatchEnd::Open));
    }
}

/// Counts the waiter's requests to the server.
struct Checks<'a> {
    bed: &'a Bed,
    before: u64,
}

impl<'a> Checks<'a> {
    /// Loads the script, then starts counting.
    async fn of(bed: &'a Bed, keeper: &Keeper) -> Self {
        assert_eq!(
            keeper.latch("another").limit(Duration::ZERO).wait().await,
            Ok(LatchEnd::Open)
        );
        let before = bed.server().calls("evalsha").await;
        Self { bed, before }
    }

    async fn come_to(&self, number: u64) {
        wait_until("a check", SOON, async || {
            self.bed.server().calls("evalsha").await >= self.before + number
        })
        .await;
    }
}

/// The message for a newly set count is not mistaken for a removal. That holds even if a check finds the latch gone
/// before the opening message arrives.
#[test(wire, multi_thread)]
async fn a_count_that_was_set_is_taken_for_no_removal() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.direct().await;
    let checks = Checks::of(&bed, &keeper).await;
    let _: () = bed.ask(cmd("SET").arg("java").arg(1)).await;
    let latch = keeper.latch("java");
    let waiting = spawn(async move { latch.wait().await });
    bed.somebody_listens(CHANNEL).await;
    checks.come_to(2).await;
    // Deliver the "count set" message, so that the next check overtakes the opening message.
    let mut late = redis::pipe();
    late.atomic().del("java").publish(CHANNEL, "1");
    let mut connection = bed.server().connection().await;
    let _: () = late.query_async(&mut connection).await.unwrap();
    checks.come_to(3).await;
    let _: u64 = bed.ask(cmd("PUBLISH").arg(CHANNEL).arg("0")).await;
    assert_eq!(soon("the end", waiting).await.unwrap(), Ok(LatchEnd::Open));
}

/// An opened latch is reported as open, even if it is set again before the waiter returns.
#[test(wire, multi_thread)]
async fn an_opening_is_not_covered_by_the_next_message() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.behind_proxy().await;
    let checks = Checks::of(&bed, &keeper).await;
    let _: () = bed.ask(cmd("SET").arg("java").arg(1)).await;
    let latch = keeper.latch("java");
    let waiting = spawn(async move { latch.wait().await });
    bed.somebody_listens(CHANNEL).await;
    checks.come_to(2).await;
    // Both messages arrive before the reply that the latch is gone.
    let held = bed.proxy().on(Matcher::scripts()).hold_replies();
    let mut ending = redis::pipe();
    ending.atomic().del("java").publish(CHANNEL, "0").publish(CHANNEL, "1");
    let mut connection = bed.server().connection().await;
    let _: () = ending.query_async(&mut connection).await.unwrap();
    held.fired().await;
    held.release();
    assert_eq!(soon("the end", waiting).await.unwrap(), Ok(LatchEnd::Open));
}

/// A wait that expires during its last check reports a timeout, because the server was reachable.
#[test(wire, multi_thread)]
async fn a_last_check_without_time_left_is_no_outage() {
    const LIMIT: Duration = Duration::from_secs(2);
    let bed = Bed::new(Layout::Redisson);
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    other.latch("java").try_set_count(1).await.unwrap();
    let checks = Checks::of(&bed, &keeper).await;
    let late = Instant::now() + LIMIT - Duration::from_millis(100);
    let latch = keeper.latch("java");
    let waiting = spawn(async move { latch.limit(LIMIT).wait().await });
    bed.somebody_listens(CHANNEL).await;
    checks.come_to(2).await;
    let last_check = Matcher::scripts().when(move |request| request.at >= late);
    let held = bed.proxy().on(last_check).hold_replies();
    // Wake the waiter in time to send a check, but too late for the reply. On a slow machine it times out without one.
    tokio::time::sleep_until(late.into()).await;
    let _: u64 = bed.ask(cmd("PUBLISH").arg(CHANNEL).arg("1")).await;
    let ended = soon("the end", waiting).await.unwrap();
    assert!(matches!(ended, Err(Error::TimedOut { .. })), "{ended:?}");
    drop(held);
    // A longer silence is reported as unreachable.
    let _silent = bed.proxy().on(Matcher::scripts()).hold_replies();
    let ended = soon("the end", keeper.latch("java").limit(Duration::from_millis(600)).wait()).await;
    assert!(matches!(ended, Err(Error::Unreachable { .. })), "{ended:?}");
}
