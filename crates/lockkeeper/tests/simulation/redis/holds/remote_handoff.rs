//! Tests remote hand-off, in which a release grants the mutex to the first queued waiter and sends it a message.
//!
//! The lock is then *reserved* for that waiter with a short *provisional lease*, until its first renewal. In some tests
//! the message is lost or late, or has no receiver.

use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{Error, HoldState, Layout, Lease, Mutex, MutexGuard, Unlocked};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::trusted;
use crate::fixture::{
    Client, ROUND_TRIP, SimulatedRedis, Traffic, acquires, locking, ms, secs, spawn, timed, within_an_hour,
};

const NAME: &str = "baton";

/// The waiters' lease.
const LEASE: Duration = secs(6);

/// How long a lock is reserved: a third of [`LEASE`], its drift allowance and margin, and the time for one renewal.
const RESERVATION: Duration = ms(2_000 + 62 + 600 + 100);

type Waiter = JoinHandle<Result<(MutexGuard, Instant), Error>>;

fn queue_length(redis: &SimulatedRedis) -> usize {
    redis.server().members(&format!("lockkeeper_queue:{{{NAME}}}")).len()
}

/// Starts a waiter, which is queued after a busy reply, a subscription and a second busy reply.
async fn enqueue(redis: &SimulatedRedis, mutex: &Mutex) -> Waiter {
    let ahead = queue_length(redis);
    let waiter = locking(mutex);
    sleep(ROUND_TRIP * 4).await;
    assert_eq!(queue_length(redis), ahead + 1);
    waiter
}

async fn redis_with_held_lock() -> (SimulatedRedis, MutexGuard) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let guard = redis.lock_after_waiting(NAME).await;
    (redis, guard)
}

/// Unlocks, and returns the waiter's guard and how long after the start of the unlock it came.
async fn hand_off(guard: MutexGuard, waiter: Waiter) -> (MutexGuard, Duration) {
    let freed = Instant::now();
    let token = guard.token();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    let (next, got) = within_an_hour(waiter).await.unwrap().unwrap();
    assert!(next.token() > token);
    (next, got - freed)
}

/// Twenty processes get the lock in arrival order. Each hand-off runs only the release script.
#[test(paused)]
async fn a_release_is_the_only_script_of_a_turn() {
    const PROCESSES: usize = 20;
    let (redis, mut guard) = redis_with_held_lock().await;
    let mut waiters = Vec::new();
    for _ in 0..PROCESSES {
        waiters.push(enqueue(&redis, &redis.client().mutex(NAME)).await);
    }

    redis.network.clear_log();
    for waiter in waiters {
        let (next, took) = hand_off(guard, waiter).await;
        assert_eq!(took, ROUND_TRIP);
        guard = next;
    }
    guard.unlock().await.unwrap();

    let kinds: Vec<_> = redis
        .network
        .calls(&Matcher::requests())
        .iter()
        .map(|call| call.kind)
        .collect();
    assert_eq!(kinds, [CallKind::Release; PROCESSES + 1]);
    redis.assert_nothing_left().await;
}

/// A hand-off grants a short lease at first. The first renewal extends it to the full lease.
#[test(paused)]
async fn a_handed_off_lock_is_soon_held_for_its_whole_lease() {
    // The first renewal is sent 20 ms after the hand-off. A fixed lease is never renewed, so it must be complete from
    // the start.
    let first_renewal = ms(20) + ROUND_TRIP;
    for (lease, whole_after) in [
        (Lease::renewed(secs(30)), first_renewal),
        (Lease::fixed(secs(20)), ms(0)),
    ] {
        let (redis, guard) = redis_with_held_lock().await;
        let waiter = enqueue(&redis, &redis.client().mutex(NAME).lease(lease)).await;

        let (guard, _) = hand_off(guard, waiter).await;
        assert_eq!(guard.remaining() < lease.duration() / 2, lease.is_renewed());

        sleep(whole_after + ms(1)).await;
        assert_eq!(guard.remaining(), trusted(lease.duration()) - ROUND_TRIP - ms(1));
        assert_eq!(redis.server().ttl(NAME), Some(lease.duration() - ROUND_TRIP));

        guard.unlock().await.unwrap();
        redis.assert_nothing_left().await;
    }
}

