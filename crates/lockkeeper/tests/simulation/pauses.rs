//! Callers and processes that pause during a call, for longer than the server remembers its requests.
//!
//! A test pauses a caller by not polling its future: `timeout(time, &mut call)` runs the call only for that time. It
//! pauses the whole process with `advance`, which moves the clock before any task can run.

use std::assert_matches;
use std::pin::pin;
use std::time::Duration;

use lockkeeper::simulation::{Matcher, Network, seed};
use lockkeeper::{CountingSemaphore, Effect, Keeper, Layout, LossReason};
use tokio::time::{advance, sleep, timeout};

use crate::fixture::{Client, RESPONSE_TIMEOUT, SimulatedRedis, SteeredClock, acquires, ms, secs, soon};
use crate::slow::{SlowStore, keepers, models};

/// Longer than the minute for which the server remembers the result of a request.
const PAUSE: Duration = secs(70);

/// How long one attempt retries its request before it fails: the default of `unreachable_after`.
const ATTEMPT_TIMEOUT: Duration = secs(10);

/// The server has counted down, but its reply is lost. After the pause, a retry would count down a second time.
#[test(paused)]
async fn a_paused_caller_does_not_retry_a_change_that_the_server_has_forgotten() {
    let _seeded = seed(1);
    let network = Network::new();
    let [(keeper, link), _] = keepers(&network, SlowStore::Redis);
    link.set_latency(Duration::ZERO);
    let latch = keeper.latch("a");
    assert!(latch.try_set_count(5).await.unwrap());

    let _lost = link.on(Matcher::requests().named("a")).nth(1).lose_replies();
    let mut counting = pin!(latch.count_down());
    // The request has just timed out, and its retry is due.
    timeout(RESPONSE_TIMEOUT + ms(1), &mut counting).await.unwrap_err();
    sleep(PAUSE).await;

    let result = counting.await;
    assert_eq!(latch.count().await.unwrap(), 4);
    assert_eq!(result.unwrap_err().effect(), Effect::Possible);
}

/// The process pauses while it waits for a reply. The call must retry afterwards, and not report the time of the pause
/// as an outage.
#[test(paused, model = models())]
async fn the_pause_of_a_caller_is_no_silence_of_the_server(store: SlowStore) {
    let _seeded = seed(1);
    let network = Network::new();
    let [(keeper, link), _] = keepers(&network, store);

    // After a real pause, the request's timer can fire before its reply is read. A lost reply has the same effect.
    let lost = link.on(Matcher::requests().named("a")).lose_replies();
    let mutex = keeper.mutex("a");
    let mut locking = pin!(mutex.lock());
    timeout(secs(1), &mut locking).await.unwrap_err();

    lost.remove();
    advance(PAUSE).await;
    drop(soon("the lock", locking).await.unwrap());
}

#[test(paused)]
async fn a_request_that_a_pause_has_made_late_is_no_outage() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let _late = client.link.on(acquires("a")).nth(1).delay_requests(secs(3));
    let mutex = client.mutex("a");
    let mut locking = pin!(mutex.lock());

    timeout(secs(1), &mut locking).await.unwrap_err();
    sleep(PAUSE).await;
    drop(soon("the lock", locking).await.unwrap());
}

/// The counting semaphore "a", set to this many permits.
async fn counter(client: &Client, permits: u32) -> CountingSemaphore {
    let semaphore = client.counting_semaphore("a");
    assert!(semaphore.try_set_permits(permits).await.unwrap());
    semaphore
}

#[test(paused, model = [1_u32, 3_u32])]
async fn permits_without_a_lease_are_still_good_after_a_pause(permits: u32) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let semaphore = counter(&client, permits).await;
    let _slow = client.link.on(acquires("a")).delay_replies(ms(100));

    let mut acquiring = pin!(semaphore.acquire());
    timeout(ms(50), &mut acquiring).await.unwrap_err();
    sleep(PAUSE).await;

    soon("the permit", acquiring).await.unwrap();
    assert_eq!(semaphore.available_permits().await.unwrap(), i64::from(permits) - 1);
}

#[test(paused, model = [secs(20), PAUSE])]
async fn permits_are_taken_back_from_a_waiter_only_while_the_server_can_undo_them(pause: Duration) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let semaphore = counter(&redis.client(), 0).await;
    let mut acquiring = pin!(semaphore.acquire());
    timeout(secs(1), &mut acquiring).await.unwrap_err();

    // The waiter's keeper takes one of these permits for it, but the caller does not pick that up.
    semaphore.release(3).await.unwrap();
    sleep(ms(10)).await;
    advance(pause).await;
    sleep(secs(1)).await;

    // After the short pause, the keeper gives the unused permit back. After the long one, the server has forgotten the
    // grant and cannot undo it, so the keeper keeps the permit for its caller.
    let was_taken_back = pause < PAUSE;
    let expected = if was_taken_back { 3 } else { 2 };
    assert_eq!(semaphore.available_permits().await.unwrap(), expected);

    soon("the permit", acquiring).await.unwrap();
    assert_eq!(semaphore.available_permits().await.unwrap(), 2);
}

