//! A query has no effect, and does not overtake the release of a guard that its keeper has just dropped.
//!
//! The query first waits for that release. The embedded engine releases before `drop` returns, so only a network can
//! show this.

use std::time::Duration;

use lockkeeper::simulation::{CallKind, Matcher, ModelOptions};
use lockkeeper::{Effect, Keeper, Layout};
use tokio::time::{sleep, timeout};

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{ROUND_TRIP, SimulatedRedis, ms, releases, secs, timed};

/// Drops a guard of "a", and returns once its release is sent. The network delays that release by 50 ms, so a query
/// that did not wait for it would arrive first.
async fn drop_slowly<G>(fleet: &Fleet, guard: G) {
    let writes = Matcher::kinds([CallKind::Release, CallKind::Remove, CallKind::Commit]).named("a");
    let delay = fleet.network.on(writes).times(1).delay_requests(ms(50));
    drop(guard);
    delay.fired().await;
}

fn connect(store: Store) -> (Fleet, Keeper) {
    let fleet = Fleet::on(store);
    let keeper = fleet.keeper();
    (fleet, keeper)
}

#[test(paused, model = STORES)]
async fn a_semaphore_counts_a_dropped_permit_as_available(store: Store) {
    let (fleet, keeper) = connect(store);
    let semaphore = keeper.semaphore("a").permits(5);

    drop_slowly(&fleet, semaphore.acquire().await.unwrap()).await;
    assert_eq!(semaphore.available_permits().await.unwrap(), 5);

    drop_slowly(&fleet, semaphore.acquire().await.unwrap()).await;
    assert_eq!(semaphore.acquired_permits().await.unwrap(), 0);

    drop_slowly(&fleet, semaphore.acquire().await.unwrap()).await;
    assert_eq!(semaphore.drain_permits().await.unwrap(), 5);
}

#[test(paused, model = STORES)]
async fn a_dropped_mutex_is_not_locked(store: Store) {
    let (fleet, keeper) = connect(store);

    for mutex in [keeper.mutex("a"), keeper.fair_mutex("a")] {
        drop_slowly(&fleet, mutex.lock().await.unwrap()).await;
        assert!(!mutex.is_locked().await.unwrap());
    }
}

#[test(paused, model = STORES)]
async fn a_dropped_term_has_no_leader(store: Store) {
    let (fleet, keeper) = connect(store);
    let election = keeper.election("a");

    drop_slowly(&fleet, election.campaign().await.unwrap()).await;
    assert_eq!(election.leader().await.unwrap(), None);

    drop_slowly(&fleet, election.campaign().await.unwrap()).await;
    assert_eq!(election.observe().changed().await.unwrap(), None);
}

#[test(paused, model = STORES)]
async fn an_operator_finds_no_dropped_hold(store: Store) {
    let (fleet, keeper) = connect(store);
    let lock = keeper.rwlock("a");

    drop_slowly(&fleet, lock.read().await.unwrap()).await;
    assert!(!keeper.inspect("a").await.unwrap().is_held());

    drop_slowly(&fleet, lock.write().await.unwrap()).await;
    assert!(keeper.scan("*").unwrap().next().await.unwrap().is_none());

    drop_slowly(&fleet, lock.write().await.unwrap()).await;
    assert!(!keeper.force_unlock("a").await.unwrap());
}

#[test(paused)]
async fn a_counting_semaphore_counts_the_permit_of_a_cancelled_call_as_available() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let semaphore = redis.client().counting_semaphore("a");
    semaphore.try_set_permits(5).await.unwrap();

    // The server grants a permit, but the caller is cancelled without a reply. The release of that permit is slow.
    redis.network.on(Matcher::kind(CallKind::Acquire)).lose_replies();
    redis.network.on(releases("a")).delay_requests(ms(50));

    timeout(ms(10), semaphore.acquire()).await.unwrap_err();

    assert_eq!(semaphore.available_permits().await.unwrap(), 5);
}

#[test(paused, model = STORES)]
async fn a_barrier_is_broken_once_a_wait_is_dropped(store: Store) {
    let (fleet, keeper) = connect(store);
    let barrier = keeper.barrier("a", 2);
    let mut wait = Box::pin(barrier.wait());
    timeout(secs(1), &mut wait).await.unwrap_err();

    // Dropping the wait sends the request that breaks the barrier, and that request is slow.
    let requests = Matcher::kinds([CallKind::Operate, CallKind::Commit]).named("a");
    fleet.network.on(requests).times(1).delay_requests(ms(50));
    drop(wait);
    sleep(ms(1)).await;

    assert!(barrier.is_broken().await.unwrap());
}

/// A query's time is the shorter of the two settings, here 200 ms. It waits for a release for at most half of that.
#[test(paused, model = [(ms(200), secs(10)), (secs(2), ms(200))])]
async fn a_lost_release_leaves_a_query_half_of_its_time((response_timeout, unreachable_after): (Duration, Duration)) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let options = ModelOptions {
        response_timeout,
        ..ModelOptions::default()
    };
    let client = redis.client_with(Keeper::builder().unreachable_after(unreachable_after), options);
    let semaphore = client.semaphore("a").permits(5);
    redis.network.on(releases("a")).black_hole();

    drop(semaphore.acquire().await.unwrap());
    let (available, took) = timed(semaphore.available_permits()).await;

    let half_of_its_time = response_timeout.min(unreachable_after) / 2;
    assert_eq!(available.unwrap(), 4, "the permit was never released");
    assert_eq!(took, half_of_its_time + ROUND_TRIP);
}

/// Each request takes 120 ms. The wait for the release and the inspection together exceed the timeout of 200 ms, so the
/// inspection succeeds only if its timeout starts after that wait.
#[test(paused)]
async fn an_inspection_after_a_drop_has_its_whole_response_timeout() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client_within(ms(200));
    let guard = client.mutex("a").lock().await.unwrap();
    client.link.on(Matcher::requests()).delay_requests(ms(120));

    drop(guard);

    assert!(!client.inspect("a").await.unwrap().is_held());
}

#[test(paused, model = STORES)]
async fn an_unanswered_query_has_had_no_effect(store: Store) {
    let (fleet, keeper) = connect(store);
    keeper.mutex("a").lock().await.unwrap().unlock().await.unwrap();
    fleet.network.on(Matcher::requests()).lose_replies();

    let errors = [
        keeper.inspect("a").await.unwrap_err(),
        keeper.scan("*").unwrap().next().await.unwrap_err(),
        keeper.mutex("a").is_locked().await.unwrap_err(),
        keeper.election("a").leader().await.unwrap_err(),
        keeper.latch("a").count().await.unwrap_err(),
        keeper.semaphore("a").available_permits().await.unwrap_err(),
    ];
    for error in errors {
        assert_eq!(error.effect(), Effect::None, "{error}");
    }
}
