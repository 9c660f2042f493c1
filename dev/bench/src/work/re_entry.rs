//! Measures re-entering a held lock.

use std::hint::black_box;
use std::time::Instant;

use lockkeeper::{Keeper, Scope};

use crate::load::count;
use crate::report::{Goal, Row, Table, Unit};
use crate::samples::Samples;
use crate::stage::{Stage, two_workers};

/// Re-entries per round.
const ENTRIES: u32 = 100_000;

pub(crate) fn measure(stage: &Stage) -> Table {
    let (mut scope, mut blocking, mut requests) = (Samples::default(), Samples::default(), Samples::default());
    let url = stage.server.url();
    let runtime = two_workers();
    let keeper = runtime.block_on(Keeper::connect(&url)).expect("the server answers");
    let threads = Keeper::blocking_connect(&url).expect("the server answers");
    // Warm up: the first calls open connections and load scripts.
    runtime.block_on(by_scope(&keeper));
    by_thread(&threads);
    for _ in 0..stage.rounds(9) {
        let before = keeper.round_trips();
        scope.push(runtime.block_on(by_scope(&keeper)));
        // Subtract the acquire and release of the outer guard.
        requests.push(count(keeper.round_trips() - before) - 2.0);
        let before = threads.round_trips();
        blocking.push(by_thread(&threads));
        requests.push(count(threads.round_trips() - before) - 2.0);
    }
    let time = |what, samples| Row::new(what, Unit::Nanoseconds, samples).goal(Goal::AtMost(1_000.0));
    Table {
        title: "Re-entry".to_owned(),
        note: "The time to re-enter a held lock and drop the inner guard. The lock is on a server, in Redisson's \
               layout. The bare driver, rslock and tokio have no re-entry."
            .to_owned(),
        rows: vec![
            time("`scope.lock(..)`", &scope),
            time("`blocking_lock()`, by thread", &blocking),
            Row::new("requests beyond the outer pair", Unit::Count, &requests).goal(Goal::AtMost(0.0)),
            Row::dash("rslock 0.10"),
            Row::dash("tokio::sync::Mutex"),
        ],
    }
}

fn nanoseconds_each(start: Instant) -> f64 {
    start.elapsed().as_secs_f64() * 1e9 / f64::from(ENTRIES)
}

async fn by_scope(keeper: &Keeper) -> f64 {
    let mutex = keeper.mutex("bench:re-entry");
    let scope = Scope::new();
    let outer = scope.lock(&mutex).await.expect("the lock is granted");
    let start = Instant::now();
    for _ in 0..ENTRIES {
        drop(black_box(scope.lock(&mutex).await.expect("it is held")));
    }
    let each = nanoseconds_each(start);
    outer.unlock().await.expect("the lock is released");
    each
}

fn by_thread(keeper: &Keeper) -> f64 {
    let mutex = keeper.mutex("bench:re-entry");
    let outer = mutex.blocking_lock().expect("the lock is granted");
    let start = Instant::now();
    for _ in 0..ENTRIES {
        drop(black_box(mutex.blocking_lock().expect("it is held")));
    }
    let each = nanoseconds_each(start);
    outer.unlock().expect("the lock is released");
    each
}
