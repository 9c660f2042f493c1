//! Wake-up signals that are early, late or lost.

use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{Error, Layout, Lease, MutexGuard, Polling};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::time_until_timeout;
use crate::fixture::{Client, LAYOUTS, ROUND_TRIP, SimulatedRedis, locking, ms, secs, soon, spawn, timed};

type Waiting = JoinHandle<Result<(MutexGuard, Instant), Error>>;

fn subscriptions() -> Matcher {
    Matcher::kind(CallKind::Subscribe)
}

/// The time from an unlock to the grant of a subscribed waiter, if the holder did not know of it.
const WAKE_UP: Duration = ROUND_TRIP.saturating_mul(2);

/// Unlocks, and returns the time until the waiter has the lock. The waiter unlocks too.
async fn time_to_wake(guard: MutexGuard, waiting: Waiting) -> Duration {
    let unlocked = Instant::now();
    guard.unlock().await.unwrap();
    let (guard, at) = soon("the freed lock", waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
    at - unlocked
}

/// The releases overtake the subscriptions. A waiter must retry once subscribed, or it would wait for a signal that it
/// has missed. From redisson/redisson#1763.
#[test(paused, model = LAYOUTS)]
async fn releases_before_the_subscriptions_are_seen_at_once(layout: Layout) {
    // A keeper has at most 128 attempts in flight. A larger number would need another round trip.
    for count in [1, 128] {
        let redis = SimulatedRedis::new(layout);
        let holder = redis.client();
        let waiter = redis.client();
        let names: Vec<_> = (0..count).map(|number| format!("gap{number}")).collect();
        let guards = join_all(names.iter().map(async |name| holder.mutex(name).lock().await.unwrap())).await;

        let held_back = waiter.link.on(subscriptions()).hold_requests();
        let waiting: Vec<_> = names.iter().map(|name| locking(&waiter.mutex(name))).collect();
        held_back.fired_times(count).await;
        join_all(guards.into_iter().map(async |guard| guard.unlock().await.unwrap())).await;

        held_back.release();
        let let_through = Instant::now();
        for wait in join_all(waiting).await {
            let (guard, at) = wait.unwrap().unwrap();
            assert_eq!(at - let_through, ROUND_TRIP * 2);
            guard.unlock().await.unwrap();
        }

        redis.assert_nothing_left().await;
    }
}

/// A failed subscription affects only the call that made it. From redisson/redisson#4064.
#[test(paused, model = LAYOUTS)]
async fn a_failed_subscription_does_not_poison_the_name(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let holder = redis.client();
    let waiter = redis.client_within(ms(300));
    let guard = holder.mutex("poison").lock().await.unwrap();

    let stuck = waiter.link.on(subscriptions()).black_hole();
    let mutex = waiter.mutex("poison");
    assert_eq!(
        time_until_timeout(mutex.clone().max_wait(ms(500)).lock()).await,
        ms(500)
    );
    assert!(stuck.times_fired() > 0);

    stuck.remove();
    let mut turns = Vec::new();
    for _ in 0..30 {
        let mutex = mutex.clone();
        turns.push(spawn(async move { mutex.lock().await?.unlock().await }));
    }
    redis.wait_for_subscriber("poison").await;

    let ((unlocked, turns), took) = timed(async { tokio::join!(guard.unlock(), join_all(turns)) }).await;
    unlocked.unwrap();
    assert!(turns.into_iter().all(|turn| turn.unwrap().is_ok()));
    assert_eq!(took, WAKE_UP + ROUND_TRIP, "local hand-offs take no time");
    redis.assert_nothing_left().await;
}

/// A waiter subscribes to the name's channel, and to its process's channel for hand-offs. The first alone must wake it.
/// It gets its queue entry once the second is confirmed.
#[test(paused)]
async fn a_waiter_does_not_wait_for_the_channel_of_hand_offs() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let holder = redis.client();
    let waiter = redis.client_within(secs(10));
    let handoffs = subscriptions().containing("lockkeeper_queue");
    let held_back = waiter.link.on(handoffs).hold_requests();

    let guard = holder.mutex("a").lock().await.unwrap();
    let waiting = locking(&waiter.mutex("a"));
    redis.wait_for_subscriber("a").await;

    assert_eq!(held_back.times_fired(), 1);
    assert_eq!(waiter.traffic("a").acquires, 2);
    assert_eq!(time_to_wake(guard, waiting).await, WAKE_UP);

    // In a second wait, the channel for hand-offs is confirmed late. The waiter joins the queue with its next retry.
    sleep(secs(1)).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    let waiting = locking(&waiter.mutex("a"));
    redis.wait_for_subscriber("a").await;

    held_back.release();
    assert_eq!(redis.server().inspect("a").waiting.len(), 0);

    // Without both channels, the waiter retries after a second and up to 10% of jitter.
    sleep(ms(1_100)).await;
    assert_eq!(redis.server().inspect("a").waiting.len(), 1);
    time_to_wake(guard, waiting).await;
}

/// One wait that ends does not disturb the others. From redisson/redisson#3577.
#[test(paused, model = LAYOUTS)]
async fn a_wait_that_times_out_leaves_the_other_subscriptions(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let holder = redis.client();
    let waiter = redis.client();
    let lock = async |name| holder.mutex(name).lock().await.unwrap();
    let _given_up = lock("given-up").await;
    let first = lock("first").await;
    let second = lock("second").await;

    let waiting = ["first", "second"].map(|name| locking(&waiter.mutex(name)));
    let brief = waiter.mutex("given-up").max_wait(ms(30));
    assert_eq!(time_until_timeout(brief.lock()).await, ms(30));

    for (guard, waiting) in [first, second].into_iter().zip(waiting) {
        assert!(!waiting.is_finished());
        assert_eq!(time_to_wake(guard, waiting).await, WAKE_UP);
    }
    sleep(ROUND_TRIP).await;
    assert_eq!(redis.server().channels(), [""; 0]);
}

