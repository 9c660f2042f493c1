//! A call without a wait timeout reports a silent server after the configured time, at every stage of its wait.

use std::time::Duration;

use lockkeeper::simulation::{CallKind, Matcher, ModelOptions};
use lockkeeper::{Keeper, Layout, Lease};
use tokio::time::sleep;

use super::time_until_unreachable;
use crate::fixture::{Client, SimulatedRedis, locking, ms, secs};

const LONG_TIMEOUT: Duration = secs(2);
const SHORT_TIMEOUT: Duration = ms(500);

fn client_with_short_timeouts(redis: &SimulatedRedis) -> Client {
    let options = ModelOptions {
        response_timeout: SHORT_TIMEOUT,
        ..ModelOptions::default()
    };
    redis.client_with(Keeper::builder().unreachable_after(LONG_TIMEOUT), options)
}

/// The queue waits for an earlier release that gets no reply, but not for the whole lease.
#[test(paused)]
async fn behind_a_release_that_is_never_answered() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = client_with_short_timeouts(&redis);
    let mutex = client.mutex("seat").lease(Lease::fixed(secs(60)));
    let guard = mutex.lock().await.unwrap();

    client.link.partition();
    drop(guard);
    assert_eq!(time_until_unreachable(mutex.lock()).await, LONG_TIMEOUT);
}

#[test(paused)]
async fn at_a_lock_that_nobody_asked_for_before() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = client_with_short_timeouts(&redis);

    client.link.partition();
    let mutex = client.mutex("seat").lease(Lease::renewed(secs(6)));
    assert_eq!(time_until_unreachable(mutex.lock()).await, LONG_TIMEOUT);
}

/// An outage that an earlier caller saw must not fail a later caller.
#[test(paused)]
async fn long_after_an_outage() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = client_with_short_timeouts(&redis);
    let mutex = client.mutex("seat").lease(Lease::renewed(secs(3)));

    client.link.partition();
    assert_eq!(
        time_until_unreachable(mutex.clone().max_wait(ms(1_500)).lock()).await,
        ms(1_500)
    );

    client.link.heal();
    sleep(LONG_TIMEOUT).await;
    client.link.partition();
    assert_eq!(time_until_unreachable(mutex.lock()).await, LONG_TIMEOUT);
}

/// While the queue waits for its subscription, `try_lock` must not return a stale "busy".
#[test(paused)]
async fn a_try_asks_while_a_subscription_hangs() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = client_with_short_timeouts(&redis);
    let other = redis.client();
    let _held = other.mutex("seat").lock().await.unwrap();

    let hanging = client.link.on(Matcher::kind(CallKind::Subscribe)).black_hole();
    let _waiting = locking(&client.mutex("seat"));
    hanging.fired().await;

    client.link.partition();
    // The queue reuses its last busy reply for 100 ms.
    sleep(ms(101)).await;
    assert_eq!(
        time_until_unreachable(client.mutex("seat").try_lock()).await,
        SHORT_TIMEOUT
    );
}
