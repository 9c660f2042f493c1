//! Tries the orders in which two threads can use one keeper.
//!
//! A *trial* takes two [actions](action), and starts the first. It pauses that action's thread, or the keeper's own, at
//! one [preemption point](crate::base::preemption) while the second runs. Then it checks the [lock](lock_under_test).
//! Each pair of actions gets a trial for every point.
//!
//! A slow machine can end a pause early. That makes a trial weaker, but does not fail it.

mod action;
mod lock_under_test;
mod trial;
mod turn;
mod upgrade;

use std::thread;

use lockkeeper_testkit::lanes::Runtime;
use lockkeeper_testkit::{RedisServer, with_parameters};

use self::action::Action::{self, *};
use self::lock_under_test::Store;
use self::trial::{Pair, PausedThread};
use crate::base::preemption::Point;

/// Trials mostly sleep, so several run at once.
const CONCURRENT_TRIALS: usize = 12;

/// An action that polls has more points on a slower machine.
const MAX_POINTS: usize = 400;

const BESIDE_CLOSE: [Action; 22] = [
    Lock,
    TryLock,
    LockFair,
    LockAll,
    LockAny,
    AcquirePermit,
    Campaign,
    Read,
    Write,
    Upgrade,
    Downgrade,
    CancelDowngrade,
    SlowDowngrade,
    Extend,
    Unlock,
    DropGuard,
    Wait,
    CancelWait,
    Carry,
    CarryGuard,
    RunJob,
    Close,
];

const RIVALS: [(Action, Action); 14] = [
    (Lock, TryLock),
    (Lock, Lock),
    (LockAll, Lock),
    (DropHandle, Lock),
    (Unlock, Lock),
    (Unlock, Wait),
    (Unlock, CancelWait),
    (DropGuard, Lock),
    (UnlockOnPeer, Lock),
    (UnlockOnPeer, CancelWait),
    (Upgrade, Read),
    (Downgrade, Write),
    (Upgrade, UseScope),
    (Downgrade, UseScope),
];

/// All pairs, in both orders.
fn pairs() -> Vec<Pair> {
    let closing = BESIDE_CLOSE.map(|action| (action, Close));
    let mut pairs = Vec::new();
    for (one, other) in closing.into_iter().chain(RIVALS) {
        pairs.extend([Pair(one, other), Pair(other, one)]);
    }
    pairs.dedup();
    pairs
}

#[test(model = pairs())]
fn threads_may_run_in_any_order(pair: Pair) {
    explore_caller(&Store::Embedded, pair);
}

#[test(long = pairs())]
fn threads_may_run_in_any_order_with_the_keepers_thread(pair: Pair) {
    let pauses = explore(&Store::Embedded, pair, PausedThread::Keeper);

    // Some pairs need no background task, but a cancelled wait always wakes the dispatcher.
    if pair.0 == CancelWait {
        assert!(pauses > 0, "the keeper's thread was never paused");
    }
}

#[test(long = pairs())]
fn threads_may_run_in_any_order_on_redis(pair: Pair) {
    let server = RedisServer::start();
    explore_caller(&Store::at(&server.url()), pair);
}

#[test(long = pairs())]
fn threads_may_run_in_any_order_on_postgres(pair: Pair) {
    use lockkeeper_testkit::PostgresServer;

    let schema = PostgresServer::fresh_schema();
    let url = Runtime::CurrentThread.build().block_on(async {
        let server = PostgresServer::shared().await;
        server.sql(&crate::postgres::schema(&schema).unwrap()).await;
        with_parameters(&server.url(), &format!("lockkeeper-schema={schema}"))
    });
    explore_caller(&Store::at(&url), pair);
}

fn explore_caller(store: &Store, pair: Pair) {
    let pauses = explore(store, pair, PausedThread::Caller);
    assert!(pauses > 0, "the first action of {pair:?} was never paused");
}

/// Runs a trial for each point of the paused thread. Returns the number of those points.
fn explore(store: &Store, pair: Pair, paused: PausedThread) -> usize {
    let mut faults = Vec::new();
    let mut pauses = 0;
    for first in (0..MAX_POINTS).step_by(CONCURRENT_TRIALS) {
        let results: Vec<_> = thread::scope(|threads| {
            let start = |point| threads.spawn(move || trial::run(store, pair, paused, point));
            let trials: Vec<_> = (first..first + CONCURRENT_TRIALS).map(start).collect();
            trials.into_iter().map(|trial| trial.join().unwrap()).collect()
        });

        let is_past_the_end = matches!(results.last(), Some(Ok(Point::NotReached)));
        for (point, result) in (first..).zip(results) {
            match result {
                Ok(Point::Reached) => pauses += 1,
                Ok(Point::NotReached) => {}
                Err(fault) => faults.push(format!("at point {point}: {fault:#}")),
            }
        }
        if is_past_the_end || !faults.is_empty() {
            break;
        }
    }

    assert!(faults.is_empty(), "{paused:?} was paused in {pair:?}: {faults:#?}");
    note!("{pauses} points");
    pauses
}
