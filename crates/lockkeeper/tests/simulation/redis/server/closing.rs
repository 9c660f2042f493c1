//! Closing the keeper while calls are in flight.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::Matcher;
use lockkeeper::{CloseReport, Effect, Error, HoldState, Keeper, Layout, Lease, LossReason, Refusal};
use tokio::time::sleep;

use super::time_until_unreachable;
use crate::fixture::{SimulatedRedis, acquires, locking, ms, releases, secs, spawn, timed};

/// How often `close` checks whether the clean-up is done.
const CLOSE_POLL: Duration = ms(5);

/// An attempt that is answered "busy" after the keeper was closed must not queue up and wait.
#[test(paused)]
async fn a_direct_attempt_reports_that_the_keeper_closed() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let other = redis.client();
    let _held = other.mutex("seat").lock().await.unwrap();

    let slow = client.link.on(acquires("seat")).times(1).hold_requests();
    let direct = locking(&client.mutex("seat"));
    slow.fired().await;

    let keeper = client.keeper.clone();
    let closing = spawn(async move { keeper.close().await });
    sleep(ms(100)).await;
    slow.release();

    assert_matches!(direct.await.unwrap(), Err(Error::Closed));
    assert_eq!(closing.await.unwrap(), CloseReport::default());
    assert_eq!(client.traffic("seat").acquires, 1);
    assert_eq!(redis.server().inspect("seat").waiting.len(), 0);
}

#[test(paused)]
async fn an_operation_that_waits_for_a_slot_reports_that_the_keeper_closed() {
    const BURST: u32 = 1_000;
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let latch = client.keeper.latch("l");
    latch.try_set_count(BURST).await.unwrap();

    let burst = join_all((0..BURST).map(|_| latch.count_down()));
    let closing = async {
        sleep(ms(1)).await;
        client.keeper.close().await
    };
    let (results, _) = tokio::join!(biased; burst, closing);

    let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert!(!errors.is_empty());
    for error in &errors {
        assert_matches!(error, Error::Closed);
    }
    let left = redis.client().keeper.latch("l").count().await.unwrap();
    assert_eq!(left as usize, errors.len());
}

/// `close` waits until an in-flight grant is released.
#[test(paused)]
async fn closing_waits_for_attempts_on_their_way() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();

    let slow = client.link.on(acquires("seat")).times(1).hold_replies();
    let direct = locking(&client.mutex("seat"));
    slow.fired().await;

    let closing = spawn(async move { client.close().await });
    sleep(ms(100)).await;
    assert!(!closing.is_finished());

    slow.release();
    let (report, took) = timed(closing).await;
    assert!(!report.unwrap().timed_out);
    assert_eq!(took, CLOSE_POLL);
    assert!(!redis.server().exists("seat"));
    assert_matches!(direct.await.unwrap(), Err(Error::Closed));
}

/// A waiter held no lock, so `close` must not count it as freed. That is so at each stage of its wait.
#[test(paused)]
async fn a_waiter_that_is_closed_is_not_reported_as_freed() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let _held = redis.client().mutex("seat").lock().await.unwrap();
    for waited in (1..10).map(ms) {
        let client = redis.client();
        let waiting = locking(&client.mutex("seat"));
        sleep(waited).await;

        // After three round trips, the waiter has its entry in the server's queue.
        assert!(waited < ms(7) || redis.server().inspect("seat").waiting.len() == 1);

        assert_eq!(client.close().await, CloseReport::default(), "{waited:?}");
        assert_matches!(waiting.await.unwrap(), Err(Error::Closed));
        assert_eq!(redis.server().inspect("seat").waiting.len(), 0, "{waited:?}");
    }
}

#[test(paused)]
async fn a_release_that_the_server_refused_is_not_reported_as_freed() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let guard = client.mutex("seat").lock().await.unwrap();
    client.link.on(releases("seat")).refuse(Refusal::Permission);

    let (report, took) = timed(client.close()).await;

    assert!(redis.server().exists("seat"));
    assert_eq!(report.freed, [""; 0]);
    assert_eq!(report.unconfirmed, ["seat"]);
    // `close` gives the holder its margin to stop working, and only then sends the release.
    assert_eq!(took, guard.view().margin() + CLOSE_POLL);
}

