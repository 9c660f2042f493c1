//! A grant that arrives after its lease expired is never returned to a caller.
//!
//! From etcd-io/etcd#11456.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use lockkeeper::simulation::Fault;
use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, MutexGuard};
use tokio::time::{Instant, sleep};

use super::trusted;
use crate::fixture::{Client, LAYOUTS, ROUND_TRIP, SimulatedRedis, Traffic, acquires, locking, ms, timed};

const LEASE: Duration = ms(400);
const FREEZE: Duration = ms(500);

/// The number of owner ids in the client's acquires. After a late grant, it starts again with a new one.
fn owner_ids_used(client: &Client) -> usize {
    let calls = client.link.calls(&acquires("late"));
    let owners: BTreeSet<_> = calls.iter().flat_map(|call| &call.owners).collect();
    owners.len()
}

/// Freezes the server during the next acquire, for longer than the lease.
fn freeze_over_an_acquire(client: &Client) {
    client.link.on(acquires("late")).nth(1).inject(Fault::Freeze(FREEZE));
}

/// Asserts that the guard has all of its lease, from a request that was answered at once.
fn assert_has_whole_lease(redis: &SimulatedRedis, guard: &MutexGuard) {
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(guard.remaining(), trusted(LEASE) - ROUND_TRIP);
    assert_eq!(redis.server().holder("late").as_deref(), Some(guard.owner()));
}

/// The first acquire gets no reply in time for its lease. The client starts again with a new owner id, still during the
/// freeze. After the thaw, the caller gets the grant for that second id, with what is left of its lease.
#[test(paused, model = LAYOUTS)]
async fn a_grant_after_its_own_lease_is_not_given_out(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    freeze_over_an_acquire(&client);

    let guard = client.mutex("late").lease(Lease::fixed(LEASE)).lock().await.unwrap();
    assert_eq!(guard.state(), HoldState::Held);
    assert!(guard.remaining() > LEASE / 4, "{:?}", guard.remaining());
    assert_eq!(owner_ids_used(&client), 2, "under a new owner id");

    // The lease counts from the first request under the second owner id, which waited for the thaw.
    let own = client.link.calls(&acquires("late").containing(guard.owner()));
    assert_eq!(guard.remaining(), own[0].at + trusted(LEASE) - redis.network.now());
    assert_eq!(redis.server().holder("late").as_deref(), Some(guard.owner()));

    drop(guard);
    redis.assert_nothing_left().await;
}

#[test(paused, model = LAYOUTS)]
async fn a_late_grant_to_a_waiter_is_not_given_out(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let holder = redis.client();
    let client = redis.client();
    let guard = holder.mutex("late").lock().await.unwrap();
    let waiting = locking(&client.mutex("late").lease(Lease::fixed(LEASE)));
    redis.wait_for_subscriber("late").await;
    redis.network.clear_log();

    let late = client.link.on(acquires("late")).nth(1).delay_replies(FREEZE);
    guard.unlock().await.unwrap();
    late.fired().await;
    let granted_to = redis.server().holder("late").expect("the late reply is a grant");

    let (next, _) = waiting.await.unwrap().unwrap();
    assert_ne!(next.owner(), granted_to);
    assert_has_whole_lease(&redis, &next);
    assert_eq!(owner_ids_used(&client), 2);

    drop(next);
    redis.assert_nothing_left().await;
}

/// The grant is in time for the request, but its caller reads it only after the lease.
#[test(paused, model = LAYOUTS)]
async fn a_grant_that_is_read_after_its_lease_is_not_given_out(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    // Local hand-offs would add their budget to the second lease.
    let client = redis.client_from(Keeper::builder().handoff_budget(Duration::ZERO));
    let mutex = client.mutex("late").lease(Lease::fixed(LEASE));

    let mut locking = Box::pin(mutex.lock());
    assert!(futures_util::poll!(&mut locking).is_pending());
    sleep(FREEZE).await;

    assert_has_whole_lease(&redis, &locking.await.unwrap());
    assert_eq!(owner_ids_used(&client), 2);
    redis.assert_nothing_left().await;
}

#[test(paused, model = LAYOUTS)]
async fn a_try_never_gets_a_late_grant(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    freeze_over_an_acquire(&client);
    let guard = client.mutex("late").lease(Lease::fixed(LEASE)).try_lock().await;
    assert_has_whole_lease(&redis, &guard.unwrap());
    redis.assert_nothing_left().await;
}

#[test(paused, model = LAYOUTS)]
async fn a_wait_that_ends_during_a_freeze_reports_the_outage_and_leaves_nothing(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let mutex = client.mutex("late").lease(Lease::fixed(LEASE)).max_wait(ms(300));
    let thaw = Instant::now() + FREEZE;

    freeze_over_an_acquire(&client);
    let (outcome, took) = timed(mutex.lock()).await;
    assert_matches!(outcome, Err(Error::Unreachable { .. }));
    assert_eq!(took, ms(300));

    tokio::time::sleep_until(thaw).await;
    redis.assert_nothing_left().await;
    assert_eq!(
        client.traffic("late"),
        Traffic::NONE.acquires(1).releases(1),
        "one acquire and its revocation"
    );
    assert_has_whole_lease(&redis, &mutex.try_lock().await.unwrap());
}

/// A lease counts from the first request under its owner id, so a waiter soon takes a new one.
#[test(paused, model = LAYOUTS)]
async fn an_outage_costs_a_waiter_at_most_a_quarter_of_its_lease(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let lease = ms(12_000);
    let client = redis.client();
    client.link.partition_for(lease / 2);

    let guard = client.mutex("late").lease(Lease::renewed(lease)).lock().await.unwrap();
    assert!(guard.remaining() >= trusted(lease) * 3 / 4, "{:?}", guard.remaining());
}
