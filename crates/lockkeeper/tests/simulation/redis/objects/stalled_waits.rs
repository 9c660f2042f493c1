//! A waiter that keeps its owner id through a stall of the server still gets a whole lease.

use lockkeeper::Lease;
use tokio::time::sleep;

use super::new_redis;
use crate::fixture::{Warnings, acquires, locking, ms, releases, secs, soon};

const LEASE: Lease = Lease::fixed(secs(10));

/// Only the first waiter of a process polls, so the second sends nothing between the stall and its turn.
#[test(paused, model = [5_u64, 60])]
async fn a_stall_costs_fair_waiters_neither_their_lease_nor_their_position(seconds_after_stall: u64) {
    let redis = new_redis();
    let log = Warnings::collect();
    let mut guard = redis.client().fair_mutex("f").lock().await.unwrap();
    let mutex = redis.client().fair_mutex("f").lease(LEASE);
    let first = locking(&mutex);
    sleep(ms(900)).await;

    redis.network.freeze(0);
    let second = locking(&mutex);
    sleep(secs(3)).await;
    redis.network.thaw(0);
    sleep(secs(seconds_after_stall)).await;
    let third = locking(&redis.client().fair_mutex("f"));
    sleep(ms(20)).await;

    // They are served in order. Drift and margin take just over a second of a whole lease.
    for waiter in [first, second, third] {
        guard.unlock().await.unwrap();
        (guard, _) = soon("the next turn", waiter).await.unwrap().unwrap();
        assert!(guard.remaining() > secs(8), "{guard:?}");
        assert!(guard.remaining() < redis.server().ttl("f").unwrap());
    }
    assert_eq!(log.count("lock lost"), 0);
}

/// The lock is granted early in the stall, so the deadline is right only if the retry restarts the lease.
#[test(paused, model = [1_u64, 3, 6, 9])]
async fn a_grant_whose_reply_was_lost_outlasts_its_guard(silent_seconds: u64) {
    let redis = new_redis();
    let holder = redis.client().fair_mutex("f").lock().await.unwrap();
    let client = redis.client();
    let waiter = locking(&client.fair_mutex("f").lease(LEASE).max_wait(secs(60)));
    redis.wait_for_subscriber("f").await;

    let silence = client.link.on(acquires("f")).lose_replies();
    holder.unlock().await.unwrap();
    sleep(secs(silent_seconds)).await;
    silence.remove();

    let (guard, _) = soon("the lock", waiter).await.unwrap().unwrap();
    assert!(guard.remaining() > secs(5), "{guard:?}");
    assert!(guard.remaining() + secs(1) < redis.server().ttl("f").unwrap());
    assert_eq!(client.link.count(&releases("f")), 0);
}
