//! The fair mutex's queue with dead, frozen and Redisson waiters.
//!
//! Once the lock is free, the first waiter has a *grace period* to take it. Then its entry is removed.
//!
//! A dead waiter leaves only its queue entry, so the tests simulate one by writing that entry.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::Matcher;
use lockkeeper::{Error, Keeper, Lease, Mutex, MutexGuard, Unlocked};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::new_redis;
use crate::fixture::{
    Client, ROUND_TRIP, SimulatedRedis, acquires, locking, ms, releases, secs, soon, spawn, timed, wait_until,
};

/// The grace period of these tests' clients, which is the shortest allowed.
const GRACE: Duration = secs(2);

/// The longest time between two polls: a second, its jitter, and the request.
const POLL: Duration = ms(1_100).saturating_add(ROUND_TRIP);

const HOUR: Duration = secs(3_600);

/// Owner ids in Lockkeeper's format and in Redisson's.
const DEAD: &str = "0b1c2d3e-0000-4000-8000-00000000dead:5000000000000000001";
const ALSO_DEAD: &str = "0b1c2d3e-0000-4000-8000-00000001dead:5000000000000000002";
const JAVA: &str = "1b1c2d3e-0000-4000-8000-00000000cafe:47";

const QUEUE: &str = "redisson_lock_queue:{f}";
/// The time at which each entry of the queue expires.
const ENDS: &str = "redisson_lock_timeout:{f}";

fn client(redis: &SimulatedRedis) -> Client {
    redis.client_from(Keeper::builder().fair_grace(GRACE))
}

async fn held(redis: &SimulatedRedis) -> (Mutex, MutexGuard) {
    let mutex = client(redis).fair_mutex("f");
    let guard = mutex.lock().await.unwrap();
    (mutex, guard)
}

/// Appends a queue entry that expires after the given time.
fn enqueue(redis: &SimulatedRedis, owner: &str, ttl: Duration) {
    let server = redis.server();
    server.set_items(QUEUE, [server.members(QUEUE), vec![owner.to_owned()]].concat());
    server.set_score(ENDS, owner, (server.time() + ttl).as_millis().try_into().unwrap());
}

/// The time until a queue entry expires.
fn time_left(redis: &SimulatedRedis, owner: &str) -> Duration {
    let end = redis.server().score(ENDS, owner).unwrap();
    ms(end.try_into().unwrap()).saturating_sub(redis.server().time())
}

/// Subscribes to a waiter's channel and ignores its messages.
fn idle_subscriber(redis: &SimulatedRedis, owner: &str) -> impl Send + use<> {
    redis
        .server()
        .idle_subscriber(&format!("redisson_lock__channel:{{f}}:{owner}"))
}

/// Waits for this many queue entries, and until their callers have subscribed.
async fn wait_for_queue(redis: &SimulatedRedis, count: usize) {
    wait_until("the queue", || redis.server().members(QUEUE).len() == count).await;
    sleep(ROUND_TRIP * 3).await;
}

fn assert_no_queue(redis: &SimulatedRedis) {
    assert!(!redis.server().exists(QUEUE));
    assert!(!redis.server().exists(ENDS));
}

/// Starts callers that each lock and unlock once. They start 1 ms apart, because callers of the same time all poll.
async fn start_turns(mutex: &Mutex, count: usize) -> Vec<JoinHandle<Result<Unlocked, Error>>> {
    let turn = async |mutex: Mutex| mutex.lock().await?.unlock().await;
    let mut callers = Vec::new();
    for _ in 0..count {
        sleep(ms(1)).await;
        callers.push(spawn(turn(mutex.clone())));
    }
    callers
}

/// Asserts that `count` dead waiters cost at most about one grace period each.
///
/// A waiter behind the dead one finds the lock free only when it polls, once a second. The server deducts that second
/// from the grace period, whether the poll came at once or late.
fn assert_graces(took: Duration, count: u32) {
    let shortest = GRACE - secs(1);
    let longest = shortest + POLL + ROUND_TRIP * 2;
    assert!((shortest * count..=longest * count).contains(&took), "{took:?}");
}

/// Returns how long it takes until all callers have had their turn.
async fn time_until_all_served(callers: Vec<JoinHandle<Result<Unlocked, Error>>>) -> Duration {
    let (results, took) = timed(join_all(callers)).await;
    for result in results {
        result.unwrap().unwrap();
    }
    took
}

/// A dead or frozen waiter delays the queue by one grace period, regardless of its entry's expiry.
/// From redisson/redisson#1104 and redisson/redisson#3730.
#[test(paused, model = [(1, false), (1, true), (2, false)])]
async fn each_dead_waiter_costs_one_grace((count, stays_subscribed): (u32, bool)) {
    let redis = new_redis();
    let (mutex, guard) = held(&redis).await;
    let _idle = stays_subscribed.then(|| idle_subscriber(&redis, DEAD));
    for owner in [DEAD, ALSO_DEAD].into_iter().take(count as usize) {
        enqueue(&redis, owner, HOUR);
    }
    let behind = start_turns(&mutex, 1).await;
    sleep(ROUND_TRIP * 4).await;

    guard.unlock().await.unwrap();
    assert_graces(time_until_all_served(behind).await, count);
    assert_no_queue(&redis);
}