/// The short lease of a hand-off would look like a renewal that came almost too late.
#[test(paused)]
async fn the_first_renewal_after_a_hand_off_reports_no_slack() {
    let exporter = PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&exporter);
    let assert_samples = |count: u32| {
        let page = exporter.handle().render();
        let sample = format!("lockkeeper_renewal_slack_seconds_count {count}");
        assert!(page.lines().any(|line| line == sample), "no {sample} in:\n{page}");
    };

    let (redis, guard) = redis_with_held_lock().await;
    let client = redis.client();
    let waiter = enqueue(&redis, &client.mutex(NAME).lease(Lease::renewed(LEASE))).await;
    let (_guard, _) = hand_off(guard, waiter).await;

    sleep(secs(1)).await;
    assert_eq!(client.traffic(NAME).renewals, 1);
    assert_samples(0);

    sleep(LEASE / 3).await;
    assert_eq!(client.traffic(NAME).renewals, 2);
    assert_samples(1);
}

/// The new holder allows for a server whose clock is 1% fast, and for one whose clock has stepped.
#[test(paused)]
async fn a_handed_off_lock_is_relied_on_for_less_than_its_reservation() {
    let wait = ms(500);
    let margin = LEASE / 10 + ms(2);
    for step in [Duration::ZERO, ms(200)] {
        let (redis, guard) = redis_with_held_lock().await;
        let client = redis.client();
        let waiter = enqueue(&redis, &client.mutex(NAME).lease(Lease::renewed(LEASE))).await;

        // The release comes `wait` after the waiter's last request.
        let asked = client.link.calls(&acquires(NAME)).last().unwrap().at;
        sleep(asked + wait - redis.network.now()).await;
        redis.server().step_clock_forward(step);
        let (guard, _) = hand_off(guard, waiter).await;

        // The drift allowance of 1% covers the time since that request too, unless the server's clock has stepped.
        let lasts = if step.is_zero() {
            RESERVATION - (wait + RESERVATION) / 100 - ROUND_TRIP
        } else {
            RESERVATION - RESERVATION / 100
        };
        assert_eq!(guard.remaining(), lasts - margin, "{step:?}");
    }
}

/// The release script skips a disconnected waiter, so it causes no delay.
#[test(paused)]
async fn a_dead_waiter_costs_nothing() {
    let (redis, guard) = redis_with_held_lock().await;
    let dead = redis.client();
    let last = redis.client();
    let _buried = enqueue(&redis, &dead.mutex(NAME)).await;
    let waiter = enqueue(&redis, &last.mutex(NAME)).await;

    dead.link.crash();
    sleep(ROUND_TRIP).await;

    let listed = last.inspect(NAME).await.unwrap().waiting;
    assert_eq!(listed.len(), 1, "a dead process is not shown as waiting: {listed:?}");
    let (_guard, took) = hand_off(guard, waiter).await;
    assert_eq!(took, ROUND_TRIP);
}

/// Each connected but unresponsive waiter delays the queue by a third of its lease.
#[test(paused, model = [1_usize, 2])]
async fn frozen_waiters_cost_a_third_of_their_lease_each(frozen: usize) {
    let (redis, guard) = redis_with_held_lock().await;
    let clients: Vec<_> = (0..=frozen).map(|_| redis.client()).collect();
    let mut waiters = Vec::new();
    for client in &clients {
        waiters.push(enqueue(&redis, &client.mutex(NAME).lease(Lease::renewed(LEASE))).await);
    }

    for client in &clients[..frozen] {
        client.link.partition();
    }
    let (guard, took) = hand_off(guard, waiters.remove(frozen)).await;

    // The live waiter acquires the expired lock at its next retry, whether or not it heads the queue.
    assert!(took > RESERVATION, "{took:?}");
    let most = RESERVATION * u32::try_from(frozen).unwrap() + ms(5);
    assert!(took <= most, "{took:?}");

    guard.unlock().await.unwrap();
    let freed = Instant::now();
    redis.network.heal_all();

    // The frozen waiters never received a guard. Now they get the lock, in any order.
    let grants = within_an_hour(join_all(
        waiters.into_iter().map(async |waiter| waiter.await.unwrap().unwrap().1),
    ))
    .await;
    assert!(grants.iter().all(|granted_at| *granted_at >= freed));
}

