//! Neither readers nor writers starve.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use lockkeeper::{Keeper, Polling, RwLock};
use tokio::task::JoinHandle;

use super::capability::Capability;
use super::rwlock::{is_busy, wait_for_writers};
use super::timing::assert_times_out;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{ms, soon, spawn, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

/// Starts a reader that locks back to back until `stop` is set, and counts its holds in `entered`.
fn spawn_reader(lock: RwLock, stop: Arc<AtomicBool>, entered: Arc<AtomicUsize>) -> JoinHandle<()> {
    spawn(async move {
        while !stop.load(Ordering::SeqCst) {
            let guard = lock.read().await.unwrap();
            entered.fetch_add(1, Ordering::SeqCst);
            tokio::time::sleep(ms(30)).await;
            guard.unlock().await.unwrap();
        }
    })
}

async fn has_waiting_writer(keeper: &Keeper, name: &str) -> bool {
    let found = keeper.inspect(name).await.unwrap();
    found.waiting.iter().any(|waiter| waiter.writes)
}

/// Spawns `call`. The task returns its guard, and the value of `holds` at the moment of the grant.
fn spawn_counting<G: Send + 'static>(
    holds: &Arc<AtomicUsize>,
    call: impl Future<Output = G> + Send + 'static,
) -> JoinHandle<Grant<G>> {
    let holds = Arc::clone(holds);
    spawn(async move {
        let guard = call.await;
        let holds_so_far = holds.load(Ordering::SeqCst);
        Grant { guard, holds_so_far }
    })
}

struct Grant<G> {
    guard: G,
    holds_so_far: usize,
}

/// Readers lock back to back. Once a writer is queued, only a limited number of reads may still overtake it.
#[test(on = STORES.in_virtual_time())]
async fn fifty_readers_do_not_keep_a_writer_out(store: StoreUnderTest) {
    const READERS: usize = 50;
    const WRITES: usize = 5;
    // Each reader may enter twice: with a call that was already waiting, and with a request that was in flight.
    const MAX_OVERTAKING_READS: usize = 2 * READERS;

    let keepers = [store.keeper().await, store.keeper().await];
    let entered = Arc::new(AtomicUsize::new(0));
    let stop = Arc::new(AtomicBool::new(false));

    // These readers overlap, so the lock is never free by chance.
    let mut readers = Vec::new();
    for number in 0..READERS {
        let lock = keepers[number % 2].rwlock("crowd");
        readers.push(spawn_reader(lock, Arc::clone(&stop), Arc::clone(&entered)));
    }

    let watcher = store.keeper().await;
    wait_for("the crowd", async || entered.load(Ordering::SeqCst) > READERS).await;

    let lock = store.keeper().await.rwlock("crowd");
    for write in 0..WRITES {
        let lock = lock.clone();
        let writing = spawn_counting(&entered, async move { lock.write().await.unwrap() });
        wait_for("the writer to queue or to acquire", async || {
            writing.is_finished() || has_waiting_writer(&watcher, "crowd").await
        })
        .await;

        let before = entered.load(Ordering::SeqCst);
        let grant = soon("the writer", writing).await.unwrap();
        let passed = grant.holds_so_far.saturating_sub(before);
        assert!(
            passed <= MAX_OVERTAKING_READS,
            "{passed} readers came in before writer {write}"
        );
        grant.guard.unlock().await.unwrap();

        // Readers make progress between the writes.
        let seen = entered.load(Ordering::SeqCst);
        wait_for("readers again", async || entered.load(Ordering::SeqCst) > seen).await;
    }

    stop.store(true, Ordering::SeqCst);
    for reader in readers {
        soon("the end of a reader", reader).await.unwrap();
    }
}

/// Starts a writer that locks back to back until `stop` is set, and counts its holds in `writes`.
fn spawn_writer(lock: RwLock, stop: Arc<AtomicBool>, writes: Arc<AtomicUsize>) -> JoinHandle<()> {
    spawn(async move {
        while !stop.load(Ordering::SeqCst) {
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
    // Four processes have two writers each.
    let mut locks = Vec::new();
    for _ in 0..4 {
        let lock = store.keeper().await.rwlock("stream");
        locks.extend([lock.clone(), lock]);
    }

    let stop = Arc::new(AtomicBool::new(false));
    let writes = Arc::new(AtomicUsize::new(0));
    let mut writing = Vec::new();
    for lock in &locks {
        writing.push(spawn_writer(lock.clone(), Arc::clone(&stop), Arc::clone(&writes)));
    }

    let keeper = store.keeper().await;
    let waiting = async || keeper.inspect("stream").await.unwrap().waiting.len();
    wait_for("three writers that wait", async || waiting().await >= 3).await;

    let lock = keeper.rwlock("stream");
    for _ in 0..3 {
        let lock = lock.clone();
        let reading = spawn_counting(&writes, async move { lock.read().await.unwrap() });

        // At most one write for each writer may come first.
        let before = writes.load(Ordering::SeqCst);
        let grant = soon("the reader", reading).await.unwrap();
        let passed = grant.holds_so_far.saturating_sub(before);
        assert!(passed <= writing.len(), "{passed} writers came in before the reader");
        grant.guard.unlock().await.unwrap();
    }

    stop.store(true, Ordering::SeqCst);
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
    wait_for_writers(&first, "past", 1).await;

    assert!(is_busy(&lock.try_read().await));
    assert!(is_busy(&second.rwlock("past").try_read().await));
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
        async move { assert_times_out(ms(600), lock.write()).await }
    });
    wait_for_writers(&first, "given up", 1).await;

    // While the writer waits, it keeps new readers out.
    assert_times_out(ms(200), lock.clone().max_wait(ms(200)).read()).await;

    // This reader enters once the writer has timed out.
    let waiting = spawn(async move { lock.read().await });
    writing.await.unwrap();
    drop(soon("the reader behind", waiting).await.unwrap().unwrap());
    wait_for_writers(&first, "given up", 0).await;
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
    wait_for_writers(&first, "dropped", 1).await;

    writing.abort();
    drop(soon("the reader behind", lock.read()).await.unwrap());
    wait_for_writers(&first, "dropped", 0).await;
    assert!(is_busy(&second.rwlock("dropped").try_write().await));
}

/// A writer holds the lock, a second writer queues, and then a reader begins to poll. The reader must not overtake it.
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
    wait_for_writers(&first, "between", 1).await;

    let reader = spawn({
        let lock = third.rwlock("between").polling(Polling::every(ms(5)));
        let order = Arc::clone(&order);
        async move {
            let guard = lock.read().await.unwrap();
            order.lock().unwrap().push("reader");
            guard.unlock().await.unwrap();
        }
    });
    // A polling waiter joins the server's queue only after it has waited for a second.
    tokio::time::sleep(ms(1_300)).await;

    writer.unlock().await.unwrap();
    soon("the reader", reader).await.unwrap();
    soon("the next writer", next).await.unwrap();
    assert_eq!(*order.lock().unwrap(), ["writer", "reader"]);
}
