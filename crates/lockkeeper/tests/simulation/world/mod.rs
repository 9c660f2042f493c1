//! The randomized simulation: complete clients use the public API in virtual time, under random faults.
//!
//! The clients run the shipped code. Only the network and the servers are models. Each run has one [`Object`] on one
//! [`Store`], and [plans](plan) its faults in advance. It checks:
//!
//! - **Exclusion and token order** at each grant ([`checker`]), and the rounds of a [`latch`] or [`barrier`].
//! - **That the servers keep each valid hold until its deadline**, after each of their steps.
//! - **That a [`detached`] hold excludes others for its time**, and is resumed only once.
//! - **That a loss is final**, even if a reply from before a suspend is handled after it.
//! - **That the error of a failed upgrade agrees with its guard** on whether the read lock is still held.
//! - **Progress.** Each call ends within [`PROGRESS_BOUND`](state::PROGRESS_BOUND) of the last fault, while the other
//!   callers keep contending. Without a fault, no call fails, no hold is lost, and no waiter needs its recheck.
//! - **That nothing outlives its owner** ([`leftovers`]).
//!
//! For each check, a test with a [planted] bug shows that the check can fail.
//!
//! One seed decides everything about a run, and a failure prints the command that replays it. `LOCKKEEPER_SEED` sets
//! the seed of each test's first run, `LOCKKEEPER_HOLDS` the number of holds in each random test, and
//! `LOCKKEEPER_TRACE` how many events a failure prints.

mod barrier;
mod checker;
mod detached;
mod exhaustive;
mod guard;
mod holds;
mod latch;
mod leftovers;
mod plan;
mod planted;
mod run;
mod scenario;
mod sets;
mod soak;
mod stall;
mod starvation;
mod state;
mod stores;
mod turn;

use std::assert_matches;
use std::rc::Rc;

use lockkeeper::Error;
use lockkeeper_testkit::repetitions;

pub(crate) use self::guard::Guard;
use self::run::{Trace, run, run_with};
use self::scenario::Scenario;
pub(crate) use self::scenario::{Object, Store};
use self::soak::{Extent, soak, survive};
use self::state::World;
pub(crate) use self::stores::Servers;
pub(crate) use self::turn::{Turn, Wait};

fn subjects() -> impl Iterator<Item = (Store, Object)> {
    let all = Store::ALL
        .into_iter()
        .flat_map(|store| Object::ALL.map(|object| (store, object)));
    all.filter(|(store, object)| object.is_supported_on(*store))
}

#[test(model = subjects())]
fn survives_random_faults((store, object): (Store, Object)) {
    soak(repetitions(30), || Scenario::random(store, object));
}

#[test(model = subjects().filter(|(_, object)| !matches!(object, Object::Latch | Object::Barrier)))]
fn survives_interleaved_steps((store, object): (Store, Object)) {
    // A read-write lock has the most kinds of steps that can meet.
    let holds = if object == Object::RwLock { 400 } else { 30 };
    soak(repetitions(holds), || Scenario::interleaved(store, object));
}

#[test(model = subjects().filter(|(_, object)| object.can_be_extended()))]
fn survives_racing_extensions((store, object): (Store, Object)) {
    soak(repetitions(30), || Scenario::extending(store, object));
}

#[test(model = subjects().filter(|(store, object)| object.can_be_detached_on(*store)))]
fn survives_faults_around_detached_holds((store, object): (Store, Object)) {
    soak(repetitions(100), || Scenario::detaching(store, object));
}

#[test(long = subjects())]
fn survives_many_random_faults((store, object): (Store, Object)) {
    soak(300, || Scenario::random(store, object));
}

#[test(model = Store::ALL.map(|store| (store, Extent::Sample)), long = Store::ALL.map(|store| (store, Extent::Whole)))]
fn a_seed_replays_a_run_exactly((store, extent): (Store, Extent)) {
    let seed = lockkeeper_testkit::first_seed();
    for (_, object) in extent.of(seed, subjects().filter(|subject| subject.0 == store)) {
        let trace = move || run(seed, Trace::On, || Scenario::random(store, object)).trace;
        // Another thread has other addresses, and its own state of every random generator.
        let first = trace();
        let second = std::thread::spawn(trace).join().unwrap();

        assert!(first.len() > 50, "{object:?} has hardly a trace: {first:?}");
        let difference = first.iter().zip(&second).find(|(one, other)| one != other);
        assert_eq!(difference, None, "{object:?} with LOCKKEEPER_SEED={seed}");
        assert_eq!(first.len(), second.len(), "{object:?} with LOCKKEEPER_SEED={seed}");
    }
}

/// These runs have each found a fault in the library. A change of the library may shift them, so each fault also has a
/// scripted test.
#[test(model = [(Store::Etcd, Object::Latch, 2), (Store::ZooKeeper, Object::Latch, 4), (Store::Postgres, Object::Latch, 2049)])]
fn survives_a_seed_that_once_failed((store, object, seed): (Store, Object, u64)) {
    survive(seed, || Scenario::random(store, object));
}

/// In this run, a participant needs longer to leave than it is allowed.
#[test]
fn a_slow_leave_from_a_barrier_is_no_violation() {
    survive(232_420_862_991_793, || {
        Scenario::random(Store::Postgres, Object::Barrier)
    });
}

#[test(model = Store::ALL)]
fn every_object_that_is_left_out_is_unsupported(store: Store) {
    for object in Object::ALL.into_iter().filter(|object| !object.is_supported_on(store)) {
        let call = async |world: &Rc<World>| {
            let keeper = &world.observer;
            let turn = Turn::working(std::time::Duration::ZERO);
            let error = match object {
                Object::Latch => keeper.latch("a").count().await.err(),
                Object::Barrier => keeper.barrier("a", 1).wait().await.err(),
                _ => Guard::acquire(keeper, store, object, &turn).await.err(),
            };

            assert_matches!(error, Some(Error::Unsupported { .. }), "{object:?}");
            Ok(())
        };

        let outcome = run_with(0, Trace::Off, || Scenario::new(store, Object::Mutex), call);
        assert_eq!(outcome.finding, None);
    }
}
