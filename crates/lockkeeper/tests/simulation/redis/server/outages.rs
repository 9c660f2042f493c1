//! Dead, frozen and unreachable servers.
//!
//! Every call fails on time with the right error, and the keeper works again afterwards.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::simulation::{Matcher, Network};
use lockkeeper::{Effect, Error, HoldState, Layout, Lease, LossReason, MutexGuard, Polling, Unlocked};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{time_until_timeout, time_until_unreachable};
use crate::fixture::{Client, LAYOUTS, ROUND_TRIP, SimulatedRedis, acquires, locking, ms, renewals, secs, soon, timed};

const WAIT_TIMEOUT: Duration = ms(900);
const RESPONSE_TIMEOUT: Duration = ms(300);

#[derive(Clone, Copy, Debug)]
enum Outage {
    Stopped,
    Frozen,
    Isolated,
}

impl Outage {
    fn begin(self, network: &Network) {
        match self {
            Self::Stopped => network.stop(0),
            Self::Frozen => network.freeze(0),
            Self::Isolated => network.isolate(0),
        }
    }
}

fn outages() -> impl Iterator<Item = (Outage, Layout)> {
    let all = [Outage::Stopped, Outage::Frozen, Outage::Isolated].into_iter();
    all.flat_map(|outage| LAYOUTS.map(|layout| (outage, layout)))
}

/// Asserts that each kind of call on a free name reports an outage when its own timeout ends.
async fn assert_new_calls_fail_on_time(client: &Client) {
    let waiting = client.mutex("free").max_wait(WAIT_TIMEOUT);
    let polling = client
        .mutex("polled")
        .max_wait(WAIT_TIMEOUT)
        .polling(Polling::every(ms(40)));
    let trying = client.mutex("tried").max_wait(WAIT_TIMEOUT);
    let not_waiting = client.mutex("zero").max_wait(Duration::ZERO);

    let (waiting_took, polling_took, trying_took, not_waiting_took) = tokio::join!(
        time_until_unreachable(waiting.lock()),
        time_until_unreachable(polling.lock()),
        time_until_unreachable(trying.try_lock()),
        time_until_unreachable(not_waiting.lock()),
    );

    assert_eq!(waiting_took, WAIT_TIMEOUT);
    assert_eq!(polling_took, WAIT_TIMEOUT);
    assert_eq!(trying_took, RESPONSE_TIMEOUT);
    assert_eq!(not_waiting_took, RESPONSE_TIMEOUT);
}

/// One call is already waiting when the outage begins, and others follow. None returns late, and the keeper recovers.
/// From redisson/redisson#2790, etcd-io/etcd#10111 and leandromoreira/redlock-rb#108.
#[test(paused, model = outages())]
async fn waits_end_on_time((outage, layout): (Outage, Layout)) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client_within(RESPONSE_TIMEOUT);
    let holder = redis.client();
    let guard = holder.mutex("held").lease(Lease::fixed(secs(60))).lock().await.unwrap();

    let busy = client.mutex("held").max_wait(WAIT_TIMEOUT);
    let outage_during_the_wait = async {
        redis.wait_for_subscriber("held").await;
        outage.begin(&redis.network);
        assert_new_calls_fail_on_time(&client).await;
    };
    let ((waited, took), ()) = tokio::join!(timed(busy.lock()), outage_during_the_wait);

    // In Redisson's layout, the waiter relies on its subscription, and so does not notice a silent server in time.
    let is_expected = match (outage, layout) {
        (Outage::Frozen | Outage::Isolated, Layout::Redisson) => Error::is_busy,
        _ => Error::is_unreachable,
    };
    assert!(waited.as_ref().is_err_and(is_expected), "{waited:?}");
    assert_eq!(took, WAIT_TIMEOUT);

    redis.network.heal_all();
    let (again, took) = timed(client.mutex("afterwards").lock()).await;
    assert_eq!(again.unwrap().unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(took, ROUND_TRIP);

    drop(guard);
    sleep(secs(2)).await;
    redis.assert_nothing_left().await;
}

/// Pauses and slow replies both count towards the wait timeout. From redisson/redisson#5002.
#[test(paused, model = LAYOUTS)]
async fn polling_ends_on_time_on_a_slow_network(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let holder = redis.client();
    let waiter = redis.client();
    let _guard = holder.mutex("polled").lock().await.unwrap();

    waiter.link.on(acquires("polled")).delay_replies(ms(50));
    let polling = Polling::every(ms(10)).growing(2.0, secs(1));
    let mutex = waiter.mutex("polled").polling(polling).max_wait(ms(700));

    assert_eq!(time_until_timeout(mutex.lock()).await, ms(700));
    // The pauses double from 10 ms, and each reply takes 52 ms. The seventh attempt would be due only after the
    // timeout.
    assert_eq!(waiter.traffic("polled").acquires, 6);
}

