//! Expected failures: callers that starve without any fault, while others advance.
//!
//! These are the callers of sets of locks, and far clients of a server that keeps no queue. The tests assert that the
//! check of progress still finds them. Once that is mended, they must assert no finding.

use std::rc::Rc;
use std::time::Duration;

use lockkeeper::{Keeper, Lease, MultiLock, Mutex};
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::checker::{Finding, Violation};
use super::run::{run, run_with};
use super::scenario::{LEASE, Object, Scenario, Store, ms};
use super::state::World;
use super::turn::Turn;

/// How often the caller of the set must be served, each time within the bound.
const GRANTS: usize = 5;

const SET_CALL: &str = "acquiring the set";

/// Keeps acquiring one mutex. That caller must never starve.
fn contend(world: &Rc<World>, place: usize, mutex: impl FnOnce(&Keeper) -> Mutex, work: Duration, pause: Duration) {
    let (world, client) = (Rc::clone(world), world.client(place));
    let mutex = mutex(&client.keeper).lease(Lease::renewed(LEASE));
    spawn_local(async move {
        loop {
            sleep(pause.mul_f64(2.0 * fastrand::f64())).await;
            let _guard = match world.within_bound(&client, "acquiring one name", mutex.lock()).await {
                Ok(guard) => guard.unwrap(),
                Err(finding) => return world.report(finding),
            };
            sleep(work).await;
        }
    });
}

fn assert_starves(store: Store, clients: usize, load: impl Fn(&Rc<World>), set: impl Fn(&Keeper) -> MultiLock) {
    let scenario = || Scenario {
        clients,
        ..Scenario::new(store, Object::AllOf)
    };
    let outcome = run_with(0, false, scenario, async |world| {
        load(world);
        sleep(ms(2_000)).await;
        let client = world.client(0);
        for _ in 0..GRANTS {
            let guard = world
                .within_bound(&client, SET_CALL, set(&client.keeper).lock())
                .await?;
            guard.unwrap().unlock().await.unwrap();
            sleep(ms(2_000)).await;
        }
        panic!("the set no longer starves, so this test must now expect that");
    });
    let (violation, detail) = outcome.finding.unwrap();
    assert!(
        violation == Violation::StillWaiting && detail.contains(SET_CALL),
        "{violation:?} {detail}"
    );
}

#[test(model = [Store::Redis, Store::Quorum])]
fn expected_failure_a_set_of_thirty_names_starves_if_each_is_busy_a_quarter_of_the_time(store: Store) {
    let names = || (0..30).map(|number| format!("name-{number}"));
    let load = |world: &Rc<World>| {
        names().for_each(|name| contend(world, 1, |keeper| keeper.mutex(name), ms(500), ms(1_500)));
    };
    assert_starves(store, 2, load, |keeper| keeper.multi_mutex(names()));
}

#[test(model = [Store::Redis, Store::Etcd])]
fn expected_failure_a_set_of_two_names_starves_if_each_has_a_queue_of_three_seconds(store: Store) {
    let load = |world: &Rc<World>| {
        for (place, name) in (1..=4).flat_map(|place| [(place, "a"), (place, "b")]) {
            contend(
                world,
                place,
                |keeper| keeper.fair_mutex(name),
                ms(1_000),
                Duration::ZERO,
            );
        }
    };
    let set = |keeper: &Keeper| {
        MultiLock::new()
            .mutex(keeper.fair_mutex("a"))
            .mutex(keeper.fair_mutex("b"))
    };
    assert_starves(store, 5, load, set);
}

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
