//! Thousands of callers arrive at once at a slow server.
//!
//! A keeper limits its requests in flight to each server, so the rest of a burst queues in the client. A server that
//! keeps replying counts as busy, and not as unreachable. Renewals bypass that queue.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::{join, join_all, poll_immediate};
use lockkeeper::simulation::{Flavour, Matcher, ModelOptions, Network, RedisModel, SessionModel, SessionOptions, seed};
use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, MutexGuard, Unlocked};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::fixture::{
    RESPONSE_TIMEOUT, ROUND_TRIP, SimulatedRedis, UNREACHABLE_AFTER, acquires, hour, ms, releases, runs, secs, spawn,
    timed, within_an_hour,
};

/// The server needs longer for this many requests than a response timeout.
const BURST: usize = 1_000;

/// The server needs longer for this many requests than [`UNREACHABLE_AFTER`].
const LARGE_BURST: usize = 5_000;

/// How long the server needs for each request. It runs one at a time.
const SERVICE_TIME: Duration = ms(3);

/// Long enough for the server to answer the requests that one keeper may have in flight.
const SHORT_QUEUE: Duration = ms(1_200);

#[derive(Clone, Copy, Debug)]
enum Family {
    Redis,
    Session,
}

const FAMILIES: [Family; 2] = [Family::Redis, Family::Session];

fn bursts_of(count: usize) -> [(Family, usize); 2] {
    FAMILIES.map(|family| (family, count))
}

/// Longer than the server needs for `count` requests.
fn time_for(count: usize) -> Duration {
    SERVICE_TIME * u32::try_from(count).unwrap() + secs(5)
}

/// Two keepers of one slow server.
async fn keepers(network: &Network, family: Family) -> [Keeper; 2] {
    network.keep_log(false);
    network.set_service_time(SERVICE_TIME);
    let links = [network.link(), network.link()];

    match family {
        Family::Redis => {
            let model = RedisModel::new(network);
            links.map(|link| model.keeper_with(&link, Keeper::builder(), ModelOptions::default()))
        }
        Family::Session => {
            let model = SessionModel::new(network, Flavour::Etcd);
            model.steady();
            let connect = async |link| {
                let keeper = model.connect(link, Keeper::builder(), SessionOptions::default());
                keeper.await.unwrap()
            };
            [connect(&links[0]).await, connect(&links[1]).await]
        }
    }
}

/// A hold that needs a renewal every few seconds.
async fn unrelated_hold(keeper: &Keeper) -> MutexGuard {
    let mutex = keeper.mutex("unrelated").lease(Lease::renewed(secs(9)));
    mutex.lock().await.unwrap()
}

async fn assert_stays_held(guard: &MutexGuard, length: Duration) {
    for _ in 0..length.as_millis() / 50 {
        sleep(ms(50)).await;
        assert_eq!(guard.state(), HoldState::Held);
    }
}

/// Tries free names, each in a task that returns its guard and how long it took.
fn tries(keeper: &Keeper, prefix: &str, count: usize) -> Vec<JoinHandle<(Result<MutexGuard, Error>, Duration)>> {
    let mutexes = (0..count).map(|number| keeper.mutex(format!("{prefix}{number}")).lease(Lease::fixed(secs(600))));
    let tries = mutexes.map(|mutex| spawn(async move { timed(mutex.try_lock()).await }));
    tries.collect()
}

/// The waiters use a hundred names, because the models copy a whole queue for each request.
#[test(paused, model = bursts_of(BURST), long = bursts_of(LARGE_BURST))]
async fn fair_waiters_queue_and_an_unrelated_hold_stays_held((family, count): (Family, usize)) {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, other] = keepers(&network, family).await;
    let name = |number: usize| format!("hot{}", number % 100);
    let held = join_all((0..100).map(async |number| other.fair_mutex(name(number)).lock().await.unwrap())).await;
    let unrelated = unrelated_hold(&keeper).await;

    let mutexes = (0..count).map(|number| keeper.fair_mutex(name(number)));
    let waiters: Vec<_> = mutexes
        .map(|mutex| spawn(async move { mutex.lock().await?.unlock().await }))
        .collect();
    assert_stays_held(&unrelated, time_for(count * 2)).await;
    assert_eq!(waiters.iter().filter(|waiter| waiter.is_finished()).count(), 0);

    drop(held);
    for ended in within_an_hour(join_all(waiters)).await {
        ended.unwrap().unwrap();
    }
    assert_eq!(unrelated.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(paused, model = bursts_of(BURST), long = bursts_of(LARGE_BURST))]
