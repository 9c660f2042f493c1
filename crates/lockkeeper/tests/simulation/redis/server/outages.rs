//! Dead, frozen and unreachable servers.
//!
//! Every call fails on time with the right error, and the keeper works again afterwards.

use std::time::Duration;

use lockkeeper::simulation::{Matcher, Network};
use lockkeeper::{Effect, Error, HoldState, Layout, Lease, LossReason, Polling, Unlocked};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{times_out_after, unreachable_after};
use crate::fixture::{LAYOUTS, ROUND_TRIP, SimulatedRedis, acquires, locking, ms, renewals, secs, soon, timed};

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

/// Covers a new call, a call that is already waiting, a try and a polling call. None reports contention or returns
/// late, and the keeper recovers. From redisson/redisson#2790, etcd-io/etcd#10111 and leandromoreira/redlock-rb#108.
#[test(paused, model = outages())]
async fn waits_end_on_time(row: (Outage, Layout)) {
    let (outage, layout) = row;
    let wait_timeout = ms(900);
    let request_timeout = ms(300);
    let redis = SimulatedRedis::new(layout);
    let client = redis.client_within(request_timeout);
    let holder = redis.client();
    let guard = holder.mutex("held").lease(Lease::fixed(secs(60))).lock().await.unwrap();
    let mutex = |name: &str| client.mutex(name).max_wait(wait_timeout);
    let held = mutex("held");
    let free = mutex("free");
    let tried = mutex("tried");
    let zero = mutex("zero").max_wait(Duration::ZERO);
    let polled = mutex("polled").polling(Polling::every(ms(40)));
    let ((waited, took), (free, polled, tried, zero)) = tokio::join!(timed(held.lock()), async {
        redis.wait_for_subscriber("held").await;
        outage.begin(&redis.network);
        tokio::join!(
            unreachable_after(free.lock()),
            unreachable_after(polled.lock()),
            unreachable_after(tried.try_lock()),
            unreachable_after(zero.lock()),
        )
    });
    assert!(waited.is_err(), "{waited:?}");
    assert_eq!(took, wait_timeout);
    assert_eq!(free, wait_timeout);
    assert_eq!(polled, wait_timeout);
    assert_eq!(tried, request_timeout);
    assert_eq!(zero, request_timeout);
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
    assert_eq!(times_out_after(mutex.lock()).await, ms(700));
    assert_eq!(waiter.traffic("polled")[0], 6);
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
    assert_eq!(waiter.traffic("left")[0], 3, "two of the wait, and the try");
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
    let busy = mutex.try_lock().await;
    assert!(matches!(busy, Err(Error::Busy { time_left: Some(_), .. })), "{busy:?}");
    assert_eq!(times_out_after(mutex.lock()).await, wait);

    let ours = client.mutex("ours").lease(Lease::fixed(secs(2))).lock().await.unwrap();
    let doomed = client.mutex("doomed").lock().await.unwrap();
    let forced = client.mutex("forced").lock().await.unwrap();
    assert!(other.force_unlock("forced").await.unwrap());
    assert_lost!(forced.unlock().await, LossReason::GoneOnServer);

    client.link.partition();
    assert_eq!(unreachable_after(mutex.lock()).await, wait);
    assert_eq!(unreachable_after(mutex.try_lock()).await, request_timeout);
    assert_eq!(unreachable_after(client.inspect("typed")).await, request_timeout);
    assert_eq!(unreachable_after(client.force_unlock("typed")).await, request_timeout);
    let left = ours.remaining();
    let (extended, took) = timed(ours.extend(secs(3))).await;
    // The call gives up early if its next request would come after the deadline.
    let has_given_up = took < left && extended.as_ref().is_err_and(Error::is_unreachable);
    if !has_given_up {
        assert_lost!(extended, LossReason::DeadlinePassed);
        assert_eq!(took, left);
    }
    assert_eq!(ours.lost().await, LossReason::DeadlinePassed);
    assert_lost!(ours.unlock().await, LossReason::DeadlinePassed);
    // The release would retry for the 30 s lease. Dropping the call moves it to the background.
    assert!(timeout(ms(300), doomed.unlock()).await.is_err());
    client.link.heal();
    sleep(secs(2)).await;
    assert!(!redis.server().exists("doomed"));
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
    assert!(matches!(reason, LossReason::RenewalFailed(_)), "{reason:?}");
    assert_eq!(Instant::now(), deadline);
    assert!(client.link.count(&renewals("paused")) > 0);

    let waiting = locking(&other.mutex("paused"));
    sleep(secs(1)).await;
    let thawed = Instant::now();
    redis.network.thaw(0);
    let (next, at) = soon("the lock after the pause", waiting).await.unwrap().unwrap();
    assert_eq!(at - thawed, ms(1));
    assert!(next.token() > guard.token());
    redis.network.wait_until_idle().await;
    assert_eq!(guard.state(), HoldState::Lost(reason.clone()));
    assert_lost!(guard.unlock().await, reason);
    client.close().await;
    assert_eq!(next.state(), HoldState::Held);
    assert_eq!(
        next.unlock().await.unwrap(),
        Unlocked::Freed,
        "the clean-up left it alone"
    );
    redis.assert_nothing_left().await;
    redis.network.clear_log();
    sleep(secs(60)).await;
    assert_eq!(redis.network.count(&Matcher::requests()), 0);
}
