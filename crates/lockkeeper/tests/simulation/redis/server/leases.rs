//! Unusual durations as leases.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, InvalidInput, Layout, Lease, Unlocked};
use lockkeeper_testkit::assert_invalid;

use crate::fixture::{LAYOUTS, SimulatedRedis, Traffic, acquires, ms, secs};

const DAY: Duration = secs(24 * 60 * 60);

#[track_caller]
fn assert_no_lease<T>(outcome: Result<T, Error>, duration: Duration) {
    let outcome = outcome.map(drop);
    assert_matches!(
        outcome,
        Err(Error::Invalid {
            what: InvalidInput::Lease,
            ..
        }),
        "{duration:?}"
    );
}

/// From redis/redis-py#4279.
#[test(paused, model = LAYOUTS)]
async fn durations_that_are_no_lease_are_rejected_before_anything_is_sent(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let other = redis.client();
    let mutex = client.mutex("lease");

    // With the default margin, a lease must be between 45 ms and a day.
    let invalid_leases = [
        Duration::ZERO,
        Duration::from_nanos(1),
        Duration::from_micros(400),
        Duration::from_micros(999),
        ms(1),
        Duration::from_micros(9_999),
        ms(30),
        DAY + Duration::from_nanos(1),
        secs(u64::MAX / 2),
        Duration::MAX,
    ];

    for duration in invalid_leases {
        for lease in [Lease::fixed(duration), Lease::renewed(duration)] {
            assert_no_lease(mutex.clone().lease(lease).lock().await, duration);
            assert_no_lease(mutex.clone().lease(lease).try_lock().await, duration);
        }
    }

    let margin = mutex.clone().margin(Duration::MAX).lock().await;
    assert_invalid(margin, "or a smaller margin");
    assert_eq!(redis.network.sent(), 0);

    // An invalid extension must fail without ending the hold.
    let guard = mutex.lease(Lease::fixed(secs(20))).lock().await.unwrap();
    for duration in invalid_leases {
        assert_no_lease(guard.extend(duration).await, duration);
    }

    assert_eq!(client.traffic("lease"), Traffic::NONE.acquires(1));
    assert_eq!(redis.server().ttl("lease"), Some(secs(20) - ms(1)));
    assert_matches!(other.mutex("lease").try_lock().await, Err(Error::Busy { .. }));
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(paused, model = LAYOUTS)]
async fn accepted_leases_are_rounded_up_to_milliseconds(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();

    for (duration, expected) in [
        (Duration::from_micros(100_001), ms(101)),
        (ms(250), ms(250)),
        (Duration::from_nanos(999_999_999), secs(1)),
        (DAY, DAY),
    ] {
        redis.network.clear_log();
        let mutex = client.mutex("whole").lease(Lease::fixed(duration));
        let guard = mutex.lock().await.unwrap();

        assert!(guard.remaining() < duration);
        assert_eq!(client.link.calls(&acquires("whole"))[0].lease, Some(expected));
        assert_eq!(redis.server().ttl("whole"), Some(expected - ms(1)));

        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
        redis.assert_nothing_left().await;
    }
}