async fn every_try_on_a_free_name_succeeds_and_delays_no_release((family, count): (Family, usize)) {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, _] = keepers(&network, family).await;
    let unrelated = unrelated_hold(&keeper).await;
    let released = keeper.mutex("released").lock().await;

    let tries = tries(&keeper, "row", count);
    sleep(ms(100)).await;
    let (unlocked, took) = timed(released.unwrap().unlock()).await;
    let (tries, ()) = tokio::join!(join_all(tries), assert_stays_held(&unrelated, time_for(count)));

    let guards: Vec<_> = tries.into_iter().filter_map(|tried| tried.unwrap().0.ok()).collect();
    assert_eq!(guards.len(), count);
    assert_matches!(unlocked, Ok(Unlocked::Freed));
    assert!(took < SHORT_QUEUE, "{took:?}");

    // The clean-up is a burst too.
    drop(guards);
    assert_stays_held(&unrelated, time_for(count)).await;
}

#[test(paused, model = bursts_of(BURST * 3 / 2), long = bursts_of(LARGE_BURST))]
async fn a_burst_of_unlocks_delays_no_renewal((family, count): (Family, usize)) {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, _] = keepers(&network, family).await;
    let tries = join_all(tries(&keeper, "row", count)).await;
    let unrelated = unrelated_hold(&keeper).await;

    let unlocks: Vec<_> = tries
        .into_iter()
        .map(|tried| spawn(tried.unwrap().0.unwrap().unlock()))
        .collect();
    assert_stays_held(&unrelated, time_for(count)).await;

    for unlocked in join_all(unlocks).await {
        assert_eq!(unlocked.unwrap().unwrap(), Unlocked::Freed);
    }
}

#[test(paused, model = FAMILIES)]
async fn queued_callers_report_a_frozen_server_on_time(family: Family) {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, _] = keepers(&network, family).await;

    network.freeze(0);
    let tries = tries(&keeper, "row", BURST);
    sleep(ms(1)).await;
    let bounded = keeper.mutex("limited").max_wait(ms(700));
    let unbounded = keeper.mutex("unlimited");
    let (bounded, unbounded) = tokio::join!(timed(bounded.lock()), timed(unbounded.lock()));

    // Each call ends at its own timeout, however long it has queued in the client.
    let tries = join_all(tries)
        .await
        .into_iter()
        .map(|tried| (tried.unwrap(), RESPONSE_TIMEOUT));
    let locks = [(bounded, ms(700)), (unbounded, UNREACHABLE_AFTER)];
    for ((ended, took), expected) in tries.chain(locks) {
        assert!(ended.as_ref().is_err_and(Error::is_unreachable), "{ended:?}");
        assert_eq!(took, expected);
    }
}

#[test(paused, model = FAMILIES)]
async fn a_timeout_covers_the_queue_and_leaves_nothing_behind(family: Family) {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, other] = keepers(&network, family).await;
    // This opens the session of the tries.
    let _first = join_all(tries(&keeper, "first", 1)).await;
    let _tries = tries(&keeper, "row", BURST);
    sleep(ms(1)).await;

    let (ended, took) = timed(keeper.mutex("last").max_wait(ms(2_500)).lock()).await;
    assert_matches!(ended, Err(Error::TimedOut { .. }));
    assert_eq!(took, ms(2_500));

    sleep(time_for(BURST)).await;
    drop(other.mutex("last").try_lock().await.unwrap());
}

#[test(paused)]
async fn a_silent_shard_delays_no_other_and_is_not_hidden_by_it() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    redis.network.keep_log(false);
    let options = ModelOptions {
        shard_of: |name| name.starts_with("silent").into(),
        ..ModelOptions::default()
    };
    let client = redis.client_with(Keeper::builder(), options);
    let is_silent = Matcher::any().when(|call| call.names.iter().any(|name| name.starts_with("silent")));
    client.link.on(is_silent).black_hole();

    let silent = tries(&client, "silent", BURST);

    // The tries fail after two seconds, so the last rounds run while the keeper cleans up after them.
    for _ in 0..10 {
        sleep(ms(300)).await;
        let (guard, took) = timed(client.mutex("healthy").lock()).await;
        drop(guard.unwrap());
        sleep(ROUND_TRIP).await;
        assert_eq!(took, ROUND_TRIP);
        assert!(!redis.server().exists("healthy"));
    }

    for (ended, took) in join_all(silent).await.into_iter().map(Result::unwrap) {
        assert!(ended.unwrap_err().is_unreachable());
        assert_eq!(took, RESPONSE_TIMEOUT);
    }
}

