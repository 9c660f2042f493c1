//! The holder's process exits, is killed or forks.

use std::time::{Duration, Instant};

use lockkeeper::{Layout, Lease, Unlocked};
use redis::cmd;

use crate::fixture::worker::{Worker, start};
use crate::fixture::{HOUR, ProxiedRedis, SOON, ms, soon, spawn};

const LEASE: Duration = ms(800);

async fn lock_in(worker: &mut Worker, name: &str, lease: Duration) {
    worker.ask(&format!("lock {name} {}", lease.as_millis())).await;
}

#[test(stores, multi_thread)]
async fn an_exit_with_a_guard_costs_the_lease() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    // A guard in a variable, and one in a static: neither is ever dropped.
    for keep in [false, true] {
        let mut worker = Worker::start(&redis.server().url(), redis.layout);
        lock_in(&mut worker, "exit", HOUR).await;
        if keep {
            worker.ask("keep").await;
        }

        worker.send("exit");
        let status = worker.0.wait(SOON).await.unwrap();
        assert!(status.success(), "{status}");

        let ttl = redis.ttl("exit").await;
        assert!((1_800_000..=3_600_000).contains(&ttl), "nobody could free it: {ttl}");

        // The test ends the lease.
        redis.ask::<()>(cmd("PEXPIRE").arg("exit").arg(0)).await;
        let next = redis.mutex(&redis.direct().await, "exit").try_lock().await;
        assert_eq!(next.unwrap().unlock().await.unwrap(), Unlocked::Freed);
    }
}

#[test(wire, multi_thread)]
async fn an_exit_after_releasing_costs_nothing() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let mutex = redis.mutex(&redis.direct().await, "flushed");
    // The worker calls `close` or drops its last handle. The lease is much longer than the test.
    for orders in [&["close", "exit"][..], &["leave"]] {
        for _ in 0..3 {
            let mut worker = Worker::start(&redis.server().url(), redis.layout);
            lock_in(&mut worker, "flushed", HOUR).await;

            for order in orders {
                worker.send(order);
            }
            let status = worker.0.wait(SOON).await.unwrap();
            assert!(status.success(), "{status}");

            let next = mutex.try_lock().await;
            let next = next.unwrap_or_else(|error| panic!("freed before the end by {orders:?}: {error}"));
            assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
        }
    }
}

#[test(multi_thread, timed = [Layout::Redisson], long = [Layout::Plain])]
async fn killed_holders_cost_at_most_a_lease(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let mutex = redis
        .mutex(&redis.direct().await, "killed")
        .lease(Lease::renewed(Duration::from_secs(20)));

    let mut last = None;
    for _ in 0..3 {
        let mut worker = Worker::start(&redis.server().url(), layout);
        lock_in(&mut worker, "killed", LEASE).await;
        let waiter = mutex.clone();
        let waiting = spawn(async move { waiter.lock().await });

        worker.0.kill().unwrap();
        let killed = Instant::now();
        let next = soon("the lock of a killed process", waiting).await.unwrap().unwrap();
        assert_in_time!(
            killed.elapsed() < LEASE + Duration::from_secs(1),
            "{:?}",
            killed.elapsed()
        );

        assert!(last < Some(next.token()));
        last = Some(next.token());
        assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
    }

    redis.wait_until_empty().await;
}

#[test(wire, multi_thread)]
async fn a_forked_child_holds_nothing() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let mut worker = Worker::start(&redis.server().url(), redis.layout);
    let held = worker.ask("lock forked 3600000").await;
    let owner = held.split(' ').nth(1).unwrap().to_owned();

    // The child reports the guard's state, re-entry, unlock, and whether a new lock fails because of the fork.
    let seen = worker.ask("fork other").await;
    assert_eq!(
        seen,
        r#"Lost(Forked) false Err(Lost { name: "forked", reason: Forked }) true"#
    );
    assert_eq!(
        redis.holder("forked").await.as_deref(),
        Some(owner.as_str()),
        "the child frees nothing of its parent's"
    );

    worker.send("exit");
}

#[test(wire, multi_thread)]
async fn a_forked_child_fails_each_new_call_at_once_and_closes_nothing() {
    let redis = ProxiedRedis::new(Layout::Redisson);

    let mut worker = Worker(start("daemon", &[redis.server().url()]));

    assert_eq!(worker.answer().await, "[]");
    assert!(redis.is_locked("held").await);
}
