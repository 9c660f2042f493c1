//! The blocking API behaves like the async API. A separate runtime sets up the store.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use lockkeeper::{Error, Keeper, Mutex, Unlocked};
use lockkeeper_testkit::assert_invalid;
use tokio::runtime::Runtime;

use super::capability::Capability;
use super::{StoreSet, StoreUnderTest};

const STORES: StoreSet = StoreSet::BOTH_LAYOUTS;

/// Two keepers on one engine, created outside a runtime.
pub(crate) struct Pair {
    pub(super) first: Keeper,
    pub(super) second: Keeper,
    pub(super) store: StoreUnderTest,
}

impl Pair {
    pub(super) fn on(store: StoreUnderTest, runtime: &Runtime) -> Self {
        let [first, second] = match store.url() {
            Some(url) => [url; 2].map(|url| Keeper::blocking_connect(url).unwrap()),
            None if store.has_sessions() => [(); 2].map(|()| runtime.block_on(store.keeper())),
            None => {
                let first = Keeper::embedded();
                let second = first.embedded_peer().unwrap();
                [first, second]
            }
        };

        Self { first, second, store }
    }

    /// The mutex `name` of each keeper.
    fn two(&self, name: &str) -> (Mutex, Mutex) {
        (
            self.first.mutex(name).layout(self.store.layout()),
            self.second.mutex(name).layout(self.store.layout()),
        )
    }
}

/// Waits for the mutex, and releases it again.
#[track_caller]
fn assert_can_lock(mutex: &Mutex) {
    drop(mutex.blocking_lock().unwrap());
}

#[track_caller]
fn assert_free(mutex: &Mutex) {
    drop(mutex.blocking_try_lock().unwrap());
}

#[test(on = STORES)]
fn locks_and_excludes(pair: &Pair) {
    let (first, second) = pair.two("a");
    let guard = first.blocking_lock().unwrap();
    assert_matches!(second.blocking_try_lock(), Err(Error::Busy { .. }));

    let token = guard.token();
    assert_eq!(guard.unlock().unwrap(), Unlocked::Freed);
    let guard = second.blocking_try_lock().unwrap();
    assert!(guard.token() > token);

    // Dropping a guard releases too.
    drop(guard);
    assert_can_lock(&first);
}

#[test(on = STORES.shared_layer())]
fn a_thread_does_not_reenter_unless_both_calls_ask(pair: &Pair) {
    let (plain, elsewhere) = pair.two("again");
    let reentrant = plain.clone().reentrant_per_thread();

    // Under rayon, the inner calls could be those of another job.
    for (outer, inner) in [(&plain, &plain), (&plain, &reentrant), (&reentrant, &plain)] {
        let guard = outer.blocking_lock().unwrap();
        assert_matches!(inner.blocking_try_lock(), Err(Error::Busy { .. }), "two holders");
        assert_invalid(inner.blocking_lock(), "reentrant_per_thread");
        assert_eq!(guard.unlock().unwrap(), Unlocked::Freed);
    }
    assert_free(&elsewhere);
}

#[test(on = STORES.shared_layer())]
fn a_thread_reenters(pair: &Pair) {
    let (first, second) = pair.two("again");
    let first = first.reentrant_per_thread();
    let outer = first.blocking_lock().unwrap();
    let inner = first.blocking_lock().unwrap();
    let innermost = first.blocking_try_lock().unwrap();
    assert_eq!(outer.token(), innermost.token());

    thread::scope(|scope| {
        let elsewhere = scope.spawn(|| first.blocking_try_lock().map(drop));
        assert_matches!(
            elsewhere.join().unwrap(),
            Err(Error::Busy { .. }),
            "two holders: another thread is another caller"
        );
    });

    assert_eq!(outer.unlock().unwrap(), Unlocked::StillHeld);
    drop(inner);
    assert_matches!(second.blocking_try_lock(), Err(Error::Busy { .. }));
    assert_eq!(innermost.unlock().unwrap(), Unlocked::Freed);
    assert_free(&second);
}

#[test(on = STORES.shared_layer())]
fn threads_lose_no_update(pair: &Pair) {
    let counter = Arc::new(AtomicU64::new(0));

    thread::scope(|scope| {
        for number in 0..6 {
            let (first, second) = pair.two("counter");
            let mutex = if number % 2 == 0 { first } else { second };
            let counter = Arc::clone(&counter);

            scope.spawn(move || {
                for _ in 0..20 {
                    let guard = mutex.blocking_lock().unwrap();
                    let seen = counter.load(Ordering::Relaxed);
                    thread::yield_now();
                    counter.store(seen + 1, Ordering::Relaxed);
                    drop(guard);
                }
            });
        }
    });

    assert_eq!(counter.load(Ordering::Relaxed), 6 * 20, "two holders");
}

#[test(on = STORES.shared_layer())]
fn a_movable_guard_ends_in_another_thread(pair: &Pair) {
    let (first, second) = pair.two("moved");
    let first = first.reentrant_per_thread();
    let guard = first.blocking_lock().unwrap().into_async();
    assert_matches!(
        first.blocking_try_lock(),
        Err(Error::Busy { .. }),
        "two holders: a movable guard allows no re-entry"
    );

    let keeper = pair.first.clone();
    let unlocked = thread::spawn(move || keeper.block_on(guard.unlock()));
    assert_eq!(unlocked.join().unwrap().unwrap(), Unlocked::Freed);

    let guard = second.blocking_lock().unwrap().into_async();
    thread::spawn(move || drop(guard)).join().unwrap();
    assert_can_lock(&first);
}

#[test(on = STORES)]
fn closing_frees(pair: &Pair) {
    let (first, second) = pair.two("closed");
    let guard = first.blocking_lock().unwrap();

    let (keeper, guard) = (pair.first.clone(), guard.into_async());
    let holder = thread::spawn(move || keeper.block_on(async { Ok::<_, Error>(guard.lost().await) }).map(drop));

    let report = pair.first.blocking_close().unwrap();
    assert_eq!(report.freed, ["closed"]);
    assert_free(&second);

    holder.join().unwrap().unwrap();
    assert_matches!(first.blocking_lock(), Err(Error::Closed));
}

#[test(on = STORES.needing(&[Capability::OtherObjects]).shared_layer())]
fn other_objects_are_used_by_block_on(pair: &Pair) {
    let keeper = pair.first.clone();
    let permits = keeper.semaphore("permits");
    assert!(keeper.block_on(permits.try_set_permits(1)).unwrap());
    let permit = keeper.block_on(permits.acquire()).unwrap();

    let other = pair.second.clone();
    let waits = pair.second.semaphore("permits");
    let waiting = thread::spawn(move || other.block_on(waits.acquire()).map(drop));
    while pair.second.stats().waiting == 0 && !waiting.is_finished() {
        thread::yield_now();
    }
    assert!(!waiting.is_finished(), "two holders");

    assert_eq!(keeper.block_on(permit.unlock()).unwrap(), Unlocked::Freed);
    waiting.join().unwrap().unwrap();

    // The caller's own error type passes through.
    let found: Result<(), Box<dyn std::error::Error>> = keeper.block_on(async { Err("no such order".into()) });
    assert_eq!(found.unwrap_err().to_string(), "no such order");
}