/// An unsent request needs no clean-up, so a program's exit does not wait for a dead server.
#[test(paused, model = ["mutex", "fair", "write", "read", "permit", "multi"])]
async fn closing_does_not_wait_for_a_server_that_was_never_asked(kind: &'static str) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let wait = ms(300);
    redis.network.stop(0);

    let waited = time_until_unreachable(async {
        match kind {
            "mutex" => client.mutex("seat").max_wait(wait).lock().await.map(drop),
            "fair" => client.fair_mutex("seat").max_wait(wait).lock().await.map(drop),
            "write" => client.rwlock("seat").max_wait(wait).write().await.map(drop),
            "read" => client.rwlock("seat").max_wait(wait).read().await.map(drop),
            "permit" => client.semaphore("seat").max_wait(wait).acquire().await.map(drop),
            _ => client.multi_lock(["seat", "row"]).max_wait(wait).lock().await.map(drop),
        }
    })
    .await;

    let (report, took) = timed(client.close()).await;
    assert_eq!(waited, wait);
    assert_eq!(report, CloseReport::default());
    assert!(took <= CLOSE_POLL, "{took:?}");
}

/// The caller's timeout also bounds the removal of a queue entry. An entry that remains is reported.
#[test(paused)]
async fn close_within_keeps_its_timeout_despite_a_queue_entry() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let other = redis.client();
    let held = other.fair_mutex("seat").lock().await.unwrap();
    let waiting = locking(&client.fair_mutex("seat").max_wait(secs(2)));
    redis.wait_for_subscriber("seat").await;
    assert_eq!(redis.server().inspect("seat").waiting.len(), 1);

    redis.network.freeze(0);
    waiting.await.unwrap().unwrap_err();

    let (report, took) = timed(client.close_within(ms(200))).await;
    assert!(report.timed_out);
    assert_eq!(report.freed.len(), 0);
    assert_eq!(took, ms(200));

    // After the thaw, a second close removes the entry.
    redis.network.thaw(0);
    held.unlock().await.unwrap();
    assert!(!client.close_within(secs(10)).await.timed_out);
    redis.assert_nothing_left().await;
}

#[test(paused)]
async fn closing_ends_calls_that_the_server_leaves_unanswered() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client_from(Keeper::builder().unreachable_after(secs(600)));
    let mutex = client.mutex("seat").lease(Lease::fixed(secs(600)));
    let guard = mutex.lock().await.unwrap();
    let election = client.election("scheduler");

    let held = client.link.on(Matcher::requests()).hold_requests();
    let extending = spawn(async move { timed(guard.extend(secs(900))).await });
    let asking = spawn(async move { timed(election.leader()).await });
    held.fired_times(2).await;

    client.close_within(ms(100)).await;

    let (extended, took) = extending.await.unwrap();
    assert_lost!(extended, LossReason::KeeperClosed);
    assert_eq!(took, Duration::ZERO);

    let (asked, took) = asking.await.unwrap();
    assert_matches!(asked, Err(Error::Closed));
    assert_eq!(took, Duration::ZERO);
}

/// `close` has its own timeout and reports what it could not release. From etcd-io/etcd#10111.
#[test(paused)]
async fn closing_in_a_black_hole_ends_on_time_and_is_honest() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let guard = client.mutex("stuck").lock().await.unwrap();

    client.link.partition();
    let (report, took) = timed(client.close_within(ms(400))).await;

    assert!(report.timed_out);
    assert_eq!(took, ms(400));
    assert_eq!(report.freed.len(), 0);
    assert_eq!(report.unconfirmed, ["stuck"]);
    assert_eq!(guard.state(), HoldState::Lost(LossReason::KeeperClosed));
}

#[test(paused)]
async fn a_closed_acquire_does_not_deny_the_permit_that_it_took() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let observer = redis.client().counting_semaphore("s");
    observer.release(1).await.unwrap();

    client.link.on(acquires("s")).lose_replies();
    let semaphore = client.counting_semaphore("s");
    let closing = async {
        sleep(ms(100)).await;
        client.link.partition();
        client.close().await
    };
    let (result, _) = tokio::join!(semaphore.acquire(), closing);

    let error = result.unwrap_err();
    assert_eq!(observer.available_permits().await.unwrap(), 0);
    assert_matches!(error, Error::Closed);
    assert_eq!(error.effect(), Effect::Possible);
}

#[test(paused)]
async fn a_closed_participant_does_not_deny_the_barrier_that_it_opened() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    client.link.on(Matcher::requests()).delay_replies(secs(1));
    let own = client.barrier("b", 2);
    let other = redis.client().barrier("b", 2);

    let closing = async {
        other.wait().await.unwrap();
        client.close().await
    };
    let (result, _) = tokio::join!(own.wait(), closing);

    let error = result.unwrap_err();
    assert_matches!(error, Error::Closed);
    assert_eq!(error.effect(), Effect::Possible);
}
