//! Tests servers that are slow, or that leave some requests unanswered.
//!
//! A first request times out after two seconds. The timeouts of its retries grow, up to an eighth of the lease. So a
//! server that replies within a tenth of the lease costs no hold.

use std::assert_matches;
use std::pin::pin;
use std::time::Duration;

use lockkeeper::simulation::{Flavour, Link, Matcher, ModelOptions, Network, RedisModel, SessionModel, seed};
use lockkeeper::{Effect, Error, HoldState, Keeper, Lease, Refusal};
use tokio::time::{sleep, timeout};

use crate::fixture::{RESPONSE_TIMEOUT, locking, ms, secs, succeeding, timed, within_an_hour};

/// Longer than the response timeout, but less than a tenth of the default lease.
const DELAY: Duration = ms(2_650);

#[derive(Clone, Copy, Debug)]
pub(crate) enum SlowStore {
    Redis,
    Quorum,
    Session(Flavour),
}

pub(crate) fn models() -> impl Iterator<Item = SlowStore> {
    [SlowStore::Redis, SlowStore::Quorum]
        .into_iter()
        .chain(Flavour::ALL.map(SlowStore::Session))
}

/// Two processes on a new model of `store`, each with the link on which its faults are set.
pub(crate) fn keepers(network: &Network, store: SlowStore) -> [(Keeper, Link); 2] {
    let links = [network.link(), network.link()];
    let model = match store {
        SlowStore::Redis => RedisModel::new(network),
        SlowStore::Quorum => RedisModel::quorum(network, 3),
        SlowStore::Session(flavour) => {
            let model = SessionModel::new(network, flavour);
            return links.map(|link| (model.keeper(&link, Keeper::builder()), link));
        }
    };
    links.map(|link| {
        (
            model.keeper_with(&link, Keeper::builder(), ModelOptions::default()),
            link,
        )
    })
}

#[test(paused, model = models())]
async fn a_slow_server_costs_no_hold_and_serves_a_waiter(store: SlowStore) {
    for delays_requests in [true, false] {
        let _seeded = seed(1);
        let network = Network::new();
        let [(holder, _), (other, _)] = keepers(&network, store);
        let guard = holder.mutex("a").lock().await.unwrap();

        let faults = network.on(Matcher::any());
        let _slow = if delays_requests {
            faults.delay_requests(DELAY)
        } else {
            faults.delay_replies(DELAY)
        };

        let free = within_an_hour(other.mutex("b").lock()).await.unwrap();
        let waiter = locking(&other.mutex("a"));
        sleep(secs(120)).await;
        assert_eq!(guard.state(), HoldState::Held);
        assert_eq!(free.state(), HoldState::Held);

        guard.unlock().await.unwrap();
        let (next, _) = timeout(secs(20), waiter).await.unwrap().unwrap().unwrap();
        sleep(secs(60)).await;
        assert_eq!(next.state(), HoldState::Held);
    }
}

#[test(paused, model = models())]
async fn a_request_with_a_longer_timeout_is_still_revoked(store: SlowStore) {
    for cancelled_after in (500..10_000).step_by(500).map(ms) {
        let _seeded = seed(1);
        let network = Network::new();
        let [(caller, link), (other, _)] = keepers(&network, store);

        let slow = link.on(Matcher::any()).delay_requests(DELAY);
        drop(timeout(cancelled_after, caller.mutex("a").lock()).await);

        // The release overtakes the requests that are on their way.
        slow.remove();
        sleep(secs(6)).await;
        drop(other.mutex("a").try_lock().await.unwrap());
    }
}

#[test(paused, model = [SlowStore::Redis])]
async fn a_long_lease_bears_a_slower_server_but_an_outage_does_not_prolong_its_revocation(store: SlowStore) {
    let _seeded = seed(1);
    let network = Network::new();
    let [(keeper, link), _] = keepers(&network, store);

    let slow = link.on(Matcher::any()).delay_requests(secs(5));
    let guard = keeper
        .mutex("a")
        .lease(Lease::renewed(secs(3_600)))
        .lock()
        .await
        .unwrap();

    slow.remove();
    link.partition_for(secs(1_900));
    sleep(secs(1_901)).await;

    // However long the lease and the outage, the timeout of a request grows to at most 15 seconds.
    drop(guard);
    assert!(!keeper.close_within(secs(16)).await.timed_out);
}

