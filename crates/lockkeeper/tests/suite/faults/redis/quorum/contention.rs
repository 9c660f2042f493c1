//! Contenders that split the nodes never hold the lock together, and always make progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lockkeeper::{Lease, Mutex};

use super::QUORUMS;
use crate::fixture::scripts::is_acquire;
use crate::fixture::{Bed, ms, soon, spawn};

/// Reads, yields and writes, so that overlapping holders lose an increment.
async fn increment(counter: &AtomicU64) {
    let seen = counter.load(Ordering::SeqCst);
    tokio::task::yield_now().await;
    counter.store(seen + 1, Ordering::SeqCst);
}

async fn take_turns(mutex: Mutex, turns: u64, counter: Arc<AtomicU64>) {
    for _ in 0..turns {
        let guard = mutex.lock().await.unwrap();
        increment(&counter).await;
        guard.unlock().await.unwrap();
    }
}

#[test(multi_thread, stores = QUORUMS)]
async fn eight_contenders_all_get_their_turns(bed: Bed) {
    const TURNS: u64 = 8;
    let counter = Arc::new(AtomicU64::new(0));
    let mut contenders = Vec::new();
    for _ in 0..8 {
        let keeper = bed.behind_proxy().await;
        let mutex = bed.mutex(&keeper, "a").wait(ms(60_000));
        contenders.push(spawn(take_turns(mutex, TURNS, Arc::clone(&counter))));
    }
    for contender in contenders {
        contender.await.unwrap();
    }
    assert_eq!(counter.load(Ordering::SeqCst), 8 * TURNS);
    bed.everywhere("a", 0).await;
}

#[test(multi_thread, stores = QUORUMS)]
async fn tries_that_split_the_nodes_leave_them_free(bed: Bed) {
    let mut mutexes = Vec::new();
    for _ in 0..6 {
        let keeper = bed.behind_proxy().await;
        mutexes.push(bed.mutex(&keeper, "a"));
    }
    for _ in 0..30 {
        let tries = mutexes.iter().map(|mutex| {
            let mutex = mutex.clone();
            spawn(async move { mutex.try_lock().await })
        });
        let tries: Vec<_> = tries.collect();
        let mut held = 0;
        for attempt in tries {
            match attempt.await.unwrap() {
                Ok(guard) => {
                    held += 1;
                    guard.unlock().await.unwrap();
                }
                Err(error) => assert!(error.is_contention(), "{error:?}"),
            }
        }
        println!("{held} of 6 got it");
    }
    bed.everywhere("a", 0).await;
}

/// A refused attempt releases its minority grant without a signal. Otherwise each such release would wake all waiters,
/// which would repeat the cycle for as long as the lock is held.
#[test(multi_thread, stores = QUORUMS)]
async fn a_minority_that_is_free_calls_nobody_while_the_lock_is_held(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let lease = Lease::fixed(ms(60_000));
    let guard = bed.mutex(&keeper, "a").lease(lease).lock().await.unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    bed.remove(0, "a").await;
    let mut waiters = Vec::new();
    for _ in 0..4 {
        let keeper = bed.behind_proxy().await;
        let mutex = bed.mutex(&keeper, "a").wait(ms(2_000));
        waiters.push(spawn(async move { mutex.lock().await }));
    }
    for waiter in waiters {
        let error = soon("the end of a wait", waiter).await.unwrap().unwrap_err();
        assert!(error.is_contention(), "{error:?}");
    }
    let log = bed.proxies[0].log();
    let asked = log
        .iter()
        .filter(|request| is_acquire(request) && request.argument(2) == "a")
        .count();
    // Backoff bounds each waiter's attempts. The plain layout polls ten times a second anyway.
    assert!(asked < 4 * 60, "{asked} attempts");
    guard.unlock().await.unwrap();
}