#[test(paused, model = [Lease::renewed(secs(600)), Lease::fixed(secs(600))])]
async fn a_frozen_waiter_with_a_long_lease_costs_at_most_the_default_lease(lease: Lease) {
    let (redis, guard) = redis_with_held_lock().await;
    let frozen = redis.client();
    let live = redis.client();
    let _frozen = enqueue(&redis, &frozen.mutex(NAME).lease(lease)).await;
    let waiter = enqueue(&redis, &live.mutex(NAME).lease(lease)).await;

    frozen.link.partition();
    let (_, took) = hand_off(guard, waiter).await;
    assert!(took <= secs(30) + ms(5), "{took:?}");
}

/// The provisional lease has an upper limit, so it would not survive the pauses for which a caller chose a long lease.
/// The waiter therefore spends one more round trip to get its whole lease.
#[test(paused)]
async fn a_long_lease_is_confirmed_before_its_guard_is_returned() {
    let (redis, guard) = redis_with_held_lock().await;
    let lease = secs(600);
    let waiter = enqueue(&redis, &redis.client().mutex(NAME).lease(Lease::renewed(lease))).await;

    let (guard, took) = hand_off(guard, waiter).await;
    assert_eq!(took, ROUND_TRIP * 2);
    assert!(guard.remaining() > trusted(lease) - secs(1), "{:?}", guard.remaining());
    assert!(redis.server().ttl(NAME).unwrap() > lease - secs(1));
}

