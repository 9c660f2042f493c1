//! The objects other than the mutex, on one server.

mod barrier;
mod conversions;
mod crowds;
mod election;
mod fair;
mod kinds;
mod latch;
mod rwlock;
mod semaphores;
mod set_orders;
mod sets;
mod stalled_waits;

use lockkeeper::Layout;
use lockkeeper::simulation::{CallKind, Matcher};
use tokio::time::sleep;

use crate::fixture::{ROUND_TRIP, SimulatedRedis};

/// Most objects have only this layout.
fn new_redis() -> SimulatedRedis {
    SimulatedRedis::new(Layout::Redisson)
}

/// Requests on `name` that neither acquire nor release.
fn operations(name: &str) -> Matcher {
    Matcher::kind(CallKind::Operate).named(name)
}

/// Asserts that after a few round trips `name` is free, no subscription remains, and each other key expires.
async fn assert_nothing_left_of(redis: &SimulatedRedis, name: &str) {
    sleep(ROUND_TRIP * 3).await;
    let server = redis.server();
    assert_eq!(server.channels(), [""; 0]);
    for key in server.keys() {
        assert!(key != name, "{key} is left");
        assert!(server.ttl(&key).is_some(), "{key} is left");
        assert!(!key.contains("rwlock_timeout"), "{key} is left");
    }
}
