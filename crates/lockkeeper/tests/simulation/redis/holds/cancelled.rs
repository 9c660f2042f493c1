//! A call that is dropped while a message is on its way leaves nothing behind, and the lock is available at once.

use std::time::Duration;

use lockkeeper::simulation::{Matcher, Rule};
use lockkeeper::{Layout, Lease, Mutex};
use tokio::time::{sleep, timeout};

use crate::fixture::{
    Client, LAYOUTS, ROUND_TRIP, SimulatedRedis, acquires, locking, ms, releases, renewals, secs, succeeding, timed,
};

const NAME: &str = "held";
const RESPONSE_TIMEOUT: Duration = ms(700);

/// The clean-up after a dropped call retries its release after at most 10 ms, and again after at most 20 ms.
const TWO_RETRIES: Duration = ms(35);

/// Which message of a call the network holds back.
#[derive(Clone, Copy, Debug)]
enum Held {
    Request,
    Reply,
}

impl Held {
    fn first_of(self, client: &Client, calls: Matcher) -> Rule {
        let faults = client.link.on(calls).nth(1);
        match self {
            Self::Request => faults.hold_requests(),
            Self::Reply => faults.hold_replies(),
        }
    }
}

/// Asserts that the first attempt gets the lock, once a release has had its round trip.
async fn assert_free(mutex: &Mutex, what: &dyn std::fmt::Debug) {
    sleep(ROUND_TRIP).await;
    let guard = mutex
        .try_lock()
        .await
        .unwrap_or_else(|error| panic!("{what:?}: {error}"));
    guard.unlock().await.unwrap();
}

/// The calls that send a request.
#[derive(Clone, Copy, Debug)]
enum Sending {
    Lock,
    TryLock,
    Run,
    Unlock,
    Extend,
}

/// Drops each call while the network holds its first request or the reply. Asserts that the lock is then free.
async fn assert_dropped_calls_leave_nothing(layout: Layout, held: Held) {
    use Sending::{Extend, Lock, Run, TryLock, Unlock};
    let redis = SimulatedRedis::new(layout);
    let other = redis.client().mutex(NAME);

    for call in [Lock, TryLock, Run, Unlock, Extend] {
        let client = redis.client_within(RESPONSE_TIMEOUT);
        let mutex = client.mutex(NAME);
        let (guard, request) = match call {
            Unlock => (mutex.lock().await.ok(), releases(NAME)),
            Extend => (mutex.lock().await.ok(), renewals(NAME)),
            Lock | TryLock | Run => (None, acquires(NAME)),
        };
        let rule = held.first_of(&client, request);

        let work = async {
            match call {
                Lock => drop(mutex.lock().await),
                TryLock => drop(mutex.try_lock().await),
                Run => drop(mutex.run(|_| succeeding(async {})).await),
                Unlock => drop(guard.unwrap().unlock().await),
                Extend => drop(guard.unwrap().extend(secs(40)).await),
            }
        };
        tokio::select! {
            biased;
            () = work => panic!("{call:?} ended without its answer"),
            () = rule.fired() => {}
        }

        // The call is dropped, but its request is still in flight.
        assert_free(&other, &call).await;
        rule.release();

        // The delayed request may still run. The next retry of the release undoes it.
        sleep(TWO_RETRIES).await;
        assert_free(&other, &call).await;
        assert_free(&mutex, &call).await;

        sleep(RESPONSE_TIMEOUT).await;
        redis.assert_nothing_left().await;
        let (report, took) = timed(client.close()).await;
        assert_eq!(report.unconfirmed, [""; 0], "{call:?}");
        assert_eq!(took, Duration::ZERO, "{call:?}");
    }
}

#[test(paused, model = LAYOUTS)]
async fn a_call_dropped_before_its_held_reply_leaves_nothing(layout: Layout) {
    assert_dropped_calls_leave_nothing(layout, Held::Reply).await;
}

#[test(paused, model = LAYOUTS)]
async fn a_call_dropped_before_its_held_request_leaves_nothing(layout: Layout) {
    assert_dropped_calls_leave_nothing(layout, Held::Request).await;
}

/// The waiter is dropped while the network holds its acquire request or the reply.
#[test(paused, model = LAYOUTS)]
async fn a_waiter_dropped_as_it_is_granted_leaves_nothing(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let other = redis.client().mutex(NAME);
    for held in [Held::Request, Held::Reply] {
        let client = redis.client_within(RESPONSE_TIMEOUT);
        // A fixed lease makes the waiter send a request even after a remote hand-off.
        let mutex = client.mutex(NAME).lease(Lease::fixed(secs(30)));
        let guard = other.lock().await.unwrap();
        let waiting = locking(&mutex);
        redis.wait_for_subscriber(NAME).await;

        let rule = held.first_of(&client, acquires(NAME));
        guard.unlock().await.unwrap();
        rule.fired().await;
        waiting.abort();
        assert!(waiting.await.unwrap_err().is_cancelled());

        assert_free(&other, &held).await;
        rule.release();
        sleep(TWO_RETRIES).await;
        assert_free(&mutex, &held).await;

        redis.assert_nothing_left().await;
        assert_eq!(client.close().await.unconfirmed, [""; 0]);
    }
}

/// The waiter is dropped in each millisecond of its busy reply, its subscription, its second attempt and its grant.
#[test(paused, model = LAYOUTS)]
async fn a_waiter_dropped_at_any_time_leaves_nothing(layout: Layout) {
    // The holder unlocks after `freed` milliseconds, and the waiter is dropped after `dropped`.
    let cases = [0, 3, 5, 7]
        .into_iter()
        .flat_map(|freed| (0..12).map(move |dropped| (freed, dropped)));
    for (freed, dropped) in cases {
        let redis = SimulatedRedis::new(layout);
        let mutex = redis.client().mutex(NAME);
        let other = redis.client().mutex(NAME);
        let guard = other.lock().await.unwrap();

        let freeing = async {
            sleep(ms(freed)).await;
            guard.unlock().await.unwrap();
        };
        let giving_up = async { drop(timeout(ms(dropped), mutex.lock()).await) };
        tokio::join!(biased; giving_up, freeing);

        redis.assert_nothing_left().await;
        assert_free(&other, &(freed, dropped)).await;
        assert_free(&mutex, &(freed, dropped)).await;
    }
}
