//! Renewal survives faults, stops with the hold, touches no other hold, and never re-acquires a lock.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::{CallKind, Fault, Matcher};
use lockkeeper::{Error, HoldState, Layout, Lease, LossReason, Mutex, MutexGuard, Refusal, Scope, Unlocked};
use tokio::time::{Instant, sleep, timeout};

use super::trusted;
use crate::fixture::{
    Client, LAYOUTS, ROUND_TRIP, SimulatedRedis, Traffic, assert_lost_after, locking, ms, renewals, secs, spawn, timed,
    within_an_hour,
};

const LEASE: Duration = ms(1500);
/// The time between two renewals: a third of the lease.
const PERIOD: Duration = ms(500);

/// Asserts for `span` that the guard has this state and `other` cannot acquire.
async fn assert_stays(state: HoldState, guard: &MutexGuard, other: &Mutex, span: Duration) {
    let started = Instant::now();
    while started.elapsed() < span {
        assert_eq!(guard.state(), state, "after {:?}", started.elapsed());
        let attempt = other.try_lock().await;
        assert_matches!(attempt, Err(Error::Busy { .. }));
        sleep(ms(25) - ROUND_TRIP).await;
    }
}

async fn hold(client: &Client, name: &str, lease: Duration) -> MutexGuard {
    client.mutex(name).lease(Lease::renewed(lease)).lock().await.unwrap()
}

