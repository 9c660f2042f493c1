//! A random search that judges progress and order.
//!
//! One distant keeper has many callers, and three rivals have a few. A run consists of *episodes*. In each, calls,
//! releases, cancellations, upgrades and faults follow each other within a few round trips. Everything then comes to
//! rest, and the [`judge`] knows exactly who should hold the object.
//!
//! `LOCKKEEPER_QUEUE_RUNS` sets the number of runs, and `LOCKKEEPER_SEED` the seed of the first.

mod judge;
mod play;

use std::time::Duration;

use lockkeeper_testkit::{first_seed, repetitions, run_length};

use crate::fixture::fleet::{STORES, Store};
use crate::fixture::{in_virtual_time, panics};

/// The totals that the callers declare. No caller wants more permits than the lower one.
const TOTALS: [u32; 2] = [2, 3];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Object {
    Mutex,
    RwLock,
    Semaphore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Want {
    Lock,
    Read,
    Write,
    Permits { count: u32, total: Option<u32> },
}

/// A call. Its `max_wait` is zero for a try.
#[derive(Clone, Copy, Debug)]
struct Call {
    keeper: usize,
    want: Want,
    max_wait: Option<Duration>,
}

/// The keeper with many callers.
const OURS: usize = 0;

fn subjects() -> impl Iterator<Item = (Store, Object)> {
    let objects = [Object::Mutex, Object::RwLock, Object::Semaphore];
    STORES
        .into_iter()
        .flat_map(move |store| objects.map(|object| (store, object)))
}

fn search(store: Store, object: Object, runs: u64) {
    let first = first_seed();
    for seed in (0..run_length("LOCKKEEPER_QUEUE_RUNS", runs)).map(|run| first.wrapping_add(run)) {
        let panics_before = panics();
        if let Err(story) = in_virtual_time(play::run(store, object, seed)) {
            panic!("{story}\n\nReplay this run with LOCKKEEPER_SEED={seed} LOCKKEEPER_QUEUE_RUNS=1");
        }
        assert_eq!(panics(), panics_before, "with LOCKKEEPER_SEED={seed}");
    }
}

#[test(model = subjects())]
fn serves_each_caller_in_its_place((store, object): (Store, Object)) {
    search(store, object, repetitions(10));
}

#[test(long = subjects())]
fn serves_each_caller_in_its_place_in_many_runs((store, object): (Store, Object)) {
    search(store, object, 150);
}
