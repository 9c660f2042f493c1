//! Ownership belongs to the guard: not to a thread, not to a task. Waiting and lease are separate.

use std::time::{Duration, Instant};

use lockkeeper::{Error, Layout, Lease, Unlocked};
use tokio::sync::oneshot;

use crate::fixture::{Bed, LAYOUTS, ms, soon, spawn};

/// Two tasks on one thread are two callers. From redisson/redisson#4467.
#[test(wire)]
async fn tasks_of_one_thread_exclude_each_other() {
    for layout in [Layout::Redisson, Layout::Plain] {
        let bed = Bed::new(layout);
        let mutex = bed.mutex(&bed.direct().await, "one-thread");
        let (locked, first_locked) = oneshot::channel();
        let (go, go_received) = oneshot::channel();
        let first = mutex.clone();
        let first = spawn(async move {
            let guard = first.lock().await.unwrap();
            locked.send(guard.token()).unwrap();
            go_received.await.unwrap();
            guard.unlock().await.unwrap();
        });
        let token = first_locked.await.unwrap();
        assert!(matches!(mutex.try_lock().await, Err(Error::Busy { .. })));
        let refused = mutex.clone().wait(ms(100)).lock().await;
        assert!(matches!(refused, Err(Error::TimedOut { .. })), "{refused:?}");
        let mut second = Box::pin(mutex.lock());
        assert!(tokio::time::timeout(ms(50), &mut second).await.is_err(), "task 2 waits");
        go.send(()).unwrap();
        let guard = soon("task 2", second).await.unwrap();
        assert!(guard.token() > token);
        first.await.unwrap();
        guard.unlock().await.unwrap();
    }
}

/// From redisson/redisson#4467.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_guard_is_given_up_in_another_thread(layout: Layout) {
    let bed = Bed::new(layout);
    let (keeper, other) = (bed.direct().await, bed.direct().await);
    let (mutex, other) = (bed.mutex(&keeper, "moved"), bed.mutex(&other, "moved"));

    // Unlocked on a runtime of its own in another thread.
    let guard = mutex.lock().await.unwrap();
    let unlocked = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(guard.unlock())
    });
    let unlocked = tokio::task::spawn_blocking(move || unlocked.join().unwrap())
        .await
        .unwrap();
    assert_eq!(unlocked, Ok(Unlocked::Freed));
    drop(soon("the lock unlocked elsewhere", other.lock()).await.unwrap());

    // Dropped in a plain thread.
    let guard = soon("the lock", mutex.lock()).await.unwrap();
    std::thread::spawn(move || drop(guard)).join().unwrap();
    drop(soon("the lock dropped elsewhere", other.lock()).await.unwrap());

    // Acquired by one task, extended and released by another.
    let guard = soon("the lock", mutex.lock()).await.unwrap();
    let unlocked = spawn(async move {
        guard.extend(Duration::from_secs(40)).await.unwrap();
        guard.unlock().await
    });
    assert_eq!(soon("the other task", unlocked).await.unwrap(), Ok(Unlocked::Freed));
}

/// From bsm/redislock#74.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_wait_may_be_longer_than_its_lease(layout: Layout) {
    let bed = Bed::new(layout);
    let (keeper, other) = (bed.direct().await, bed.direct().await);
    let guard = bed.mutex(&keeper, "patient").lock().await.unwrap();
    let lease = ms(400);
    let waiter = bed.mutex(&other, "patient").lease(Lease::fixed(lease));
    let started = Instant::now();
    let waiting = spawn(async move {
        let guard = waiter.wait(Duration::from_secs(20)).lock().await;
        guard.map(|guard| (guard.remaining(), guard))
    });
    // The wait lasts three times the waiter's lease.
    tokio::time::sleep(lease * 3).await;
    assert!(!waiting.is_finished(), "a wait is not cut by its lease");
    guard.unlock().await.unwrap();
    let (remaining, next) = soon("the waiter", waiting).await.unwrap().unwrap();
    assert!(started.elapsed() >= lease * 3);
    assert!(remaining > lease / 2, "the lease begins with the grant: {remaining:?}");
    drop(next);
}