/// As in a buffered stream whose consumer takes another lock.
#[test(paused)]
async fn callers_that_are_not_polled_block_no_other() {
    let client = SimulatedRedis::new(Layout::Redisson).client();
    let mutexes: Vec<_> = (0..1_000).map(|number| client.mutex(&format!("row{number}"))).collect();
    let mut stalled: Vec<_> = mutexes.iter().map(|mutex| Box::pin(mutex.lock())).collect();

    for locking in &mut stalled {
        assert!(poll_immediate(locking).await.is_none());
    }

    let (guard, took) = timed(client.mutex("other").try_lock()).await;
    assert!(guard.is_ok(), "{guard:?}");
    assert!(took <= ROUND_TRIP * 10, "{took:?}");
}

/// The renewals of another hold show that the server works, so a try outlasts its response timeout.
#[test(paused)]
async fn a_try_is_retried_while_the_server_answers_others() {
    let client = SimulatedRedis::new(Layout::Redisson).client();
    let _chatty = chatty_hold(&client).await;

    // Only the first request is lost, and the retry gets the lock.
    client.link.on(acquires("a")).times(1).black_hole();
    drop(client.mutex("a").try_lock().await.unwrap());

    // All requests are lost. The try gives up when the first renewal of a grant would be due.
    client.link.on(acquires("b")).black_hole();
    let (ended, took) = timed(client.mutex("b").try_lock()).await;
    assert!(ended.unwrap_err().is_unreachable());
    // That is a third of the default lease without its drift allowance and margin.
    assert_eq!(took, (secs(30) - ms(302) - secs(1)) / 3);
}

/// A batch job takes the same names in each round, so a caller waits for every one of the releases.
#[test(paused, model = [(Family::Redis, BURST * 3 / 2)], long = bursts_of(LARGE_BURST))]
async fn a_burst_of_awaited_releases_delays_no_renewal((family, count): (Family, usize)) {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, _] = keepers(&network, family).await;
    let first_round = join_all(tries(&keeper, "row", count)).await;
    let unrelated = unrelated_hold(&keeper).await;

    drop(first_round);
    let second_round = join_all(tries(&keeper, "row", count));
    let (tried, ()) = tokio::join!(second_round, assert_stays_held(&unrelated, time_for(count * 2)));

    let guards: Vec<_> = tried.into_iter().filter_map(|tried| tried.unwrap().0.ok()).collect();
    assert_eq!(guards.len(), count);
}

#[test(paused, model = bursts_of(BURST * 3 / 2))]
async fn a_burst_of_operations_delays_no_renewal((family, count): (Family, usize)) {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, _] = keepers(&network, family).await;
    let unrelated = unrelated_hold(&keeper).await;

    let latches = (0..count).map(|number| keeper.latch(format!("latch{number}")));
    let calls: Vec<_> = latches
        .map(|latch| spawn(async move { latch.count_down().await.is_ok() }))
        .collect();
    assert_stays_held(&unrelated, time_for(count * 2)).await;

    assert!(join_all(calls).await.into_iter().all(Result::unwrap));
}

/// A call that begins by reading the state of its object.
#[derive(Clone, Copy, Debug)]
enum Reader {
    Repeat,
    Leader,
    Observer,
}

#[test(paused, model = [Reader::Repeat, Reader::Leader, Reader::Observer])]
async fn a_burst_of_reads_keeps_to_the_limit_on_requests_in_flight(reader: Reader) {
    let client = SimulatedRedis::new(Layout::Redisson).client();
    let reads = client.link.on(Matcher::requests().containing("row")).hold_replies();

    for number in 0..BURST {
        let name = format!("row{number}");
        let job = client.job(&name).once_per(secs(86_400));
        let election = client.election(&name);
        spawn(async move {
            match reader {
                Reader::Repeat => job.repeat(async |_| Ok(())).await,
                Reader::Leader => election.leader().await.map(drop),
                Reader::Observer => election.observe().changed().await.map(drop),
            }
        });
    }
    sleep(ms(100)).await;

    // The callers' own futures have 128 slots, and so has the keeper's thread. Jobs have fewer.
    let slots = if matches!(reader, Reader::Repeat) {
        4 + 64
    } else {
        2 * 128
    };
    assert_eq!(reads.times_fired(), slots);

    reads.release();
    sleep(ms(300)).await;
    // The loop of a new job also reads and writes its start mark.
    let each = if matches!(reader, Reader::Repeat) { 3 } else { 1 };
    assert_eq!(client.link.count(&Matcher::requests().containing("row")), each * BURST);
}

/// A hold whose renewals are answered every second, so that the server never counts as silent.
async fn chatty_hold(keeper: &Keeper) -> MutexGuard {
    let mutex = keeper.mutex("chatty").lease(Lease::renewed(secs(3)));
    mutex.lock().await.unwrap()
}

