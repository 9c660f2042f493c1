//! Tests that `Polling::attempts` bounds the wait of every caller, wherever it stands in the queue.

use std::assert_matches;

use futures_util::future::join_all;
use lockkeeper::simulation::Matcher;
use lockkeeper::{Error, Keeper, Layout, Polling};
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{RESPONSE_TIMEOUT, SimulatedRedis, UNREACHABLE_AFTER, locking, ms, secs, timed, within_an_hour};

/// Four attempts, with three pauses of 200 ms between them. Each pause gets up to a tenth of jitter.
const FOUR: Polling = Polling::every(ms(200)).attempts(4);

/// Asserts that a call gives up after the three pauses of [`FOUR`], their jitter and a few round trips.
async fn assert_gives_up<T>(call: impl Future<Output = Result<T, Error>>) {
    let (result, took) = timed(call).await;
    let error = result.err();
    assert_matches!(error, Some(Error::AttemptsExhausted { attempts: 4, .. }));
    assert!((ms(600)..ms(690)).contains(&took), "{took:?}");
}

async fn assert_each_object_gives_up(keeper: &Keeper) {
    assert_gives_up(keeper.mutex("mutex").polling(FOUR).lock()).await;
    assert_gives_up(keeper.fair_mutex("fair").polling(FOUR).lock()).await;
    assert_gives_up(keeper.rwlock("rwlock").polling(FOUR).read()).await;
    assert_gives_up(keeper.rwlock("rwlock").polling(FOUR).write()).await;
    assert_gives_up(keeper.semaphore("permit").polling(FOUR).acquire()).await;
}

#[test(paused, model = STORES)]
async fn all_callers_give_up_together(store: Store) {
    for is_held_locally in [false, true] {
        let fleet = Fleet::on(store);
        let [keeper, other] = [(); 2].map(|()| fleet.keeper());
        let holder = if is_held_locally { &keeper } else { &other };
        let _held = (
            holder.mutex("mutex").lock().await.unwrap(),
            holder.fair_mutex("fair").lock().await.unwrap(),
            holder.rwlock("rwlock").write().await.unwrap(),
            holder.semaphore("permit").permits(1).acquire().await.unwrap(),
        );

        join_all((0..8).map(|_| assert_each_object_gives_up(&keeper))).await;
    }
}

#[test(paused)]
async fn a_caller_gives_up_behind_one_that_keeps_waiting() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let held = redis.client().mutex("a").lock().await.unwrap();
    let mutex = redis.client().mutex("a");
    let patient = locking(&mutex);
    redis.wait_for_subscriber("a").await;

    assert_gives_up(mutex.polling(FOUR).lock()).await;

    held.unlock().await.unwrap();
    let (served, took) = timed(patient).await;
    assert!(served.unwrap().is_ok(), "{took:?}");
    assert!(took < ms(10), "{took:?}");
}

#[test(paused)]
async fn the_members_of_a_multi_lock_share_the_attempts() {
    let redis = SimulatedRedis::new(Layout::Redisson);

    // The first member becomes free after two of the attempts, and the second stays busy.
    redis.server().occupy("a", redis.layout, Some(ms(380)));
    redis.server().occupy("b", redis.layout, Some(secs(60)));
    assert_gives_up(redis.client().multi_lock(["a", "b"]).polling(FOUR).lock()).await;
}

#[test(paused, model = STORES)]
async fn the_last_attempt_acquires_a_lock_that_has_just_become_free(store: Store) {
    for seed in 0..5 {
        let fleet = Fleet::seeded(store, seed);
        let [mutex, other] = [(); 2].map(|()| fleet.keeper().mutex("a").polling(FOUR));
        let held = other.lock().await.unwrap();

        let waiter = locking(&mutex);

        // The lock is released between the third attempt and the last, which is due after 600 ms.
        sleep(ms(580)).await;
        held.unlock().await.unwrap();

        drop(within_an_hour(waiter).await.unwrap().unwrap());
    }
}

#[test(paused, model = STORES)]
async fn the_last_attempt_waits_for_a_slow_server(store: Store) {
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder());
    // On a store with sessions, this hold opens the session while the server is still fast.
    let _session = keeper.mutex("other").lock().await.unwrap();
    let _slow = link.on(Matcher::any()).delay_replies(RESPONSE_TIMEOUT + ms(650));

    // The second call is queued, because the release of the first is still in flight.
    for attempts in [1, 1, 4] {
        let mutex = keeper.mutex("a").polling(FOUR.attempts(attempts));
        drop(within_an_hour(mutex.lock()).await.unwrap());
    }
}

#[test(paused)]
async fn the_shorter_of_attempts_and_wait_timeout_wins() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let mutex = redis.client().mutex("a").polling(FOUR);
    let _held = mutex.lock().await.unwrap();

    assert_gives_up(mutex.clone().max_wait(ms(700)).lock()).await;

    let (result, took) = timed(mutex.max_wait(ms(300)).lock()).await;
    assert_matches!(result, Err(Error::TimedOut { .. }));
    assert_eq!(took, ms(300));
}

#[test(paused, model = [1_u32, 4])]
async fn a_silent_server_is_not_reported_as_busy(attempts: u32) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    redis.network.freeze(0);
    let mutex = redis.client().mutex("a").polling(FOUR.attempts(attempts));

    let (result, took) = timed(mutex.lock()).await;
    assert!(result.as_ref().is_err_and(Error::is_unreachable), "{result:?}");
    assert!(took < UNREACHABLE_AFTER + secs(1), "{took:?}");
}