/// The server grants a permit, but the reply is lost. The retry is then delayed, by an outage or by the caller's pause.
#[test(paused, model = [true, false])]
async fn an_unanswered_request_for_permits_is_undone_or_reported(is_outage: bool) {
    for length in [secs(20), PAUSE] {
        let redis = SimulatedRedis::new(Layout::Redisson);
        let client = redis.client();
        let semaphore = counter(&client, 3).await.max_wait(secs(600));

        let _lost = client.link.on(acquires("a")).nth(1).lose_replies();
        let mut acquiring = pin!(semaphore.acquire());
        timeout(secs(1), &mut acquiring).await.unwrap_err();

        if is_outage {
            client.link.partition_for(length);
        } else {
            sleep(length).await;
        }

        // Exactly one permit is taken in the end. After the short delay, the call succeeds. After the long one, it
        // fails, and reports that it may have taken a permit.
        let result = acquiring.await.map_err(|error| error.effect());
        sleep(PAUSE).await;
        assert_eq!(semaphore.available_permits().await.unwrap(), 2, "{length:?}");
        assert_eq!(result.err(), (length == PAUSE).then_some(Effect::Possible));
    }
}

#[test(paused)]
async fn a_pause_between_two_attempts_does_not_take_permits_twice() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let semaphore = counter(&client, 3).await.max_wait(secs(600));

    // The server grants a permit, but the reply is lost.
    let _lost = client.link.on(acquires("a")).nth(1).lose_replies();
    let mut acquiring = pin!(semaphore.acquire());
    timeout(secs(1), &mut acquiring).await.unwrap_err();

    // Its retries are lost too. A second has already passed, so this runs the call until its first attempt has failed.
    let _silent = client.link.on(Matcher::any()).black_hole();
    timeout(ATTEMPT_TIMEOUT - secs(1) + ms(1), &mut acquiring)
        .await
        .unwrap_err();

    // The server forgets the grant before the second attempt, which would therefore take another permit.
    redis.network.clear();
    advance(PAUSE).await;

    assert_eq!(acquiring.await.unwrap_err().effect(), Effect::Possible);
    assert_eq!(semaphore.available_permits().await.unwrap(), 2);
}

#[test(paused)]
async fn the_unanswered_request_of_one_waiter_does_not_fail_the_next() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let long_wait = counter(&client, 3).await.max_wait(secs(600));
    let short_wait = long_wait.clone().max_wait(secs(15));
    let _lost = client.link.on(acquires("a")).nth(1).lose_replies();

    // At 0 s, the first waiter sends the request whose reply is lost. An outage begins at 1 s.
    // At 12 s, the second waiter queues behind it. The first gives up at 15 s.
    // At 82 s, the outage ends. The server has forgotten the first waiter's request, but the second must still succeed.
    let second = async {
        sleep(secs(1)).await;
        let refusing = client.link.on(Matcher::any()).refuse_connections();
        sleep(secs(11)).await;
        let mut acquiring = pin!(long_wait.acquire());
        timeout(PAUSE, &mut acquiring).await.unwrap_err();
        refusing.remove();
        acquiring.await
    };

    let results = tokio::join!(short_wait.acquire(), second);
    assert_matches!(results, (Err(_), Ok(())));
}

/// The replies to a caller are lost, and then the machine is suspended until the server has forgotten its request.
/// Another caller's grant says nothing about that request, so the first must still report a possible effect.
#[test(paused)]
async fn the_grant_of_another_caller_after_a_suspend_ends_no_doubt() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let clock = SteeredClock::running();
    let client = redis.client_from(Keeper::builder().clock(clock.clone()));
    client.link.set_latency(Duration::ZERO);
    let semaphore = counter(&client, 3).await.max_wait(secs(600));

    let lost = client.link.on(acquires("a")).lose_replies();
    let mut acquiring = pin!(semaphore.acquire());
    // This runs the call until its first attempt has just failed.
    timeout(ATTEMPT_TIMEOUT + ms(1), &mut acquiring).await.unwrap_err();

    // A suspend moves the keeper's clock, while the timers of tokio stand still.
    lost.remove();
    clock.put_forward(PAUSE);

    semaphore.try_acquire().await.unwrap();
    assert_eq!(acquiring.await.unwrap_err().effect(), Effect::Possible);
}

/// After a real pause, the renewal's timer can fire before its reply is read. A lost reply has the same effect.
#[test(paused, model = models())]
async fn a_pause_during_a_renewal_is_not_blamed_on_the_server(store: SlowStore) {
    // The second pause ends just before the deadline, too late for a renewal.
    for (runs_for, ends_early) in [(ms(10_100), None), (ms(100), Some(ms(2)))] {
        let _seeded = seed(1);
        let network = Network::new();
        let [(keeper, link), _] = keepers(&network, store);
        link.set_latency(Duration::ZERO);
        let guard = keeper.mutex("a").lock().await.unwrap();
        sleep(runs_for.saturating_sub(ms(200))).await;
        link.on(Matcher::any()).lose_replies();
        sleep(ms(200)).await;

        advance(ends_early.map_or(PAUSE, |early| guard.remaining() - early)).await;

        assert_eq!(guard.lost().await, LossReason::DeadlinePassed, "{ends_early:?}");
    }
}
