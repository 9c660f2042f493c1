//! Re-entry into a read-write lock, by scope in async code and by thread.

use std::assert_matches;
use std::thread;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Lease, Scope, Unlocked};
use lockkeeper_testkit::assert_invalid;
use lockkeeper_testkit::lanes::Runtime;

use super::blocking::Pair;
use super::capability::Capability;
use super::rwlock::is_busy;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{SOON, soon, spawn, wait_for, wait_for_quiet_waiters};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

/// A writer may also read. From redisson/redisson#4796.
#[test(on = STORES.shared_layer())]
async fn a_scope_that_writes_may_read_and_write(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let lock = keeper.rwlock("inside");
    let scope = Scope::new();
    let outer = scope.write(&lock).await.unwrap();

    let before = keeper.round_trips();
    let reading = scope.read(&lock).await.unwrap();
    let writing = scope.write(&lock).await.unwrap();
    assert_eq!(keeper.round_trips(), before, "no round trip");
    assert_eq!(reading.owner(), outer.owner());
    assert_eq!(writing.token(), outer.token());

    assert_eq!(writing.unlock().await.unwrap(), Unlocked::StillHeld);
    assert_eq!(outer.unlock().await.unwrap(), Unlocked::StillHeld);
    // The inner guard keeps the write hold.
    assert!(is_busy(&other.rwlock("inside").try_read().await));

    let writing = scope.write(&lock).await.unwrap();
    drop(reading);
    assert_eq!(writing.unlock().await.unwrap(), Unlocked::Freed);
    assert!(other.rwlock("inside").try_write().await.is_ok(), "free");
}

/// From redisson/redisson#4796.
#[test(on = STORES.shared_layer())]
async fn writing_in_a_scope_that_reads_reports_a_deadlock(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let lock = keeper.rwlock("itself");
    let scope = Scope::new();
    let reading = scope.read(&lock).await.unwrap();

    let before = keeper.round_trips();
    let rejected = soon("an answer at once", scope.write(&lock)).await;
    assert_invalid(rejected, "holds its read lock; call try_upgrade");
    assert_eq!(keeper.round_trips(), before);

    let writer = reading.try_upgrade().await.unwrap();
    assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.shared_layer())]
async fn a_scope_that_reads_is_not_stopped_by_a_writer_that_waits(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let lock = keeper.rwlock("deep");
    let scope = Scope::new();
    let outer = scope.read(&lock).await.unwrap();

    let writing = spawn(async move { other.rwlock("deep").write().await });
    wait_for("the writer", async || {
        !keeper.inspect("deep").await.unwrap().waiting.is_empty()
    })
    .await;

    assert!(is_busy(&lock.try_read().await), "a stranger is kept out");
    let inner = soon("the inner guard", scope.read(&lock)).await.unwrap();

    assert_eq!(outer.unlock().await.unwrap(), Unlocked::StillHeld);
    assert_eq!(inner.unlock().await.unwrap(), Unlocked::Freed);
    drop(soon("the writer", writing).await.unwrap().unwrap());
}

#[test(on = STORES.shared_layer())]
async fn shared_holds_are_not_converted(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let lock = keeper.rwlock("shared");
    let scope = Scope::new();
    let outer = scope.read(&lock).await.unwrap();
    let inner = scope.read(&lock).await.unwrap();

    // A read hold with two guards cannot be upgraded, until one of them is gone.
    let (inner, error) = inner.try_upgrade().await.unwrap_err().into_parts();
    assert_invalid(Err::<(), _>(&error), "other guards share the hold");
    assert_eq!(inner.state(), HoldState::Held);

    drop(outer);
    let writer = inner.try_upgrade().await.unwrap();
    writer.unlock().await.unwrap();

    // A write hold with two guards cannot be downgraded.
    let outer = scope.write(&lock).await.unwrap();
    let inner = scope.read(&lock).await.unwrap();
    let rejected = outer.downgrade().await;
    assert_invalid(rejected, "other guards share the hold");

    // A read guard that shares a write hold upgrades at once.
    let writer = inner.try_upgrade().await.unwrap();
    assert!(writer.token().get() > 0);
    assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.shared_layer())]
async fn a_longer_lease_or_another_scope_cannot_reenter(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let lock = keeper.rwlock("out");
    let longer = lock.clone().lease(Lease::fixed(Duration::from_secs(90)));
    let scope = Scope::new();
    let outer = scope
        .write(&lock.clone().lease(Lease::fixed(Duration::from_mins(1))))
        .await
        .unwrap();

    // The scope itself cannot re-enter with a longer lease than its hold has.
    let failed = scope.read(&longer).await;
    assert_invalid(failed, "could outlast");

    let failed = Scope::new().read(&lock.clone().max_wait(Duration::ZERO)).await;
    assert_matches!(failed, Err(Error::Busy { .. }));
    assert_eq!(outer.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.shared_layer())]