/// A cancelled wait returns no guard and does not disturb the holder. From etcd-io/etcd#10111.
#[test(paused, model = LAYOUTS)]
async fn a_cancelled_wait_leaves_the_holder_alone(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let holder = redis.client();
    let waiter = redis.client();
    let guard = holder.mutex("left").lock().await.unwrap();
    let waiting = locking(&waiter.mutex("left"));
    redis.wait_for_subscriber("left").await;

    waiting.abort();
    assert!(waiting.await.unwrap_err().is_cancelled());
    sleep(ROUND_TRIP).await;
    assert_eq!(redis.server().channels(), [""; 0]);

    let failed = waiter.mutex("left").try_lock().await.unwrap_err();
    assert_eq!(failed.effect(), Effect::None);
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    drop(holder.mutex("left").try_lock().await.expect("nobody else took it"));

    sleep(secs(60)).await;
    assert_eq!(waiter.traffic("left").acquires, 3, "two of the wait, and the try");
}

/// Asserts that a fixed lease cannot be extended while the server is unreachable, and is lost at its deadline.
async fn assert_expires_without_server(guard: MutexGuard) {
    let remaining = guard.remaining();
    let (extended, took) = timed(guard.extend(secs(3))).await;

    // The call gives up early if its next request would come after the deadline.
    let has_given_up = took < remaining && extended.as_ref().is_err_and(Error::is_unreachable);
    if !has_given_up {
        assert_lost!(extended, LossReason::DeadlinePassed);
        assert_eq!(took, remaining);
    }

    assert_eq!(guard.lost().await, LossReason::DeadlinePassed);
    assert_lost!(guard.unlock().await, LossReason::DeadlinePassed);
}

/// Each call distinguishes busy, unreachable, lost and not held. From leandromoreira/redlock-rb#108.
#[test(paused, model = LAYOUTS)]
async fn each_outcome_has_an_error_of_its_own(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let request_timeout = ms(200);
    let wait = ms(400);
    let client = redis.client_within(request_timeout);
    let other = redis.client();
    let held = other.mutex("typed").lock().await.unwrap();
    let mutex = client.mutex("typed").max_wait(wait);

    // With the server, a held lock is reported as busy, or as a timeout.
    let busy = mutex.try_lock().await;
    assert_matches!(busy, Err(Error::Busy { time_left: Some(_), .. }));
    assert_eq!(time_until_timeout(mutex.lock()).await, wait);

    // Three holds for what follows. An operator removes the third.
    let expiring = client
        .mutex("expiring")
        .lease(Lease::fixed(secs(2)))
        .lock()
        .await
        .unwrap();
    let abandoned = client.mutex("abandoned").lock().await.unwrap();
    let forced = client.mutex("forced").lock().await.unwrap();
    assert!(other.force_unlock("forced").await.unwrap());
    assert_lost!(forced.unlock().await, LossReason::GoneOnServer);

    // Without the server, every call reports it as unreachable.
    client.link.partition();
    assert_eq!(time_until_unreachable(mutex.lock()).await, wait);
    assert_eq!(time_until_unreachable(mutex.try_lock()).await, request_timeout);
    assert_eq!(time_until_unreachable(client.inspect("typed")).await, request_timeout);
    assert_eq!(
        time_until_unreachable(client.force_unlock("typed")).await,
        request_timeout
    );
    assert_expires_without_server(expiring).await;

    // The release would retry for the 30 s lease. Dropping the call moves it to the background.
    assert!(timeout(ms(300), abandoned.unlock()).await.is_err());
    client.link.heal();
    sleep(secs(2)).await;
    assert!(!redis.server().exists("abandoned"));

    // After the outage, the same handle works again.
    held.unlock().await.unwrap();
    assert_eq!(mutex.lock().await.unwrap().unlock().await.unwrap(), Unlocked::Freed);
}

/// No renewal is answered, so the hold is lost at its deadline. The late replies do not revive it.
#[test(paused, model = LAYOUTS)]
async fn a_server_that_pauses_for_a_lease_costs_the_hold_and_reports_it(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let other = redis.client();
    let asked = Instant::now();
    let mutex = client.mutex("paused").lease(Lease::renewed(ms(900)));
    let guard = mutex.lock().await.unwrap();
    let deadline = Instant::now() + guard.remaining();

    redis.network.freeze(0);
    sleep_until(asked + ms(300)).await;
    assert_eq!(guard.state(), HoldState::Held);

    sleep_until(deadline - ms(1)).await;
    assert_eq!(guard.state(), HoldState::Doubtful);

    let reason = guard.lost().await;
    assert_matches!(reason, LossReason::RenewalFailed(_));
    assert_eq!(Instant::now(), deadline);
    assert!(client.link.count(&renewals("paused")) > 0);

    // Another process gets the lock as soon as the server goes on.
    let waiting = locking(&other.mutex("paused"));
    sleep(secs(1)).await;

    let thawed = Instant::now();
    redis.network.thaw(0);
    let (next, at) = soon("the lock after the pause", waiting).await.unwrap().unwrap();
    assert_eq!(at - thawed, ms(1));
    assert!(next.token() > guard.token());

    // The late replies to the renewals arrive, and change nothing.
    redis.network.wait_until_idle().await;
    assert_eq!(guard.state(), HoldState::Lost(reason.clone()));
    assert_lost!(guard.unlock().await, reason);
    client.close().await;
    assert_eq!(next.state(), HoldState::Held);
    let unlocked = next.unlock().await.unwrap();
    assert_eq!(unlocked, Unlocked::Freed, "the clean-up left it alone");

    redis.assert_nothing_left().await;
    redis.network.clear_log();
    sleep(secs(60)).await;
    assert_eq!(redis.network.count(&Matcher::requests()), 0);
}