/// A waiter times out, and its process later waits for the same name again. No stale signal of the first wait may cause
/// an extra attempt in the second. From ionelmc/python-redis-lock#14.
#[test(paused, model = LAYOUTS)]
async fn a_waiter_that_gave_up_leaves_nothing(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let holder = redis.client();
    let waiter = redis.client();
    let guard = holder.mutex("stale").lock().await.unwrap();
    let mutex = waiter.mutex("stale");

    assert_eq!(
        time_until_timeout(mutex.clone().max_wait(ms(200)).lock()).await,
        ms(200)
    );
    sleep(ROUND_TRIP).await;
    guard.unlock().await.unwrap();
    redis.assert_nothing_left().await;

    // `assert_nothing_left` ignores the yield record, which may still remember the first waiter. With that record, the
    // next release would leave the lock free for a moment, and the wake-up below would take longer.
    redis.server().remove("lockkeeper_yield:{stale}");

    let guard = holder.mutex("stale").lock().await.unwrap();
    redis.network.clear_log();

    let waiting = locking(&mutex);
    // The waiter sends nothing more while the lock is held. In the plain layout it polls, but not in the first 50 ms.
    let quiet = if layout == Layout::Plain { ms(50) } else { secs(3) };
    sleep(quiet).await;
    assert_eq!(
        waiter.traffic("stale").acquires,
        2,
        "on arrival, and after the subscription"
    );
    assert_eq!(time_to_wake(guard, waiting).await, WAKE_UP);
    assert_eq!(waiter.traffic("stale").acquires, 3);
}

/// A polling waiter does not subscribe. From redisson/redisson#3349.
#[test(paused, model = LAYOUTS)]
async fn polling_makes_no_signal_traffic(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let polling = Polling::every(ms(5));
    // The holder polls too. It would otherwise subscribe whenever the lock is left free for the waiter.
    let [holder, waiter] = [redis.client(), redis.client()].map(|client| client.mutex("polled").polling(polling));

    for _ in 0..10 {
        let guard = holder.lock().await.unwrap();
        let waiting = locking(&waiter);
        sleep(ms(20)).await;
        time_to_wake(guard, waiting).await;
    }

    assert!(
        redis.network.count(&Matcher::kind(CallKind::Acquire)) >= 50,
        "the waiter has polled"
    );
    assert_eq!(redis.network.count(&subscriptions()), 0);
}

/// The last user of a name removes its entry in the keeper and its subscription.
#[test(paused, model = LAYOUTS)]
async fn an_idle_keeper_forgets_its_names(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let holder = redis.client();
    let waiter = redis.client();
    let has_name = |client: &Client| format!("{:?}", client.keeper).contains("forgotten");

    let lease = Lease::renewed(secs(1));
    let guard = holder.mutex("forgotten").lease(lease).lock().await.unwrap();
    let waiting = locking(&waiter.mutex("forgotten"));
    redis.wait_for_subscriber("forgotten").await;
    assert!(has_name(&holder));
    assert!(has_name(&waiter));

    time_to_wake(guard, waiting).await;
    redis.assert_nothing_left().await;
    assert!(!has_name(&holder));
    assert!(!has_name(&waiter));
}

/// The waiter retries after it has subscribed again, so a release in between is not lost. From redis-rs/redis-rs#404.
#[test(paused, model = LAYOUTS)]
async fn a_release_while_the_subscription_is_broken_is_found(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let holder = redis.client();
    let waiter = redis.client();
    let guard = holder.mutex("cut").lock().await.unwrap();
    let waiting = locking(&waiter.mutex("cut"));
    redis.wait_for_subscriber("cut").await;

    // The waiter has at most two channels: that of the name, and that for hand-offs. Subscribing again to each is slow.
    let resubscribing = ms(20);
    waiter.link.on(subscriptions()).times(2).delay_requests(resubscribing);
    redis.server().drop_subscribers();

    // The release comes halfway through. The waiter needs the other half, the confirmation, and one attempt.
    sleep(resubscribing / 2).await;
    assert_eq!(time_to_wake(guard, waiting).await, resubscribing / 2 + ROUND_TRIP * 2);
    redis.assert_nothing_left().await;
}

/// Eight tasks in two processes take turns, while the server keeps cutting all subscriptions. They must finish in time.
#[test(paused, model = LAYOUTS)]
async fn subscribers_killed_again_and_again_lose_no_wake_up(layout: Layout) {
    const KILL_INTERVAL: Duration = ms(17);
    // The 120 holds take 600 ms in all. A waiter that missed its signal would sleep for seconds.
    const TIME_ALLOWED: Duration = ms(1_700);

    let redis = SimulatedRedis::new(layout);
    let clients = [(); 2].map(|()| redis.client());

    let work = join_all((0..8).map(async |task| {
        for _ in 0..15 {
            let guard = clients[task % 2].mutex("killed").lock().await.unwrap();
            sleep(ms(5)).await;
            guard.unlock().await.unwrap();
        }
    }));

    let mut killed = 0;
    let killing_until_time_is_up = async {
        for _ in 0..TIME_ALLOWED.as_millis() / KILL_INTERVAL.as_millis() {
            sleep(KILL_INTERVAL).await;
            killed += redis.server().channels().len();
            redis.server().drop_subscribers();
        }
    };

    tokio::select! {
        biased;
        _ = work => {}
        () = killing_until_time_is_up => panic!("a wake-up was lost"),
    }

    assert!(killed > 30, "too few subscriptions were cut: {killed}");
    redis.assert_nothing_left().await;
}