fn threads_read_together_and_write_alone(pair: &Pair) {
    let first = pair.first.rwlock("threads");
    let second = pair.second.rwlock("threads");

    let reader = first.blocking_read().unwrap();
    assert!(second.blocking_try_read().is_ok());
    assert!(is_busy(&second.blocking_try_write()));
    assert_eq!(reader.name(), "threads");
    assert_eq!(reader.unlock().unwrap(), Unlocked::Freed);

    let writer = second.blocking_write().unwrap();
    assert!(is_busy(&first.blocking_try_read()));
    assert!(is_busy(&first.blocking_try_write()));
    assert!(writer.remaining() > Duration::from_secs(1));
    assert_eq!(writer.unlock().unwrap(), Unlocked::Freed);
}

#[test(on = STORES.shared_layer())]
fn by_default_a_thread_reenters_only_a_read_lock(pair: &Pair) {
    let lock = pair.first.rwlock("again");
    let reader = lock.blocking_read().unwrap();
    assert_eq!(lock.blocking_read().unwrap().owner(), reader.owner());
    assert!(is_busy(&lock.blocking_try_write()));
    assert_invalid(lock.blocking_write(), "try_upgrade");

    let assert_excluded = || {
        assert!(is_busy(&lock.blocking_try_read()), "two holders");
        assert!(is_busy(&lock.blocking_try_write()), "two holders");
        assert_invalid(lock.blocking_read(), "reentrant_per_thread");
        assert_invalid(lock.blocking_write(), "reentrant_per_thread");
        assert!(is_busy(&lock.clone().reentrant_per_thread().blocking_try_write()));
    };
    let upgraded = reader.try_upgrade().unwrap();
    assert_excluded();
    upgraded.unlock().unwrap();

    let writer = lock.blocking_write().unwrap();
    assert_excluded();
    let reader = writer.downgrade().unwrap();
    assert_eq!(lock.blocking_read().unwrap().owner(), reader.owner());
}

#[test(on = STORES.shared_layer())]
fn a_thread_reenters(pair: &Pair) {
    let lock = pair.first.rwlock("again").reentrant_per_thread();
    let other = pair.second.rwlock("again");
    let writer = lock.blocking_write().unwrap();
    let reading = lock.blocking_read().unwrap();
    let writing = lock.blocking_try_write().unwrap();
    assert_eq!(reading.owner(), writer.owner());
    assert_eq!(writing.token(), writer.token());

    thread::scope(|scope| {
        scope.spawn(|| assert!(is_busy(&lock.blocking_try_read()), "another thread is a stranger"));
    });

    assert_eq!(writer.unlock().unwrap(), Unlocked::StillHeld);
    assert_eq!(writing.unlock().unwrap(), Unlocked::StillHeld);
    assert!(is_busy(&other.blocking_try_read()));
    assert_eq!(reading.unlock().unwrap(), Unlocked::Freed);

    // A thread that reads may read again, but a write would wait for its own read.
    let reader = lock.blocking_read().unwrap();
    let again = lock.blocking_read().unwrap();
    for rejected in [lock.blocking_write(), lock.blocking_try_write()] {
        assert_invalid(rejected, "would deadlock");
    }

    assert_eq!(reader.unlock().unwrap(), Unlocked::StillHeld);
    assert!(is_busy(&other.blocking_try_write()));

    // A movable guard no longer belongs to this thread, so the thread cannot re-enter.
    let movable = again.into_async();
    assert!(is_busy(&lock.blocking_try_write()));
    drop(movable);
    assert!(other.blocking_write().is_ok());
}

#[test(on = STORES.shared_layer())]
fn a_thread_converts(pair: &Pair) {
    let lock = pair.first.rwlock("convert").reentrant_per_thread();
    let other = pair.second.rwlock("convert");

    let reader = lock.blocking_read().unwrap();
    let stranger = other.blocking_read().unwrap();
    let (reader, error) = reader.try_upgrade().unwrap_err().into_parts();
    assert_matches!(error, Error::Busy { .. });

    stranger.unlock().unwrap();
    let writer = reader.try_upgrade().unwrap();
    assert!(writer.token().get() > 0);
    assert!(lock.blocking_read().is_ok(), "the thread writes now");

    let reader = writer.downgrade().unwrap();
    assert!(other.blocking_try_read().is_ok());
    assert!(is_busy(&other.blocking_try_write()));
    assert!(lock.blocking_read().is_ok());

    assert_eq!(reader.unlock().unwrap(), Unlocked::Freed);
    assert!(other.max_wait(SOON).blocking_write().is_ok());
}

#[test(on = STORES.shared_layer())]
fn a_thread_waits_until_the_release(pair: &Pair) {
    let first = pair.first.rwlock("awaited");
    let second = pair.second.rwlock("awaited").max_wait(SOON);
    let runtime = Runtime::CurrentThread.build();
    let wait_for_waiter = || runtime.block_on(wait_for_quiet_waiters(&pair.second, 1));

    thread::scope(|scope| {
        let writer = first.blocking_write().unwrap();
        let waiting = scope.spawn(|| second.blocking_read().map(|guard| guard.unlock()));
        wait_for_waiter();
        writer.unlock().unwrap();
        assert_matches!(waiting.join().unwrap(), Ok(Ok(Unlocked::Freed)));

        let reader = first.blocking_read().unwrap();
        let waiting = scope.spawn(|| second.blocking_write().map(|guard| guard.unlock()));
        wait_for_waiter();
        reader.unlock().unwrap();
        assert_matches!(waiting.join().unwrap(), Ok(Ok(Unlocked::Freed)));
    });
}