#[test(paused, model = [SlowStore::Redis])]
async fn a_participant_with_a_long_lease_bears_a_slower_server(store: SlowStore) {
    let _seeded = seed(1);
    let network = Network::new();
    let [(keeper, link), _] = keepers(&network, store);

    // With the default lease, a request times out after 3.75 seconds at most.
    let _slow = link.on(Matcher::any()).delay_requests(secs(5));
    let barrier = keeper.barrier("a", 1).lease(Lease::renewed(secs(120)));
    let round = timeout(secs(10), barrier.wait()).await;
    assert_matches!(round, Ok(Ok(_)));

    // A participant that is cancelled also gets the time to leave.
    let pair = keeper.barrier("b", 2).lease(Lease::renewed(secs(120)));
    assert!(timeout(secs(10), pair.wait()).await.is_err());
    assert!(!keeper.close_within(secs(10)).await.timed_out, "it has not left");
}

#[test(paused, model = [SlowStore::Redis, SlowStore::Session(Flavour::Postgres)])]
async fn a_last_retry_that_has_too_little_time_does_not_hide_a_refusal(store: SlowStore) {
    let _seeded = seed(1);
    let network = Network::new();
    let [(keeper, link), _] = keepers(&network, store);
    let _guard = keeper.mutex("first").lock().await.unwrap();

    // Each refusal takes 700 ms, so the third request cannot be answered within the try's two seconds.
    link.set_latency(ms(350));
    let _refusing = link.on(Matcher::requests()).refuse(Refusal::ReadOnly);
    let result = keeper.mutex("a").try_lock().await;
    assert_matches!(result, Err(Error::Refused { .. }));
}

/// Runs `call` while the server answers other calls of the keeper.
async fn beside_quick_calls<T>(keeper: &Keeper, call: impl Future<Output = T>) -> T {
    let others = async {
        for _ in 0..6_000 {
            keeper.latch("quick").count().await.unwrap();
            sleep(ms(100)).await;
        }
    };
    tokio::select! { biased; result = call => result, () = others => panic!("the call waits for ever") }
}

#[test(paused, model = [SlowStore::Redis, SlowStore::Session(Flavour::Postgres)])]
async fn a_read_that_always_takes_longer_than_its_timeout_ends(store: SlowStore) {
    // On Redis, the timeouts of the retries grow beyond four seconds. On a store with sessions, the quick calls keep
    // them short. A delay of 300 seconds is too long for both, and the call must then fail instead of hanging.
    let bears_four_seconds = matches!(store, SlowStore::Redis);
    for (delay, succeeds) in [(secs(4), bears_four_seconds), (secs(300), false)] {
        let _seeded = seed(1);
        let network = Network::new();
        let [(keeper, link), _] = keepers(&network, store);

        let _slow = link.on(Matcher::requests().named("slow")).delay_replies(delay);
        let result = beside_quick_calls(&keeper, keeper.latch("slow").wait()).await;
        assert_eq!(result.is_ok(), succeeds, "{delay:?}: {result:?}");
    }
}

#[test(paused)]
async fn an_unanswered_wait_times_out_only_at_its_own_timeout() {
    let _seeded = seed(1);
    let network = Network::new();
    let link = network.link();
    let builder = Keeper::builder().unreachable_after(Duration::MAX);
    let keeper = RedisModel::new(&network).keeper_with(&link, builder, ModelOptions::default());

    let _silent = link.on(Matcher::requests().named("a")).black_hole();
    let (result, took) = beside_quick_calls(&keeper, timed(keeper.latch("a").max_wait(secs(400)).wait())).await;
    assert_matches!(result, Err(Error::TimedOut { .. }));
    assert!(took >= secs(400), "{result:?}");

    // A call without a timeout must still end, although the server answers the other calls.
    let result = beside_quick_calls(&keeper, keeper.latch("a").wait()).await;
    assert_matches!(result, Err(Error::Unreachable { .. }));
}