#[test(paused, model = [(DEAD, true), (DEAD, false), (JAVA, true), (JAVA, false)])]
async fn tries_alone_clear_a_dead_head((head, has_timeout): (&'static str, bool)) {
    let redis = new_redis();
    let mutex = client(&redis).fair_mutex("f");
    enqueue(&redis, head, HOUR);
    if !has_timeout {
        redis.server().remove_score(ENDS, head);
    }

    // The head may be alive, so it gets its time first.
    assert!(mutex.try_lock().await.unwrap_err().is_busy());
    sleep(GRACE / 4).await;
    assert!(mutex.try_lock().await.unwrap_err().is_busy());
    sleep(GRACE / 2).await;

    mutex.try_lock().await.unwrap().unlock().await.unwrap();
    assert_no_queue(&redis);
}

#[test(paused)]
async fn a_waiter_that_tries_have_skipped_keeps_its_new_place() {
    let redis = new_redis();
    let (mutex, guard) = held(&redis).await;
    let stalled = client(&redis);
    let _waiter = locking(&stalled.fair_mutex("f").lease(Lease::fixed(HOUR)).max_wait(HOUR));
    wait_for_queue(&redis, 1).await;

    let outage = stalled.link.on(Matcher::any()).black_hole();
    guard.unlock().await.unwrap();
    assert!(mutex.try_lock().await.unwrap_err().is_busy());
    sleep(GRACE * 2).await;
    let _guard = mutex.try_lock().await.unwrap();

    outage.remove();
    wait_for_queue(&redis, 1).await;
    assert!(client(&redis).fair_mutex("f").try_lock().await.unwrap_err().is_busy());
    assert_eq!(redis.server().members(QUEUE).len(), 1);
    assert_eq!(
        redis.server().keys().iter().filter(|key| key.contains("woken")).count(),
        0
    );
}

#[test(paused)]
async fn a_dead_process_costs_one_grace_however_many_waiters_it_had() {
    let redis = new_redis();
    let (mutex, guard) = held(&redis).await;
    let mut live = Vec::new();
    for number in 1..=30 {
        // Dead and living waiters alternate. The dead ids differ only in their last digits, so they are of one process.
        let dead_owner = format!("{}{number:02}:10000", &DEAD[..DEAD.len() - 2]);
        enqueue(&redis, &dead_owner, HOUR);
        live.extend(start_turns(&mutex, 1).await);
        wait_for_queue(&redis, 2 * number).await;
    }

    guard.unlock().await.unwrap();
    // Each living waiter takes a round trip.
    assert_graces(time_until_all_served(live).await - ROUND_TRIP * 30, 1);
    assert_no_queue(&redis);
}

/// The holder and all waiters died. A new caller gets the lock within a lease plus a grace period.
/// From redisson/redisson#3730.
#[test(paused)]
async fn a_queue_of_only_dead_waiters_is_no_obstacle() {
    let redis = new_redis();
    let lease = ms(800);
    let dead = client(&redis);
    let _guard = dead.fair_mutex("f").lease(Lease::fixed(lease)).lock().await.unwrap();
    enqueue(&redis, DEAD, secs(300));

    dead.link.crash();
    let took = time_until_all_served(start_turns(&client(&redis).fair_mutex("f"), 1).await).await;
    assert_graces(took - lease, 1);
}

/// A Redisson head times out silently while the lock is free. Redisson's own waiters would keep sleeping.
#[test(paused)]
async fn a_peer_that_gives_up_in_silence_strands_nobody() {
    let redis = new_redis();
    let _java = idle_subscriber(&redis, JAVA);
    let (mutex, guard) = held(&redis).await;
    enqueue(&redis, JAVA, secs(330));
    let behind = locking(&mutex);
    wait_for_queue(&redis, 2).await;

    guard.unlock().await.unwrap();

    // The Redisson waiter removes its entry, and publishes nothing.
    redis
        .server()
        .set_items(QUEUE, redis.server().members(QUEUE).split_off(1));
    redis.server().remove_score(ENDS, JAVA);

    let (granted, took) = timed(behind).await;
    let _next = granted.unwrap().unwrap();
    assert!(took <= POLL, "{took:?}");
}

/// On a grant, Redisson subtracts five minutes from every entry's expiry. Our entries must survive that.
#[test(paused)]
async fn an_entry_behind_a_peer_survives_the_peers_grant() {
    let redis = new_redis();
    let (mutex, _guard) = held(&redis).await;
    // This Redisson entry expires soon, since Redisson does not extend it while waiting.
    enqueue(&redis, JAVA, secs(40));
    let _behind = locking(&mutex);
    wait_for_queue(&redis, 2).await;

    let ours = &redis.server().members(QUEUE)[1];
    for _ in 0..30 {
        assert!(time_left(&redis, ours) > secs(300) + GRACE);
        sleep(secs(1)).await;
    }
}

/// A waiter times out while the server is slow to answer its request to leave. From redisson/redisson#7223.
#[test(paused)]
async fn giving_up_in_a_slow_moment_leaves_no_ghost() {
    let redis = new_redis();
    let (near, guard) = held(&redis).await;
    let far = client(&redis);

    let slow = far.link.on(releases("f")).times(1).delay_replies(secs(3));
    let (ended, took) = timed(far.fair_mutex("f").max_wait(ms(500)).lock()).await;
    assert_matches!(ended, Err(Error::TimedOut { .. }));
    assert_eq!(took, ms(500));

    slow.fired().await;
    assert_no_queue(&redis);
    guard.unlock().await.unwrap();
    assert_eq!(time_until_all_served(start_turns(&near, 1).await).await, ROUND_TRIP * 2);
}

/// The caller gives up before its enqueue request is answered. Its entry must be removed. From redisson/redisson#7223.
#[test(paused)]
async fn an_entry_whose_reply_was_lost_is_removed() {
    let redis = new_redis();
    let _held = held(&redis).await;
    let far = client(&redis);

    let held_back = far.link.on(acquires("f")).times(1).hold_replies();
    let caller = locking(&far.fair_mutex("f"));
    held_back.fired().await;
    assert_eq!(redis.server().members(QUEUE).len(), 1);

    caller.abort();
    sleep(ROUND_TRIP).await;
    assert_no_queue(&redis);

    held_back.release();
    sleep(secs(3)).await;
    assert_no_queue(&redis);
}

#[test(paused)]
async fn nobody_polls_fast_in_any_state() {
    let redis = new_redis();
    let _java = idle_subscriber(&redis, JAVA);
    let (_near, guard) = held(&redis).await;
    let far = client(&redis);
    enqueue(&redis, JAVA, secs(330));
    let behind = start_turns(&far.fair_mutex("f"), 3).await;
    wait_for_queue(&redis, 4).await;

    redis.network.clear_log();
    // Behind a Redisson waiter, one of the three polls once a second.
    sleep(POLL * 5).await;
    assert_eq!(far.traffic("f").acquires, 5);

    guard.unlock().await.unwrap();
    redis.network.clear_log();
    time_until_all_served(behind).await;
    // The polls go on until the silent Redisson waiter is removed. Our waiters then get the lock by hand-offs.
    assert_eq!(far.traffic("f").acquires, 5);
}

/// Only one waiter polls, and the others get no message.
#[test(paused)]
async fn all_waiters_are_served_after_the_server_lost_the_queue() {
    let redis = new_redis();
    let (mutex, _guard) = held(&redis).await;
    let callers = start_turns(&mutex, 50).await;
    wait_for_queue(&redis, 50).await;

    redis.server().flush();
    // Each waiter needs one attempt and one release, and no poll of its own.
    let took = time_until_all_served(callers).await;
    assert!(took <= POLL * 2 + ROUND_TRIP * 2 * 50, "{took:?}");
}

#[test(paused)]
async fn every_waiter_reports_an_error_that_the_polling_one_gets() {
    let redis = new_redis();
    let (mutex, _guard) = held(&redis).await;
    let callers = start_turns(&mutex, 400).await;
    wait_for_queue(&redis, 400).await;

    redis.server().set_text("f", "data", None);
    let (results, took) = timed(join_all(callers)).await;

    for result in results {
        assert_matches!(result, Ok(Err(Error::WrongKind { .. })));
    }
    assert!(took <= POLL + ROUND_TRIP, "{took:?}");
}

/// A new Redisson waiter sleeps until the last queue entry expires, or without a timer if that time has passed. So each
/// poll must extend the last entry, even if that is another waiter's.
#[test(paused)]
async fn polls_keep_the_last_timeout_in_the_future() {
    let redis = new_redis();
    let (mutex, _guard) = held(&redis).await;
    let _callers = start_turns(&mutex, 2).await;
    wait_for_queue(&redis, 2).await;
    enqueue(&redis, DEAD, Duration::ZERO);

    for _ in 0..10 {
        sleep(POLL).await;
        assert_ne!(time_left(&redis, DEAD), Duration::ZERO);
    }
}

/// A dead entry becomes the head of the queue when a caller with a lease of an hour gets the lock. It must not get that
/// hour, because a Redisson waiter would wait for all of it, even if the lock is released early.
#[test(paused)]
async fn a_long_lease_does_not_extend_a_dead_waiter() {
    let redis = new_redis();
    let (mutex, guard) = held(&redis).await;
    let next = locking(&mutex.lease(Lease::fixed(HOUR)));
    wait_for_queue(&redis, 1).await;
    enqueue(&redis, DEAD, Duration::ZERO);

    guard.unlock().await.unwrap();
    let _next = soon("the next turn", next).await.unwrap().unwrap();

    // A caller does not know another waiter's grace period, so the server uses a fixed one for that.
    let fixed_grace = secs(5);
    assert_eq!(time_left(&redis, DEAD), fixed_grace - ROUND_TRIP / 2);
}
