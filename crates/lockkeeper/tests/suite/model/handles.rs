//! Scopes, hold views and guards never claim a lock that they do not have. A candidacy reports that its runtime has
//! ended, and a keeper reports a call that needs another store.

use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::poll_immediate;
use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, MutexGuard, Scope, Unlocked};
use lockkeeper_testkit::assert_invalid;
use lockkeeper_testkit::lanes::Runtime;
use tokio::time::advance;

use crate::fixture::{soon, spawn};

fn lock(mutex: &lockkeeper::Mutex) -> impl Future<Output = Result<MutexGuard, Error>> + use<> {
    let mutex = mutex.clone();
    async move { mutex.lock().await }
}

#[test]
fn a_handle_has_its_name_without_the_prefix_even_if_it_is_invalid() {
    let keeper = Keeper::connect_lazy("redis://127.0.0.1:1?prefix=shop:").unwrap();

    for name in ["lock:order:1", "", "unmatched}"] {
        assert_eq!(keeper.mutex(name).name(), name);
        assert_eq!(keeper.mutex(name).layout(Layout::Plain).name(), name);
        assert_eq!(keeper.rwlock(name).name(), name);
        assert_eq!(keeper.semaphore(name).name(), name);
        assert_eq!(keeper.counting_semaphore(name).name(), name);
        assert_eq!(keeper.latch(name).name(), name);
        assert_eq!(keeper.barrier(name, 2).name(), name);
        assert_eq!(keeper.election(name).name(), name);
        assert_eq!(keeper.job(name).once_per(Duration::from_mins(1)).name(), name);

        // These are invalid with any name.
        assert_eq!(keeper.fair_mutex(name).layout(Layout::Plain).name(), name);
        assert_eq!(keeper.barrier(name, 0).name(), name);
    }
}

#[test(paused)]
async fn a_scope_knows_two_servers_apart() {
    let here = Keeper::embedded();
    let there = Keeper::embedded();
    let scope = Scope::new();

    let held_here = scope.lock(&here.mutex("same")).await.unwrap();
    let held_there = scope.lock(&there.mutex("same")).await.unwrap();
    assert_ne!(held_here.owner(), held_there.owner());

    let other = there.embedded_peer().unwrap();
    let tried = other.mutex("same").try_lock().await;
    assert_matches!(tried, Err(Error::Busy { .. }));

    // The scope can re-enter both locks.
    let again = scope.lock(&here.mutex("same")).await.unwrap();
    assert_eq!(again.owner(), held_here.owner());
    let again = scope.lock(&there.mutex("same")).await.unwrap();
    assert_eq!(again.owner(), held_there.owner());
}

/// The race takes a few instructions, and has no preemption point. So the threads meet many times.
#[test]
fn one_of_two_simultaneous_unlocks_of_a_shared_hold_releases_it() {
    let keeper = Keeper::embedded();
    let arrivals = AtomicUsize::new(0);
    let unlock_in_step = |guards: Vec<MutexGuard>| {
        let mut freed = 0;
        for (round, guard) in (1..).zip(guards) {
            let unlocked = keeper.block_on(async {
                arrivals.fetch_add(1, Ordering::SeqCst);
                let _has_met = (0..20_000).any(|_| arrivals.load(Ordering::SeqCst) >= 2 * round);
                guard.unlock().await
            });
            freed += usize::from(unlocked.unwrap() == Unlocked::Freed);
        }
        freed
    };

    let mut outer = Vec::new();
    let mut inner = Vec::new();
    for number in 0..2_000 {
        let scope = Scope::new();
        let mutex = keeper.mutex(number.to_string());
        outer.push(keeper.block_on(scope.lock(&mutex)).unwrap());
        inner.push(keeper.block_on(scope.lock(&mutex)).unwrap());
    }

    let freed = std::thread::scope(|threads| {
        let other = threads.spawn(|| unlock_in_step(outer));
        unlock_in_step(inner) + other.join().unwrap()
    });

    assert_eq!(freed, 2_000);
}

/// A local hand-off must behave as if each caller had acquired from the server.
#[test(paused)]
async fn a_view_of_a_handed_off_guard_is_not_held() {
    let keeper = Keeper::embedded();
    let mutex = keeper.mutex("passed");
    let other = keeper.embedded_peer().unwrap();

    // Two callers of one process queue up behind another process.
    let blocker = other.mutex("passed").lock().await.unwrap();
    let first = spawn(lock(&mutex));
    let second = spawn(lock(&mutex));
    tokio::time::sleep(Duration::from_millis(1)).await;

    blocker.unlock().await.unwrap();
    let first = first.await.unwrap().unwrap();
    let view = first.view();
    assert_eq!(view.state(), HoldState::Held);

    assert_eq!(first.unlock().await.unwrap(), Unlocked::HandedOff);
    let second = second.await.unwrap().unwrap();
    assert_ne!(view.token(), second.token());
    assert_eq!(second.state(), HoldState::Held);

    assert_matches!(view.state(), HoldState::Lost(_));
    assert_eq!(view.remaining(), Duration::ZERO);
}

/// A grant that expired before its caller was polled must not be returned as a lock.
#[test(paused)]
async fn an_unpolled_caller_gets_no_expired_hold() {
    let keeper = Keeper::embedded();
    let mutex = keeper.mutex("late").lease(Lease::fixed(Duration::from_millis(300)));
    let guard = mutex.lock().await.unwrap();

    let mut waiting = Box::pin(lock(&mutex));
    assert!(poll_immediate(&mut waiting).await.is_none());
    drop(guard);

    // The keeper's background task acquires the lock for the queued caller, whose future is not polled. The yields let
    // that task run without moving the clock, and their number is generous.
    let watcher = keeper.embedded_peer().unwrap();
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert!(watcher.inspect("late").await.unwrap().is_held());

    // That grant expires before the caller is polled again.
    advance(Duration::from_millis(400)).await;
    let guard = soon("a lock", waiting).await.unwrap();
    assert_eq!(guard.state(), HoldState::Held);
}

#[test]
fn a_candidacy_ends_with_the_runtime_of_its_embedded_keeper() {
    let first_runtime = Runtime::Paused.build();
    let candidacy = first_runtime.block_on(async { Keeper::embedded().election("a").stand().unwrap() });
    drop(first_runtime);

    let resigned = Runtime::Paused
        .build()
        .block_on(soon("the resignation", candidacy.resign()));
    assert_matches!(resigned, Err(Error::Closed));
}

#[test]
fn calls_that_need_another_store_say_which() {
    let remote = Keeper::connect_lazy("redis+cluster://127.0.0.1:1").unwrap();

    assert_invalid(remote.embedded_peer(), "Keeper::embedded");
    assert_invalid(remote.optimistic(), "a single Redis master");
    assert_invalid(Keeper::embedded().optimistic(), "a single Redis master");
}