#[test(paused, model = Flavour::ALL)]
async fn a_retried_query_gets_the_answer_that_came_too_late(flavour: Flavour) {
    let _seeded = seed(1);
    let network = Network::new();
    let [(keeper, link), _] = keepers(&network, SlowStore::Session(flavour));

    // Opening the session and reading the latch take longer together than the first request may.
    let _slow = link.on(Matcher::requests()).delay_replies(ms(1_500));
    let (end, took) = timed(keeper.latch("a").wait()).await;
    assert!(end.is_ok(), "{end:?}");
    assert!(took < secs(5), "{took:?}");
}

/// The reply to an arrival is lost, and an outage follows. The server remembers the result of a request for a minute,
/// so a later retry could count as an arrival in the next round.
#[test(paused, model = [SlowStore::Redis, SlowStore::Session(Flavour::Postgres)])]
async fn a_long_outage_does_not_count_one_arrival_in_two_rounds(store: SlowStore) {
    for outage in [20, 59, 61, 95, 200].map(secs) {
        let _seeded = seed(1);
        let network = Network::new();
        let [(cut_off, link), (other, _)] = keepers(&network, store);
        let [arrives_once, arrives_twice] = [&cut_off, &other].map(|keeper| keeper.barrier("a", 2).max_wait(secs(600)));

        let _lost = link.on(Matcher::requests().named("a")).nth(1).lose_replies();
        let cutting = async {
            sleep(secs(1)).await;
            link.partition_for(outage);
        };
        let two_rounds = async { [arrives_twice.wait().await, arrives_twice.wait().await] };
        let ([first_round, second_round], cut_off_round, ()) = tokio::join!(two_rounds, arrives_once.wait(), cutting);

        // The other participant is alone in the second round, so that round must not open.
        assert!(second_round.is_err(), "{outage:?}: {first_round:?}, {second_round:?}");

        // The participant that was cut off passes the first round. Only after a long outage may its outcome be unknown.
        match cut_off_round {
            Ok(passed) => assert_eq!(passed.round, first_round.unwrap().round),
            Err(error) => {
                assert!(outage > secs(20), "{error:?}");
                assert_eq!(error.effect(), Effect::Possible, "{error:?}");
            }
        }
    }
}

/// Connections are refused for 300 seconds. The caller allows 600, by its `max_wait` or else by `unreachable_after`.
#[test(paused, model = [true, false])]
async fn an_arrival_that_cannot_have_run_is_retried_for_as_long_as_the_caller_allows(has_timeout: bool) {
    let _seeded = seed(1);
    let network = Network::new();
    let builder = Keeper::builder().unreachable_after(secs(if has_timeout { 10 } else { 600 }));
    let link = network.link();
    let keeper = RedisModel::new(&network).keeper_with(&link, builder, ModelOptions::default());

    let refusing = link.on(Matcher::any()).refuse_connections();
    let barrier = keeper.barrier("a", 1);
    let barrier = if has_timeout {
        barrier.max_wait(secs(600))
    } else {
        barrier
    };

    let mut waiting = pin!(barrier.wait());
    timeout(secs(300), &mut waiting).await.unwrap_err();
    refusing.remove();
    waiting.await.unwrap();
}

#[test(paused)]
async fn a_participant_retries_within_its_lease_while_other_calls_are_answered() {
    let _seeded = seed(1);
    let network = Network::new();
    let [(keeper, link), (other, _)] = keepers(&network, SlowStore::Redis);
    let [early, late] = [&keeper, &other].map(|keeper| keeper.barrier("a", 2).lease(Lease::renewed(secs(12))));

    // For six of its lease's twelve seconds, only the early participant's requests for the barrier are lost.
    let arriving_late = async {
        sleep(secs(3)).await;
        let silent = link.on(Matcher::requests().named("a")).black_hole();
        sleep(secs(6)).await;
        silent.remove();
        sleep(secs(6)).await;
        late.wait().await
    };

    let rounds = tokio::join!(beside_quick_calls(&keeper, early.wait()), arriving_late);
    assert_matches!(rounds, (Ok(_), Ok(_)));
}

