//! Expected failures: callers that starve without any fault, while others advance.
//!
//! These are far clients of a server that keeps no queue. The tests assert that the
//! check of progress still finds them. Once that is mended, they must assert no finding.

use super::checker::{Finding, Violation};
use super::run::run;
use super::scenario::{Object, Scenario, Store, ms};
use super::turn::Turn;

/// The locks with one name, on Redis and a quorum.
fn single_locks(starve: bool) -> impl Iterator<Item = (Store, Object)> {
    use Object::{AllOf, AnyOf, Barrier, CountingSemaphore, Latch, MultiMutex, Semaphore};
    super::subjects().filter(move |(store, object)| {
        matches!(store, Store::Redis | Store::Quorum)
            && !matches!(
                object,
                MultiMutex | AllOf | AnyOf | Latch | Barrier | Semaphore | CountingSemaphore
            )
            && object.starves_far_clients_on(*store) == starve
    })
}

/// A near client keeps an object busy for longer than the bound, and a far one wants it once.
fn far_client_beside_a_near_one(store: Store, object: Object) -> Option<Finding> {
    let script = |client, caller, number| {
        let turn = Turn::working(ms(400));
        match client {
            1 => (caller == 0 && number == 0).then_some(Turn {
                pause: ms(1_000),
                ..turn
            }),
            _ => (number < 28).then_some(turn),
        }
    };
    let scenario = Scenario {
        latencies: vec![ms(1), ms(20)],
        clients: 2,
        script: Some(script),
        ..Scenario::new(store, object)
    };
    // A recheck may fall into the moment in which the lock is free.
    (0..3).find_map(|seed| run(seed, false, || scenario.clone()).finding)
}

#[test(model = single_locks(true))]
fn expected_failure_a_far_client_starves_where_the_server_keeps_no_queue((store, object): (Store, Object)) {
    let finding = far_client_beside_a_near_one(store, object);
    let (violation, detail) = finding.expect("the client no longer starves, so this test must now expect that");
    assert!(
        violation == Violation::StillWaiting && detail.contains("since 1s"),
        "{violation:?} {detail}"
    );
}

#[test(model = single_locks(false))]
fn a_far_client_is_served_beside_a_near_one((store, object): (Store, Object)) {
    assert_eq!(far_client_beside_a_near_one(store, object), None);
}
