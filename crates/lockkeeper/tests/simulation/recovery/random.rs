//! Draws workloads from seeds, and checks that each recovers from a disturbance.
//!
//! The draw leaves out two kinds of workload that are known not to recover:
//!
//! - **Pollers of a fair mutex on Redis.** All waiters wait for each poll of the first, so a backlog may never end.
//! - **Writers whose waits are shorter than two reads**, among overlapping readers. A writer can have to wait for
//!   one group of readers behind another writer of its process, and then for a second group.

use std::time::Duration;

use fastrand::Rng;
use lockkeeper_testkit::{first_seed, repetitions, run_length};

use super::load::{Comparison, Demand, Disturbance, Waiting, Workload};
use crate::fixture::{ms, secs};
use crate::world::{Object, Store};

/// About how much longer than its work a hold keeps the object busy.
const HOLD_OVERHEAD: Duration = ms(5);

const DISTURBANCES: [Disturbance; 4] = [
    Disturbance::LongHold,
    Disturbance::Burst,
    Disturbance::KilledWaiters,
    Disturbance::Outage,
];

fn pick<T, const N: usize>(random: &mut Rng, values: [T; N]) -> T {
    random.choice(values).unwrap()
}

fn draw_workload(random: &mut Rng) -> Workload {
    // Redis has the most ways of waiting, so it gets half of the runs.
    let any_store = pick(random, Store::ALL);
    let store = pick(random, [Store::Redis, any_store]);
    let mut objects = Vec::from(Object::ALL);
    objects.retain(|object| object.is_supported_on(store) && !matches!(object, Object::Latch | Object::Barrier));
    let object = random.choice(objects).unwrap();

    let work = ms(pick(random, [5, 5, 20, 50]));
    let busy_share = pick(random, [0.2, 0.4, 0.4]);
    let interval = (work + HOLD_OVERHEAD).div_f64(busy_share);

    // A poller's pause is a multiple of the time between its calls.
    let count = random.u32(2..=6);
    let pause = (interval * count).mul_f64(pick(random, [0.3, 0.6, 0.9, 2.0]));
    let some = random.u32(1..count);
    let pollers = if may_poll(store, object) {
        pick(random, [0, some, count, count])
    } else {
        0
    };
    let mut processes = vec![Waiting::PollsEvery(pause); pollers as usize];
    processes.resize(count as usize, Waiting::Subscribes);

    let demands = [false, true].map(|reads| Demand {
        reads,
        max_wait: pick(random, [None, None, Some(ms(300)), Some(secs(2))]),
    });

    Workload {
        store,
        object,
        processes,
        demands: demands.into(),
        interval,
        work,
        lease: secs(pick(random, [5, 5, 30])),
    }
}

fn may_poll(store: Store, object: Object) -> bool {
    let waits_for_each_poll = object == Object::FairMutex && store == Store::Redis;
    let has_polling_option = object != Object::AnyOf;
    has_polling_option && !waits_for_each_poll
}

/// Returns whether the workload was healthy without the disturbance, so that there was something to compare.
fn assert_recovers(seed: u64) -> bool {
    let mut random = Rng::with_seed(seed);
    let workload = draw_workload(&mut random);
    let disturbance = pick(&mut random, DISTURBANCES);

    let Some(comparison) = Comparison::of(&workload, disturbance, seed) else {
        return false;
    };

    assert!(
        comparison.has_recovered(),
        "no recovery from {disturbance:?}: {workload:#?}\n{comparison:#?}\n\nReplay this run with:\n\
         LOCKKEEPER_SEED={seed} LOCKKEEPER_RECOVERY_RUNS=1 cargo test --test simulation -- recovery::random"
    );
    true
}

#[test]
fn a_steady_load_recovers_from_a_disturbance() {
    let runs = run_length("LOCKKEEPER_RECOVERY_RUNS", repetitions(40));
    let seeds = (0..runs).map(|run| first_seed().wrapping_add(run));

    let mut compared = 0;
    for seed in seeds {
        compared += u64::from(assert_recovers(seed));
    }

    note!("{compared} of {runs} workloads were healthy without a disturbance");
    assert!(compared >= runs / 4, "most workloads are too heavy to compare");
}