/// From redisson/redisson#775.
#[test(paused, model = LAYOUTS)]
async fn a_stalled_renewal_is_retried_within_the_lease(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client_within(ms(150));
    let other = redis.client().mutex("stalled");
    let guard = hold(&client, "stalled", LEASE).await;

    let stall = client.link.on(renewals("stalled")).hold_requests();
    stall.fired().await;
    // The first renewal fails at the response timeout. The hold is doubtful from half of its lease.
    assert_stays(HoldState::Held, &guard, &other, LEASE / 2 - PERIOD).await;
    assert_stays(HoldState::Doubtful, &guard, &other, ms(50)).await;
    assert_eq!(stall.times_fired(), 2);

    stall.release();
    sleep(ROUND_TRIP * 2).await;
    redis.network.clear_log();
    assert_stays(HoldState::Held, &guard, &other, LEASE * 2).await;
    assert_eq!(client.traffic("stalled"), Traffic::NONE.renewals(6), "renewal goes on");
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

/// From redisson/redisson#775.
#[test(paused, model = LAYOUTS)]
async fn a_black_hole_within_the_lease_does_not_end_the_hold(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client_within(ms(100));
    let other = redis.client().mutex("hole");
    let guard = hold(&client, "hole", LEASE).await;

    let hole = client.link.on(Matcher::any()).black_hole();
    hole.fired().await;
    assert_stays(HoldState::Held, &guard, &other, LEASE / 2 - PERIOD).await;
    assert_stays(HoldState::Doubtful, &guard, &other, ms(100)).await;
    let since_the_acquire = LEASE / 2 + ms(100);
    assert_eq!(
        guard.remaining(),
        trusted(LEASE) - since_the_acquire,
        "nothing came through"
    );

    hole.remove();
    // The last lost renewal times out, and the pause after it is at most an eighth of the period.
    sleep(ms(100) + PERIOD / 8 + ROUND_TRIP).await;
    assert_stays(HoldState::Held, &guard, &other, LEASE * 2).await;
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

/// Asserts that no owner id was renewed after its release was sent, and returns the number of renewed owner ids.
fn assert_renewed_only_while_held(redis: &SimulatedRedis) -> usize {
    let mut released = BTreeSet::new();
    let mut renewed = BTreeSet::new();

    for call in redis.network.log() {
        if call.kind == CallKind::Release {
            released.extend(call.owners.clone());
        } else if call.kind == CallKind::Renew {
            assert!(!call.owners.iter().any(|owner| released.contains(owner)), "{call:?}");
            renewed.extend(call.owners.clone());
        }
    }
    renewed.len()
}

/// From redisson/redisson#7272.
#[test(paused, model = LAYOUTS)]
async fn a_released_lock_is_never_renewed(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();

    let hold_and_release = async |round: u32| {
        let mutex = client.mutex(&format!("short:{round}")).lease(Lease::renewed(LEASE));
        let scope = Scope::new();
        let guard = scope.lock(&mutex).await.unwrap();
        if round.is_multiple_of(2) {
            // Some rounds release while their first renewal is in flight, the others right after the grant.
            sleep(PERIOD - ms(1)).await;
        }

        // The hold ends by an unlock, by a drop, or by the unlocks of two re-entrant guards.
        match round % 3 {
            0 => assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed),
            1 => drop(guard),
            _ => {
                let inner = scope.lock(&mutex).await.unwrap();
                assert_eq!(guard.unlock().await.unwrap(), Unlocked::StillHeld);
                assert_eq!(inner.unlock().await.unwrap(), Unlocked::Freed);
            }
        }
    };

    join_all((0..12).map(hold_and_release)).await;
    redis.assert_nothing_left().await;

    sleep(LEASE * 3).await;
    let renewed_holds = assert_renewed_only_while_held(&redis);
    assert_eq!(renewed_holds, 6, "the even rounds");
    redis.assert_nothing_left().await;
}

#[test(paused, model = LAYOUTS)]
async fn each_reentrant_guard_reports_a_known_loss(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let mutex = client.mutex("a").lease(Lease::fixed(LEASE));
    let scope = Scope::new();
    let outer = scope.lock(&mutex).await.unwrap();
    let inner = scope.lock(&mutex).await.unwrap();

    sleep(LEASE * 2).await;
    let _next = redis.client().mutex("a").try_lock().await.unwrap();

    let before = client.traffic("a");
    let unlocked = inner.unlock().await;
    assert!(unlocked.as_ref().is_err_and(Error::is_lost), "{unlocked:?}");
    assert_eq!(client.traffic("a"), before);
    assert!(outer.unlock().await.unwrap_err().is_lost());
}

#[test(paused, model = LAYOUTS)]
async fn nothing_is_renewed_after_many_fast_cycles(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();

    let cycles = async |task: u64| {
        let mutex = client.mutex(&format!("fast:{task}"));
        let mutex = mutex.lease(Lease::renewed(ms(90))).margin(ms(2));

        // Every third hold lasts for 0 to 48 ms, and a renewal is due after 30. Every second guard is only dropped.
        for round in 0..36 {
            let guard = mutex.lock().await.unwrap();
            if round % 3 == 0 {
                sleep(ms((task + round) % 9 * 6)).await;
            }
            assert_eq!(guard.state(), HoldState::Held);
            if round % 2 == 0 {
                assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
            }
        }
    };

    within_an_hour(join_all((0..8).map(cycles))).await;
    redis.assert_nothing_left().await;
    let renewed_holds = assert_renewed_only_while_held(&redis);
    assert!(renewed_holds >= 8 * 4, "the holds of 30 ms or more");
    assert_eq!(redis.network.count(&Matcher::kind(CallKind::Acquire)), 8 * 36);

    redis.network.clear_log();
    sleep(secs(60)).await;
    assert_eq!(redis.network.count(&Matcher::kind(CallKind::Renew)), 0);
}

#[test(paused, model = LAYOUTS)]
async fn a_deleted_key_is_reported_and_never_made_again(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let guard = hold(&client, "deleted", LEASE).await;
    sleep(PERIOD).await;

    redis.server().remove("deleted");
    assert_lost_after(guard.lost(), PERIOD, LossReason::GoneOnServer).await;
    assert_eq!(guard.state(), HoldState::Lost(LossReason::GoneOnServer));

    assert_lost!(guard.extend(LEASE).await, LossReason::GoneOnServer);
    assert!(!redis.server().exists("deleted"), "a renewal made it again");
    sleep(LEASE * 2).await;
    assert_eq!(client.traffic("deleted").acquires, 1);
    assert_eq!(client.traffic("deleted").renewals, 2, "a lost hold is not renewed");

    assert_lost!(guard.unlock().await, LossReason::GoneOnServer);
    drop(client.mutex("deleted").try_lock().await.unwrap());
}

/// Cuts the holder off, and asserts that `other` cannot acquire before the guard's deadline.
async fn assert_excludes_until_its_deadline(client: &Client, guard: &MutexGuard, other: &Mutex) {
    client.link.partition();
    let _next = within_an_hour(other.lock()).await.unwrap();
    assert_matches!(guard.state(), HoldState::Lost(_), "two holders: {guard:?}");
}

#[test(paused, model = LAYOUTS)]
async fn a_late_renewal_does_not_undo_an_extension(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let guard = hold(&client, "extended", LEASE).await;

    let late = client.link.on(renewals("extended")).times(1);
    late.delay_requests(ms(300)).fired().await;
    guard.extend(secs(60)).await.unwrap();
    sleep(ms(300)).await;

    assert_excludes_until_its_deadline(&client, &guard, &redis.client().mutex("extended")).await;
}

/// An extension is retried until the deadline that the guard had at the call.
#[test(paused, model = LAYOUTS)]
async fn an_extension_fails_without_a_loss_if_a_renewal_has_moved_the_deadline(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let guard = hold(&client, "extended", LEASE).await;

    let late = client.link.on(renewals("extended")).times(1);
    late.delay_replies(ms(20)).fired().await;
    client.link.on(renewals("extended")).refuse(Refusal::NotReady);

    assert_matches!(guard.extend(secs(60)).await, Err(Error::Refused { .. }));
    assert_eq!(guard.state(), HoldState::Doubtful);
}

#[test(paused, model = LAYOUTS)]
async fn a_cancelled_extension_does_not_undo_a_later_one(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let mutex = client.mutex("extended").lease(Lease::fixed(LEASE));
    let guard = mutex.lock().await.unwrap();

    client.link.on(renewals("extended")).times(1).delay_requests(ms(300));
    timeout(ms(10), guard.extend(secs(2))).await.unwrap_err();
    guard.extend(secs(60)).await.unwrap();
    sleep(ms(300)).await;

    assert_excludes_until_its_deadline(&client, &guard, &redis.client().mutex("extended")).await;
}

/// A waiter does not sleep for the hour that a dead holder's key seems to have.
#[test(paused, model = LAYOUTS)]
async fn a_far_too_long_ttl_delays_a_waiter_by_one_recheck(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    redis.server().occupy("stepped", layout, Some(secs(3600)));
    let waiting = locking(&redis.client().mutex("stepped"));
    redis.wait_for_subscriber("stepped").await;

    redis.server().remove("stepped");
    let (guard, waited) = timed(waiting).await;
    drop(guard.unwrap().unwrap());

    // A waiter with a queue entry asks again every five seconds, and one in the plain layout every 100 ms. The pause
    // has up to a tenth of jitter.
    let recheck = if layout == Layout::Plain { ms(100) } else { secs(5) };
    assert!(
        (recheck..=recheck * 11 / 10 + ROUND_TRIP).contains(&waited),
        "{waited:?}"
    );
}

/// From hashicorp/consul#18271.
#[test(paused, model = LAYOUTS)]
async fn a_disconnected_holder_notices_the_loss_before_the_next_grant(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client_within(ms(300));
    let lease = secs(3);
    let began = Instant::now();
    let guard = hold(&client, "cut", lease).await;

    client.link.partition();
    let lost = guard.lost();
    let reported = spawn(async move { (lost.await, began.elapsed()) });

    let next = within_an_hour(redis.client().mutex("cut").lock()).await.unwrap();
    assert!(began.elapsed() > lease);

    let (reason, reported) = reported.await.unwrap();
    assert_matches!(reason, LossReason::RenewalFailed(_));
    assert_eq!(reported, trusted(lease));
    assert_eq!(guard.state(), HoldState::Lost(reason.clone()));
    assert_lost!(guard.unlock().await, reason);

    client.link.heal();
    assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
    let again = within_an_hour(hold(&client, "cut", lease)).await;
    assert_eq!(again.state(), HoldState::Held);
}

/// From mike-marcacci/node-redlock#103.
#[test(paused, model = LAYOUTS)]
async fn one_guard_is_extended_any_number_of_times(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let mutex = client.mutex("extended").lease(Lease::fixed(secs(5)));
    let guard = mutex.lock().await.unwrap();
    let owner = guard.owner().to_owned();
    let token = guard.token();

    for lease in (6..=45).map(secs) {
        guard.extend(lease).await.unwrap();
        assert_eq!(guard.remaining(), trusted(lease) - ROUND_TRIP);
        assert_eq!(redis.server().ttl("extended"), Some(lease - ms(1)));
    }

    assert_eq!(guard.owner(), owner.as_str());
    assert_eq!(guard.token(), token);
    assert_eq!(redis.server().holder("extended"), Some(owner));
    assert_eq!(
        client.traffic("extended"),
        Traffic::NONE.acquires(1).renewals(40),
        "taken once"
    );
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

/// The retries speed up towards the deadline, so that a short recovery of the server is enough.
#[test(paused)]
async fn a_failed_renewal_is_retried_within_an_eighth_of_the_time_left() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let guard = client.mutex("a").lease(Lease::renewed(secs(3))).lock().await.unwrap();
    let deadline = redis.network.now() + guard.remaining();

    client.link.on(renewals("a")).inject(Fault::ResetInsteadOfReply);
    sleep(guard.remaining() - ms(200)).await;

    let calls = client.link.calls(&renewals("a"));
    assert!(calls.len() > 10, "{calls:?}");
    for pair in calls.windows(2) {
        let failed = pair[0].at + ROUND_TRIP;
        let pause = pair[1].at - failed;

        // The pause is also at most an eighth of the renewal interval, and is shortened at random by up to half.
        let longest = (deadline - failed).min(secs(1)) / 8;
        // Timers round up to milliseconds.
        assert!(
            (longest / 2..=longest + ms(1)).contains(&pause),
            "{pause:?} of {longest:?}"
        );
    }
}
