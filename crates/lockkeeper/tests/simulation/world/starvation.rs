//! A client with a high latency must get the lock, although a client with a low latency keeps acquiring it.

use super::checker::Finding;
use super::run::{Trace, run};
use super::scenario::{Object, Scenario, Store, ms};
use super::turn::Turn;

/// The objects with one name that can be held, on Redis and a quorum.
fn single_locks() -> impl Iterator<Item = (Store, Object)> {
    use Object::{AllOf, AnyOf, Barrier, Latch, MultiMutex};
    super::subjects().filter(|(store, object)| {
        matches!(store, Store::Redis | Store::Quorum) && !matches!(object, MultiMutex | AllOf | AnyOf | Latch | Barrier)
    })
}

/// A near client keeps an object busy for longer than the `PROGRESS_BOUND`, and a far one wants it once.
///
/// Each of the near client's two callers takes 28 turns of 400 ms, which is more than 22 seconds in all.
fn far_client_beside_a_near_one(store: Store, object: Object) -> Option<Finding> {
    let script = |client, caller, number| {
        let turn = Turn::working(ms(400));
        let is_far = client == 1;
        if is_far {
            (caller == 0 && number == 0).then_some(Turn {
                pause: ms(1_000),
                ..turn
            })
        } else {
            (number < 28).then_some(turn)
        }
    };

    let scenario = Scenario {
        latencies: vec![ms(1), ms(20)],
        clients: 2,
        script: Some(script),
        ..Scenario::new(store, object)
    };

    // Three seeds, because in one run the far client's retry may happen to find the lock free.
    (0..3).find_map(|seed| run(seed, Trace::Off, || scenario.clone()).finding)
}

#[test(model = single_locks())]
fn a_far_client_is_served_beside_a_near_one((store, object): (Store, Object)) {
    assert_eq!(far_client_beside_a_near_one(store, object), None);
}