/// Users choose a lease to survive pauses. That must hold right after a hand-off too.
#[test(paused)]
async fn a_pause_right_after_a_handoff_costs_no_lock() {
    let (redis, guard) = redis_with_held_lock().await;
    let (guard, _) = hand_off(guard, enqueue(&redis, &redis.client().mutex(NAME)).await).await;

    redis.network.freeze(0);
    sleep(secs(10)).await;
    assert_eq!(guard.state(), HoldState::Doubtful, "after a third of the lease");

    redis.network.thaw(0);
    sleep(ms(100)).await;
    assert_eq!(guard.state(), HoldState::Held);
    assert!(guard.remaining() > secs(25), "{:?}", guard.remaining());
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

/// Order matters most when holds are long.
#[test(paused)]
async fn holds_of_more_than_a_second_are_handed_off_in_order() {
    let (redis, mut guard) = redis_with_held_lock().await;
    let mut waiters = Vec::new();
    for _ in 0..4 {
        waiters.push(enqueue(&redis, &redis.client().mutex(NAME)).await);
    }

    for waiter in waiters {
        sleep(ms(1_100)).await;
        let (next, took) = hand_off(guard, waiter).await;
        assert_eq!(took, ROUND_TRIP);
        guard = next;
    }
}

/// Unlocks with a waiter that misses the hand-off message. Returns the owner id for which the lock is reserved.
async fn miss_a_handoff(redis: &SimulatedRedis, guard: MutexGuard, client: &Client) -> (Waiter, String) {
    let waiter = enqueue(redis, &client.mutex(NAME)).await;
    let lost = client.link.on(Matcher::signals()).black_hole();
    guard.unlock().await.unwrap();
    assert_eq!(lost.times_fired(), 1);
    assert_eq!(queue_length(redis), 0);
    redis.network.clear_log();
    (waiter, redis.server().holder(NAME).expect("it is kept for the next"))
}

/// The waiter's next poll has the same owner id, and gets the reserved lock.
#[test(paused)]
async fn a_lost_handoff_message_costs_one_retry() {
    let (redis, guard) = redis_with_held_lock().await;
    let client = redis.client();

    let (waiter, reserved_for) = miss_a_handoff(&redis, guard, &client).await;
    let (granted, took) = timed(waiter).await;
    let (guard, _) = granted.unwrap().unwrap();

    assert_eq!(guard.owner(), &*reserved_for);
    assert_eq!(client.traffic(NAME), Traffic::NONE.acquires(1));
    assert!(
        took <= ms(5_500),
        "{took:?} is more than the poll interval of five seconds with its jitter"
    );

    guard.unlock().await.unwrap();
    redis.assert_nothing_left().await;
}

/// A waiter without a subscription revokes its queue entry, which frees the reserved lock for its next attempt.
#[test(paused)]
async fn a_handoff_message_lost_with_its_connection_costs_two_round_trips() {
    let (redis, guard) = redis_with_held_lock().await;
    let client = redis.client();
    let (waiter, reserved_for) = miss_a_handoff(&redis, guard, &client).await;

    redis.server().drop_subscribers();
    let (granted, took) = timed(waiter).await;
    let (guard, _) = granted.unwrap().unwrap();

    assert_eq!(took, ROUND_TRIP * 2);
    assert_eq!(client.traffic(NAME), Traffic::NONE.acquires(2).releases(1));
    assert_ne!(guard.owner(), reserved_for);

    guard.unlock().await.unwrap();
    redis.assert_nothing_left().await;
}

/// A hand-off message that arrives after another client got the lock is ignored.
#[test(paused)]
async fn a_stale_handoff_message_is_ignored() {
    let (redis, guard) = redis_with_held_lock().await;
    let client = redis.client();

    // The waiter asks again when the lease that it has seen ends.
    redis.server().expire(NAME, Some(ms(50)));
    let waiter = enqueue(&redis, &client.mutex(NAME)).await;
    let slow = client.link.on(Matcher::signals().containing("granted")).hold_replies();
    guard.unlock().await.unwrap();

    // An operator frees the lock, and another client acquires it at once.
    redis.server().remove(NAME);
    redis
        .server()
        .set_field(NAME, "0a1b2c3d-0000-4000-8000-000000000000:7", "1");
    redis.server().expire(NAME, Some(secs(60)));
    redis.network.clear_log();

    sleep(ms(60)).await;
    assert_eq!(slow.times_fired(), 1);
    assert_eq!(client.traffic(NAME), Traffic::NONE.acquires(1));

    slow.release();
    sleep(secs(1)).await;
    assert!(!waiter.is_finished(), "a peer has it");

    assert!(redis.client().force_unlock(NAME).await.unwrap());
    let (guard, _) = within_an_hour(waiter).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
}

/// The waiter must not believe an old hand-off message because of the server's timestamps.
///
/// 1. The lock is handed off to the waiter. The message is held back, and the reservation expires.
/// 2. Another client acquires the lock, and the server's clock steps back.
/// 3. The waiter's poll gets a busy reply, whose timestamp is now older than that of the hand-off.
/// 4. The message arrives.
#[test(paused)]
async fn an_expired_handoff_is_ignored_although_the_clock_has_stepped_back() {
    let (redis, guard) = redis_with_held_lock().await;
    let client = redis.client();
    let waiter = enqueue(&redis, &client.mutex(NAME).lease(Lease::renewed(LEASE))).await;

    let message = client.link.on(Matcher::signals().containing("granted")).hold_replies();
    let poll = client.link.on(acquires(NAME)).hold_requests();

    guard.unlock().await.unwrap();
    sleep(RESERVATION + ms(10)).await;

    let other = redis.client().mutex(NAME).try_lock().await.unwrap();
    redis.server().step_clock_back(secs(4));
    for held_back in [poll, message] {
        held_back.fired().await;
        held_back.release();
        sleep(ms(10)).await;
    }

    assert!(!waiter.is_finished(), "two holders");
    drop(hand_off(other, waiter).await);
}

/// A request that arrives after its owner's release must leave no queue entry. Otherwise the lock would be handed to a
/// waiter that is gone.
#[test(paused)]
async fn a_late_request_leaves_no_entry_in_the_queue() {
    let (redis, guard) = redis_with_held_lock().await;
    let client = redis.client();

    // The second acquire would make the queue entry. It loses its connection, and stays in the network.
    let slow = client.link.on(acquires(NAME)).nth(2).hold_requests();
    client.link.on(acquires(NAME)).nth(2).cut_after_request();
    let waiter = locking(&client.mutex(NAME));
    slow.fired().await;

    // The waiter gets the lock without that request, and releases it.
    let (guard, _) = hand_off(guard, waiter).await;
    guard.unlock().await.unwrap();

    // The lock is busy when the old request arrives, so that makes an entry. The keeper's next release removes it.
    let guard = redis.client().mutex(NAME).lock().await.unwrap();
    slow.release();
    sleep(ROUND_TRIP).await;
    assert_eq!(queue_length(&redis), 1, "the late request has run");

    sleep(ms(20)).await;
    assert_eq!(queue_length(&redis), 0, "the release was retried");
    guard.unlock().await.unwrap();
}

/// A caller that is cancelled during its hand-off does not block the next waiter.
#[test(paused, model = [0_u64, 1, 2, 3])]
async fn a_handoff_to_a_departed_caller_reaches_the_next_waiter(departs_after_ms: u64) {
    let (redis, guard) = redis_with_held_lock().await;
    let gone = enqueue(&redis, &redis.client().mutex(NAME)).await;
    let waiter = enqueue(&redis, &redis.client().mutex(NAME)).await;

    let handoff_task = spawn(hand_off(guard, waiter));
    sleep(ms(departs_after_ms)).await;
    gone.abort();
    // If the caller already has the lock, this drops its guard.
    drop(gone);

    let (guard, took) = handoff_task.await.unwrap();
    assert_eq!(took, ms(departs_after_ms) + ROUND_TRIP);
    guard.unlock().await.unwrap();
    redis.assert_nothing_left().await;
}

/// By Redisson's rule for key names, `{baton}` has the queue of `baton`. A release of one could be handed to a waiter
/// of the other.
#[test(paused)]
async fn a_name_cannot_share_the_queue_of_another() {
    let (redis, _guard) = redis_with_held_lock().await;
    let rejected = redis.client().mutex(&format!("{{{NAME}}}")).lock().await;
    lockkeeper_testkit::assert_invalid(rejected, "would share the queue");
}

/// Nothing renews a grant that its caller has not picked up, so the silence says nothing about the server.
#[test(paused)]
async fn a_wait_behind_a_stalled_receiver_is_no_outage() {
    let (redis, guard) = redis_with_held_lock().await;
    let mutex = redis.client().mutex(NAME).lease(Lease::renewed(secs(2)));

    // This caller joins the queue, and is then no longer polled.
    let mut stalled = Box::pin(mutex.lock());
    tokio::time::timeout(ms(20), &mut stalled).await.unwrap_err();

    guard.unlock().await.unwrap();
    let error = mutex.clone().max_wait(ms(700)).lock().await.unwrap_err();
    assert!(error.is_busy(), "{error:?}");
}

/// The server keeps a queue entry much longer than a lease, and would hand the lock off to it for nothing.
#[test(paused)]
async fn an_entry_is_removed_after_an_outage_that_outlasts_its_lease() {
    let (redis, guard) = redis_with_held_lock().await;
    let client = redis.client();
    let mutex = client.mutex(NAME).lease(Lease::renewed(LEASE));
    let waiter = enqueue(&redis, &mutex).await;

    client.link.partition();
    assert!(waiter.await.unwrap().unwrap_err().is_unreachable());
    sleep(LEASE * 10).await;

    client.link.heal();
    let waiter = locking(&mutex);
    sleep(secs(5)).await;

    let (guard, took) = hand_off(guard, waiter).await;
    assert!(took <= ROUND_TRIP * 2, "{took:?}");
    guard.unlock().await.unwrap();
    redis.assert_nothing_left().await;
}