#[test(paused, model = models())]
async fn a_silent_server_does_not_withhold_the_result_of_run(store: SlowStore) {
    let _seeded = seed(1);
    let network = Network::new();
    let [(keeper, link), (other, _)] = keepers(&network, store);
    let guard = keeper.mutex("a").lock().await.unwrap();

    let (result, took) = timed(guard.run(|_| succeeding(async { link.partition_for(secs(6)) }))).await;
    assert!(result.is_ok(), "{result:?}");
    assert!(took < RESPONSE_TIMEOUT + secs(1), "{took:?}");
    // The release goes on in the background.
    drop(other.mutex("a").max_wait(secs(15)).lock().await.unwrap());
}

#[test(paused)]
async fn an_arrival_with_a_long_lease_that_alone_is_unanswered_ends() {
    let _seeded = seed(1);
    let network = Network::new();
    let [(keeper, link), _] = keepers(&network, SlowStore::Redis);

    let _silent = link.on(Matcher::requests().named("a")).black_hole();
    let barrier = keeper.barrier("a", 2).lease(Lease::renewed(secs(3_600)));
    let result = beside_quick_calls(&keeper, barrier.wait()).await;
    assert_matches!(result, Err(Error::Unreachable { .. }));
}

/// A request that may have run is retried for at most 30 seconds, its *window*. Refused connections do not count.
#[test(paused)]
async fn the_window_of_an_arrival_begins_with_the_first_request_that_may_have_run() {
    let _seeded = seed(1);
    let network = Network::new();
    let link = network.link();
    let builder = Keeper::builder().unreachable_after(secs(600));
    let keeper = RedisModel::new(&network).keeper_with(&link, builder, ModelOptions::default());

    let refusing = link.on(Matcher::any()).refuse_connections();
    let barrier = keeper.barrier("a", 1);
    let mut waiting = pin!(barrier.wait());
    timeout(secs(55), &mut waiting).await.unwrap_err();

    refusing.remove();
    let lost = link.on(Matcher::requests().named("a")).lose_replies();
    timeout(secs(20), &mut waiting).await.unwrap_err();

    lost.remove();
    waiting.await.unwrap();
}

#[test(paused, model = [SlowStore::Redis, SlowStore::Session(Flavour::Postgres)])]
async fn an_error_gives_the_whole_silence_of_the_server(store: SlowStore) {
    let _seeded = seed(1);
    let network = Network::new();
    let [(keeper, link), _] = keepers(&network, store);
    let _guard = keeper.mutex("first").lock().await.unwrap();

    let _silent = link.on(Matcher::requests()).black_hole();
    let mutex = keeper.mutex("a");
    let latch = keeper.latch("b");
    let (locked, counted) = tokio::join!(mutex.lock(), latch.count());

    for error in [locked.unwrap_err(), counted.unwrap_err()] {
        assert!(error.to_string().contains("timed out after 10"), "{error}");
    }
}

/// Callers keep arriving during an outage of 20 seconds and after it, so the keeper's wait queue for the name lives on,
/// and remembers the outage. That must not fail every later caller, although a round trip then takes 800 ms.
#[test(paused, model = models())]
async fn a_server_that_is_slow_after_a_long_outage_serves_a_steady_stream_of_callers(store: SlowStore) {
    let _seeded = seed(1);
    let network = Network::new();
    let [(keeper, link), _] = keepers(&network, store);

    link.set_latency(ms(400));
    link.partition_for(secs(20));

    let mut callers = tokio::task::JoinSet::new();
    for _ in 0..200 {
        let mutex = keeper.mutex("a");
        callers.spawn(async move { mutex.lock().await.map(drop) });
        sleep(ms(200)).await;
    }

    let mut results = std::iter::from_fn(|| callers.try_join_next());
    assert!(results.any(|result| result.unwrap().is_ok()));
}