#[test(paused, model = [false, true])]
async fn an_unlock_that_is_not_polled_blocks_no_later_caller(waits: bool) {
    let client = SimulatedRedis::new(Layout::Redisson).client();
    let _chatty = chatty_hold(&client).await;
    let mutex = client.mutex("a");
    let mut stalled = Box::pin(mutex.lock().await.unwrap().unlock());
    assert!(poll_immediate(&mut stalled).await.is_none());

    let (guard, took) = if waits {
        timed(mutex.lock()).await
    } else {
        timed(mutex.try_lock()).await
    };

    // The caller stops waiting for the stalled release in about the time that it would give a silent server.
    let limit = secs(1) + if waits { UNREACHABLE_AFTER } else { RESPONSE_TIMEOUT };
    assert!(guard.is_ok(), "{guard:?}");
    assert!(took < limit, "{took:?}");
}

#[test(paused)]
async fn reading_a_leader_ends_although_the_server_answers_others() {
    let client = SimulatedRedis::new(Layout::Redisson).client();
    let _chatty = chatty_hold(&client).await;
    client.link.on(Matcher::requests().named("seat")).black_hole();

    let (leader, took) = timed(client.election("seat").leader()).await;
    assert!(leader.is_err_and(|error| error.is_unreachable()));
    assert!(
        (UNREACHABLE_AFTER - ms(500)..=UNREACHABLE_AFTER).contains(&took),
        "{took:?}"
    );
}

/// Another keeper has run the job. This keeper's call queues behind a burst for longer than the job's period.
#[test(paused, model = FAMILIES)]
async fn a_job_that_queues_beyond_its_period_does_not_run_again(family: Family) {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, other] = keepers(&network, family).await;
    let [late, early] = [&keeper, &other].map(|keeper| keeper.job("job").once_per(secs(1)).due(hour(0)));
    assert!(runs(&early).await.unwrap());

    // This opens the session of the tries.
    let _first = join_all(tries(&keeper, "first", 1)).await;
    let _tries = tries(&keeper, "row", BURST);
    sleep(ms(1)).await;

    assert!(!runs(&late).await.unwrap());
}

#[test(paused)]
async fn a_refused_release_is_retried_during_a_burst() {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, other] = keepers(&network, Family::Redis).await;
    let guard = keeper.mutex("dropped").lock().await.unwrap();
    network
        .on(releases("dropped"))
        .times(1)
        .refuse(lockkeeper::Refusal::ReadOnly);

    let _tries = tries(&keeper, "row", BURST * 2);
    sleep(ms(10)).await;
    drop(guard);
    sleep(SHORT_QUEUE * 2).await;

    drop(other.mutex("dropped").try_lock().await.unwrap());
}

#[test(paused)]
async fn a_waiter_does_not_queue_behind_a_burst() {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, other] = keepers(&network, Family::Redis).await;
    // The lease expires, so there is no hand-off and the waiter must ask.
    let _held = other.mutex("a").lease(Lease::fixed(secs(1))).lock().await.unwrap();
    let mutex = keeper.mutex("a");
    let waiter = spawn(async move { timed(mutex.lock()).await });
    sleep(ms(100)).await;

    let _tries = tries(&keeper, "row", BURST * 2);

    let (guard, took) = waiter.await.unwrap();
    assert!(guard.is_ok(), "{guard:?}");
    assert!(took <= secs(1) + SHORT_QUEUE, "{took:?}");
}

#[test(paused, model = FAMILIES)]
async fn a_burst_of_inspections_waits_for_slots(family: Family) {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, other] = keepers(&network, family).await;
    let _held = unrelated_hold(&other).await;

    let inspections = (0..BURST).map(async |_| keeper.inspect_holders("unrelated").await.unwrap().is_held());
    let queries = (0..BURST).map(async |_| keeper.mutex("unrelated").is_locked().await.unwrap());
    let (inspected, queried) = within_an_hour(join(join_all(inspections), join_all(queries))).await;

    assert!(inspected.into_iter().chain(queried).all(|is_held| is_held));
}

#[test(paused)]
async fn a_burst_of_inspections_fails_quickly_on_a_silent_server() {
    let _seeded = seed(1);
    let network = Network::new();
    let [keeper, _] = keepers(&network, Family::Redis).await;
    network.on(Matcher::requests()).black_hole();

    let (ended, took) = timed(join_all((0..BURST).map(|_| keeper.inspect_holders("a")))).await;

    assert!(
        ended
            .iter()
            .all(|ended| matches!(ended, Err(Error::Unreachable { .. })))
    );
    assert!(took <= 2 * RESPONSE_TIMEOUT, "{took:?}");
}
