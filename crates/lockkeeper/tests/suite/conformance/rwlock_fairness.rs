//! Neither readers nor writers starve.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use lockkeeper::{Polling, RwLock};
use tokio::task::JoinHandle;

use super::capability::Capability;
use super::rwlock::{is_busy, waits};
use super::timing::times_out;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{ms, soon, spawn, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

/// Only the readers that were already waiting, or had a request in flight, may enter before a waiting writer.
#[test(on = STORES.in_virtual_time())]
async fn fifty_readers_do_not_keep_a_writer_out(store: StoreUnderTest) {
    const READERS: usize = 50;
    const WRITES: usize = 5;
    let keepers = [store.keeper().await, store.keeper().await];
    let entered = Arc::new(AtomicUsize::new(0));
    let over = Arc::new(AtomicBool::new(false));
    let readers: Vec<_> = (0..READERS)
        .map(|number| {
            let lock = keepers[number % 2].rwlock("crowd");
            let entered = Arc::clone(&entered);
            let over = Arc::clone(&over);
            spawn(async move {
                // These readers overlap, so the lock is never free by chance.
                while !over.load(Ordering::SeqCst) {
                    let guard = lock.read().await.unwrap();
                    entered.fetch_add(1, Ordering::SeqCst);
                    tokio::time::sleep(ms(30)).await;
                    guard.unlock().await.unwrap();
                }
            })
        })
        .collect();

    let watcher = store.keeper().await;
    wait_for("the crowd", async || entered.load(Ordering::SeqCst) > READERS).await;

    let lock = store.keeper().await.rwlock("crowd");
    for write in 0..WRITES {
        let writing = spawn({
            let lock = lock.clone();
            let entered = Arc::clone(&entered);
            async move {
                let guard = lock.write().await.unwrap();
                (entered.load(Ordering::SeqCst), guard)
            }
        });
        wait_for("a notice, or the writer itself", async || {
            writing.is_finished()
                || watcher
                    .inspect("crowd")
                    .await
                    .unwrap()
                    .waiting
                    .iter()
                    .any(|waiter| waiter.writes)
        })
        .await;

        let before = entered.load(Ordering::SeqCst);
        let (at_entry, guard) = soon("the writer", writing).await.unwrap();
        let passed = at_entry.saturating_sub(before);
        assert!(passed <= 2 * READERS, "{passed} readers came in before writer {write}");
        guard.unlock().await.unwrap();

        // Readers make progress between the writes.
        let seen = entered.load(Ordering::SeqCst);
        wait_for("readers again", async || entered.load(Ordering::SeqCst) > seen).await;
    }

    over.store(true, Ordering::SeqCst);
    for reader in readers {
        soon("the end of a reader", reader).await.unwrap();
    }
}

/// Starts writers in several keepers that lock back to back.
fn writers(locks: &[RwLock], over: &Arc<AtomicBool>, writes: &Arc<AtomicUsize>) -> Vec<JoinHandle<()>> {
    locks
        .iter()
        .map(|lock| spawn_writer(lock.clone(), Arc::clone(over), Arc::clone(writes)))
        .collect()
}

fn spawn_writer(lock: RwLock, over: Arc<AtomicBool>, writes: Arc<AtomicUsize>) -> JoinHandle<()> {
    spawn(async move {
        while !over.load(Ordering::SeqCst) {
            let guard = lock.write().await.unwrap();
            writes.fetch_add(1, Ordering::SeqCst);
            tokio::time::sleep(ms(20)).await;
            guard.unlock().await.unwrap();
        }
    })
}

/// A reader waits only for the writers that have arrived before it.
#[test(on = STORES.in_virtual_time())]
async fn writers_do_not_keep_a_reader_out(store: StoreUnderTest) {
    let mut locks = Vec::new();
    for _ in 0..4 {
        let lock = store.keeper().await.rwlock("stream");
        locks.extend([lock.clone(), lock]);
    }

    let over = Arc::new(AtomicBool::new(false));
    let writes = Arc::new(AtomicUsize::new(0));
    let writing = writers(&locks, &over, &writes);
    let keeper = store.keeper().await;
    let waiting = async || keeper.inspect("stream").await.unwrap().waiting.len();
    wait_for("three writers that wait", async || waiting().await >= 3).await;

    let lock = keeper.rwlock("stream");
    for _ in 0..3 {
        let reading = spawn({
            let lock = lock.clone();
            let writes = Arc::clone(&writes);
            async move {
                let guard = lock.read().await.unwrap();
                (writes.load(Ordering::SeqCst), guard)
            }
        });

        let before = writes.load(Ordering::SeqCst);
        let (at_entry, guard) = soon("the reader", reading).await.unwrap();
        let passed = at_entry.saturating_sub(before);
        assert!(passed <= locks.len(), "{passed} writers came in before the reader");
        guard.unlock().await.unwrap();
    }

    over.store(true, Ordering::SeqCst);
    for writer in writing {
        soon("the end of a writer", writer).await.unwrap();
    }
}

#[test(on = STORES)]
async fn nobody_tries_past_a_writer_that_waits(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let lock = first.rwlock("past");
    let reader = lock.read().await.unwrap();
    let writing = spawn({
        let lock = second.rwlock("past");
        async move { lock.write().await }
    });
    waits(&first, "past", 1).await;

    assert!(is_busy(&lock.try_read().await) && is_busy(&second.rwlock("past").try_read().await));
    assert!(is_busy(&lock.clone().max_wait(Duration::ZERO).read().await));

    reader.unlock().await.unwrap();
    let writer = soon("the writer", writing).await.unwrap().unwrap();
    writer.unlock().await.unwrap();
    drop(lock.try_read().await.unwrap());
}

#[test(on = STORES.in_virtual_time())]
async fn a_writer_that_gives_up_lets_readers_in(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let lock = first.rwlock("given up");
    let _reader = lock.read().await.unwrap();
    let writing = spawn({
        let lock = second.rwlock("given up").max_wait(ms(600));
        async move { times_out(ms(600), lock.write()).await }
    });
    waits(&first, "given up", 1).await;

    times_out(ms(200), lock.clone().max_wait(ms(200)).read()).await;
    let waiting = spawn(async move { lock.read().await });
    writing.await.unwrap();
    drop(soon("the reader behind", waiting).await.unwrap().unwrap());
    waits(&first, "given up", 0).await;
}

#[test(on = STORES)]
async fn a_dropped_wait_of_a_writer_lets_readers_in(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let lock = first.rwlock("dropped");
    let _reader = lock.read().await.unwrap();
    let writing = spawn({
        let lock = second.rwlock("dropped");
        async move { lock.write().await }
    });
    waits(&first, "dropped", 1).await;

    writing.abort();
    drop(soon("the reader behind", lock.read()).await.unwrap());
    waits(&first, "dropped", 0).await;
    assert!(is_busy(&second.rwlock("dropped").try_write().await));
}

/// A reader that polls takes its turn too.
#[test(on = STORES.in_virtual_time())]
async fn a_waiting_reader_enters_after_the_writer(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let third = store.keeper().await;
    let writer = first.rwlock("between").write().await.unwrap();
    let order = Arc::new(std::sync::Mutex::new(Vec::new()));

    let next = spawn({
        let lock = second.rwlock("between");
        let order = Arc::clone(&order);
        async move {
            let guard = lock.write().await.unwrap();
            order.lock().unwrap().push("writer");
            guard.unlock().await.unwrap();
        }
    });
    waits(&first, "between", 1).await;

    let reader = spawn({
        let lock = third.rwlock("between").polling(Polling::every(ms(5)));
        let order = Arc::clone(&order);
        async move {
            let guard = lock.read().await.unwrap();
            order.lock().unwrap().push("reader");
            guard.unlock().await.unwrap();
        }
    });
    // Let the reader wait long enough to take a ticket.
    tokio::time::sleep(ms(1_300)).await;

    writer.unlock().await.unwrap();
    soon("the reader", reader).await.unwrap();
    soon("the next writer", next).await.unwrap();
    assert_eq!(*order.lock().unwrap(), ["writer", "reader"]);
}
