//! How quickly a waiter gets the lock after a release or the holder's death.

use std::time::Duration;

use futures_util::future::{join_all, poll_immediate, select_all};
use lockkeeper::simulation::Matcher;
use lockkeeper::{Layout, Lease};
use tokio::time::Instant;

use crate::fixture::{LAYOUTS, ROUND_TRIP, SimulatedRedis, ms, soon, timed};

/// A waiter that loses a race waits for the next signal instead of sleeping. From hashicorp/consul#1006.
#[test(paused, model = LAYOUTS)]
async fn short_holds_are_handed_off_in_milliseconds(layout: Layout) {
    const KEEPERS: usize = 8;
    const ROUNDS: usize = 6;
    let redis = SimulatedRedis::new(layout);

    let turns = async |_| {
        let mutex = redis.client().mutex("hands");
        let mut hold_times = Vec::new();
        for _ in 0..ROUNDS {
            let guard = mutex.lock().await.unwrap();
            let got = Instant::now();
            guard.unlock().await.unwrap();
            hold_times.push((got, Instant::now()));
        }
        hold_times
    };

    // A gap lasts from the end of one unlock to the next grant. The sorted gaps give the median and the longest.
    let mut hold_times = soon("all turns", join_all((0..KEEPERS).map(turns))).await.concat();
    hold_times.sort();
    let mut gaps: Vec<_> = hold_times.windows(2).map(|pair| pair[1].0 - pair[0].1).collect();
    gaps.sort();

    // A remote hand-off arrives with the reply to the release. Otherwise the next holder needs one request.
    let usual = if layout == Layout::Plain {
        ROUND_TRIP
    } else {
        Duration::ZERO
    };
    assert_eq!(gaps[gaps.len() / 2], usual, "{gaps:?}");

    // Now and then the lock is left free for 5 ms, so that clients outside the queue get a chance.
    assert!(gaps[gaps.len() - 1] <= ms(5) + ROUND_TRIP * 2, "{gaps:?}");
    redis.assert_nothing_left().await;
}

/// Asserts that a waiter retries in the millisecond after the current TTL expires.
async fn assert_acquires_when_the_lease_ends(redis: &SimulatedRedis, name: &str) {
    let left = redis.server().ttl(name).expect("still locked");
    let (guard, waited) = timed(redis.client().mutex(name).lock()).await;

    // The TTL in a busy reply is half a round trip old.
    let timed_retry = left + ROUND_TRIP / 2 + ms(1) + ROUND_TRIP;
    // In the plain layout, a regular poll may happen to arrive first.
    let earliest = if redis.layout == Layout::Plain {
        left
    } else {
        timed_retry
    };
    assert!((earliest..=timed_retry).contains(&waited), "{waited:?} of {left:?}");

    guard.unwrap().unlock().await.unwrap();
    redis.assert_nothing_left().await;
}

/// A dead holder neither signals nor renews. The waiter needs no keyspace notification.
#[test(paused, model = LAYOUTS)]
async fn a_dead_holder_costs_its_lease_and_no_more(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let mutex = client.mutex("died").lease(Lease::renewed(ms(1200)));
    let _guard = mutex.lock().await.unwrap();

    client.link.crash();
    assert_acquires_when_the_lease_ends(&redis, "died").await;
}

/// The holder is another library, which neither renews nor signals.
#[test(paused, model = LAYOUTS)]
async fn a_foreign_holder_that_died_costs_its_lease_and_no_more(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    redis.server().occupy("foreign", layout, Some(ms(1200)));
    assert_acquires_when_the_lease_ends(&redis, "foreign").await;
}

/// Only one of a process's 500 waiters sends requests after a signal.
#[test(paused, model = LAYOUTS)]
async fn a_release_before_hundreds_of_waiters_is_no_herd(layout: Layout) {
    const WAITERS: usize = 500;
    let redis = SimulatedRedis::new(layout);
    let held = redis.lock_after_waiting("herd").await;
    let mutex = redis.client().mutex("herd");

    let mut waiters: Vec<_> = (0..WAITERS).map(|_| Box::pin(mutex.lock())).collect();
    for waiter in &mut waiters {
        assert!(poll_immediate(waiter).await.is_none(), "it is held");
    }

    // Only the first caller has sent a request. It must be polled to read the busy reply.
    assert!(tokio::time::timeout(ms(20), &mut waiters[0]).await.is_err());

    redis.network.clear_log();
    held.unlock().await.unwrap();
    let (first, index, others) = soon("the first of them", select_all(waiters)).await;

    // The release hands the lock off directly. In the plain layout, one acquire follows it.
    let requests = redis.network.count(&Matcher::requests());
    assert_eq!(index, 0);
    let expected = if layout == Layout::Plain { 2 } else { 1 };
    assert_eq!(requests, expected);

    drop(others);
    first.unwrap().unlock().await.unwrap();
}
