//! The read-write lock: exclusion, leases, tokens and inspection. The other `rwlock_` modules have the rest.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, Lease, ObjectKind, RwLock, Unlocked};
use tokio::time::Instant;

use super::capability::Capability;
use super::timing::{assert_just_expired, assert_times_out, assert_woken, spawn_waiter};
use super::{GONE, StoreSet, StoreUnderTest};
use crate::fixture::{ALL_ROUNDS, SOON, ms, soon, spawn, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

/// The same lock seen by two processes.
pub(super) async fn two(store: &StoreUnderTest, name: &str) -> (RwLock, RwLock) {
    (store.keeper().await.rwlock(name), store.keeper().await.rwlock(name))
}

pub(super) fn is_busy<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::Busy { .. }))
}

#[test(on = STORES.core())]
async fn readers_are_together_and_writers_alone(store: StoreUnderTest) {
    let (first, second) = two(&store, "prices").await;
    let readers = [
        first.read().await.unwrap(),
        first.read().await.unwrap(),
        second.try_read().await.unwrap(),
    ];
    assert!(is_busy(&first.try_write().await));
    assert!(is_busy(&second.try_write().await));

    for reader in readers {
        assert!(is_busy(&second.try_write().await));
        assert_eq!(reader.unlock().await.unwrap(), Unlocked::Freed);
    }

    let writer = second.try_write().await.unwrap();
    for lock in [&first, &second] {
        assert!(is_busy(&lock.try_write().await));
        assert!(is_busy(&lock.try_read().await));
    }

    assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);
    first.try_read().await.unwrap().unlock().await.unwrap();
}

#[test(on = STORES)]
async fn readers_and_writers_wake_each_other(store: StoreUnderTest) {
    let reading = store.keeper_without_polls().await;
    let writing = store.keeper_without_polls().await;
    let writer = writing.rwlock("woken").write().await.unwrap();

    let lock = reading.rwlock("woken");
    let waiting = spawn_waiter(&reading, async move { lock.read().await }).await;
    writer.unlock().await.unwrap();
    let reader = assert_woken(&store, waiting).await;

    let lock = writing.rwlock("woken");
    let waiting = spawn_waiter(&writing, async move { lock.write().await }).await;
    reader.unlock().await.unwrap();
    assert_woken(&store, waiting).await.unlock().await.unwrap();
}

#[test(on = STORES.in_virtual_time())]
async fn a_reader_behind_a_writer_gives_up_on_time(store: StoreUnderTest) {
    let (first, second) = two(&store, "prices").await;
    let _writer = second.write().await.unwrap();
    for lock in [first, second] {
        assert_times_out(ms(100), lock.max_wait(ms(100)).read()).await;
    }
}

#[test(on = STORES)]
async fn all_waiting_readers_enter_together(store: StoreUnderTest) {
    let (first, second) = two(&store, "gate").await;
    let writer = first.write().await.unwrap();

    let everybody = Arc::new(tokio::sync::Barrier::new(20));
    let mut readers = Vec::new();
    for number in 0..20 {
        let lock = if number % 2 == 0 { first.clone() } else { second.clone() };
        let everybody = Arc::clone(&everybody);
        readers.push(spawn(async move {
            let guard = lock.read().await.unwrap();
            // No reader continues until all hold the lock.
            everybody.wait().await;
            guard.unlock().await.unwrap();
        }));
    }
    assert!(is_busy(&second.try_read().await));

    writer.unlock().await.unwrap();
    for reader in readers {
        soon("a reader", reader).await.unwrap();
    }
}

#[test(on = STORES)]
async fn a_writer_waits_for_the_last_reader(store: StoreUnderTest) {
    let (first, second) = two(&store, "last").await;
    let one = first.read().await.unwrap();
    let another = second.read().await.unwrap();
    let writing = spawn({
        let second = second.clone();
        async move { second.write().await }
    });

    one.unlock().await.unwrap();
    assert!(is_busy(&first.try_write().await));

    another.unlock().await.unwrap();
    let writer = soon("the writer", writing).await.unwrap().unwrap();
    assert!(is_busy(&first.try_read().await));
    writer.unlock().await.unwrap();
}

/// A dead reader's short lease does not shorten another reader's lease. From redisson/redisson#2144.
#[test(on = STORES.in_virtual_time())]
async fn each_reader_has_a_lease_of_its_own(store: StoreUnderTest) {
    let (first, second) = two(&store, "leases").await;
    let started = Instant::now();
    // Fixed leases that are never released simulate dead holders.
    let _long = first.clone().lease(Lease::fixed(ms(1500))).read().await.unwrap();
    let _short = second.clone().lease(Lease::fixed(ms(200))).read().await.unwrap();

    let waiting = second.write();
    let writer = soon("the end of the longer lease", waiting).await.unwrap();
    assert_just_expired(started, ms(1500));
    writer.unlock().await.unwrap();
}

/// When a reader with a long lease releases, the hash's TTL falls to the remaining dead reader's lease.
/// From redisson/redisson#2144.
#[test(on = STORES.in_virtual_time())]
async fn a_dead_reader_costs_its_own_lease(store: StoreUnderTest) {
    let (first, second) = two(&store, "dead").await;
    let started = Instant::now();
    let _dead = first.clone().lease(Lease::fixed(ms(600))).read().await.unwrap();
    let alive = second.read().await.unwrap();
    alive.unlock().await.unwrap();
    assert!(is_busy(&second.try_write().await), "the dead reader's lease is kept");

    let writer = soon("the end of the dead reader's lease", second.write())
        .await
        .unwrap();
    assert_just_expired(started, ms(600));
    writer.unlock().await.unwrap();
}

#[test(on = STORES.in_virtual_time())]
async fn a_dead_writer_costs_its_lease(store: StoreUnderTest) {
    let (first, second) = two(&store, "dead").await;
    let started = Instant::now();
    let _dead = first.clone().lease(Lease::fixed(ms(500))).write().await.unwrap();

    let readers = [spawn(read(first)), spawn(read(second))];
    for reader in readers {
        let reader = soon("the end of the writer's lease", reader).await.unwrap();
        assert_just_expired(started, ms(500));
        reader.unlock().await.unwrap();
    }
}

pub(super) async fn read(lock: RwLock) -> lockkeeper::RwLockReadGuard {
    lock.read().await.unwrap()
}

#[test(on = STORES.in_virtual_time())]
async fn every_hold_is_renewed(store: StoreUnderTest) {
    let (first, second) = two(&store, "renewed").await;
    let lease = Lease::renewed(ms(900));

    let mut readers = Vec::new();
    for _ in 0..5 {
        let keeper = store.keeper().await;
        for number in 0..10 {
            let lock = keeper.rwlock(format!("renewed:{number}")).lease(lease);
            readers.push(lock.read().await.unwrap());
        }
    }
    let writer = first.lease(lease).write().await.unwrap();

    let started = Instant::now();
    while started.elapsed() < ms(2000) {
        assert!(is_busy(&second.try_read().await));
        assert!(readers.iter().all(|reader| reader.state() == HoldState::Held));
        tokio::time::sleep(ms(50)).await;
    }

    for reader in readers {
        assert_eq!(reader.unlock().await.unwrap(), Unlocked::Freed);
    }
    assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);
}

/// Waits until `writers` writers are registered as waiting.
pub(super) async fn wait_for_writers(keeper: &Keeper, name: &str, writers: usize) {
    wait_for("writers that wait", async || {
        let waiting = keeper.inspect(name).await.unwrap().waiting.len();
        if waiting == writers { Ok(()) } else { Err(waiting) }
    })
    .await;
}

#[test(on = STORES.core())]
async fn tokens_rise_from_writer_to_writer(store: StoreUnderTest) {
    let (first, second) = two(&store, "tokens").await;

    let mut last = None;
    for round in 0..9 {
        let lock = if round % 2 == 0 { &first } else { &second };

        // Every third writer gets the lock by an upgrade.
        let writer = match round % 3 {
            0 => lock.read().await.unwrap().try_upgrade().await.unwrap(),
            _ => lock.write().await.unwrap(),
        };
        assert!(last < Some(writer.token()), "token {last:?} then {:?}", writer.token());
        last = Some(writer.token());

        let reader = writer.downgrade().await.unwrap();
        assert!(reader.view().tokens().eq([(reader.name(), None)]));
        reader.unlock().await.unwrap();
    }

    // Nothing is stored for a free name.
    assert_eq!(store.keeper().await.inspect("tokens").await.unwrap().token, None);
}

/// A mutex and a read-write lock reject each other's key and leave it unchanged. From redisson/redisson#4023.
#[test(on = STORES)]
async fn other_kinds_are_rejected_and_kept(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;

    // A read-write lock rejects the name of a mutex.
    let guard = keeper.mutex("one").lock().await.unwrap();
    let lock = other.rwlock("one");

    let rejected = [
        lock.try_read().await.map(drop),
        lock.try_write().await.map(drop),
        lock.clone().max_wait(SOON).read().await.map(drop),
        lock.write().await.map(drop),
    ];
    for rejected in rejected {
        let wanted = ObjectKind::RwLock;
        assert_matches!(&rejected, Err(Error::WrongKind { wanted: reported, .. }) if *reported == wanted);
    }

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    // A mutex rejects the name of a read-write lock, whether a reader or a writer holds it.
    let reader = lock.read().await.unwrap();
    let twin = keeper.mutex("one");
    let writer = other.rwlock("two").write().await.unwrap();

    let fenced = store.only_redis([keeper.redisson_fenced_mutex("one")]);
    for mutex in fenced.chain([twin, keeper.mutex("two"), keeper.fair_mutex("two")]) {
        assert_matches!(mutex.try_lock().await, Err(Error::WrongKind { .. }));
    }

    assert_eq!(reader.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES)]
async fn readers_and_writers_are_freed_by_force(store: StoreUnderTest) {
    let (first, second) = two(&store, "force").await;
    let operator = store.keeper().await;
    assert!(!operator.force_unlock("force").await.unwrap());

    // One reader is freed by its owner id, and then all that remain.
    let first = first.lease(Lease::fixed(Duration::from_mins(1)));
    let one = first.read().await.unwrap();
    let other = first.read().await.unwrap();

    assert!(operator.force_unlock_holder("force", one.owner()).await.unwrap());
    assert!(!operator.force_unlock_holder("force", one.owner()).await.unwrap());
    assert_eq!(operator.inspect("force").await.unwrap().holders[0].owner, other.owner());

    assert!(operator.force_unlock("force").await.unwrap());
    for reader in [one, other] {
        assert_lost!(reader.unlock().await, GONE);
    }

    // A writer is freed in either way, which wakes a reader.
    for by_owner in [false, true] {
        let writer = first.write().await.unwrap();
        let waiting = spawn(read(second.clone()));

        let freed = if by_owner {
            operator.force_unlock_holder("force", writer.owner()).await
        } else {
            operator.force_unlock("force").await
        };
        assert!(freed.unwrap());

        let reader = soon("the reader who waited", waiting).await.unwrap();
        assert_lost!(writer.unlock().await, GONE);
        assert_eq!(reader.unlock().await.unwrap(), Unlocked::Freed);
    }
}

#[test(on = STORES.in_virtual_time())]
async fn an_extended_read_hold_keeps_writers_out_for_longer(store: StoreUnderTest) {
    let (first, second) = two(&store, "extended").await;
    let short = first.clone().lease(Lease::fixed(ms(300)));
    let one = short.read().await.unwrap();
    let another = short.read().await.unwrap();

    one.extend(Duration::from_secs(20)).await.unwrap();
    assert!(one.remaining() > Duration::from_secs(15));
    assert!(another.remaining() < ms(300), "each by itself");

    assert_times_out(ms(700), second.clone().max_wait(ms(700)).write()).await;
    assert_eq!(one.unlock().await.unwrap(), Unlocked::Freed);
    second.try_write().await.unwrap().unlock().await.unwrap();
}

#[test(on = STORES)]
async fn inspection_reports_readers_writers_and_waiters(store: StoreUnderTest) {
    let (first, second) = two(&store, "shown").await;
    let keeper = store.keeper().await;
    let long = first.clone().lease(Lease::fixed(Duration::from_secs(100)));
    let short = second.clone().lease(Lease::fixed(Duration::from_secs(50)));
    let readers = [long.read().await.unwrap(), short.read().await.unwrap()];

    let found = keeper.inspect("shown").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::RwLock));
    for (reader, seconds) in readers.iter().zip([100, 50]) {
        let holder = found.holders.iter().find(|holder| holder.owner == reader.owner());
        let holder = holder.expect("each reader");
        assert!(!holder.writes);
        assert_eq!(holder.holds, 1);

        let lease = Duration::from_secs(seconds);

        // The lower bound allows for a slow machine.
        store.assert_ttl(holder.time_left, Duration::from_secs(seconds - 20)..=lease);
    }

    let writing = spawn(async move { second.write().await.unwrap() });
    wait_for_writers(&keeper, "shown", 1).await;

    for reader in readers {
        reader.unlock().await.unwrap();
    }

    let writer = soon("the writer", writing).await.unwrap();
    let found = keeper.inspect("shown").await.unwrap();
    assert!(found.waiting.is_empty());
    assert_eq!(found.holders.len(), 1);
    assert!(found.holders[0].writes);
    assert_eq!(found.holders[0].owner, writer.owner());
    assert_eq!(found.token, (!store.has_sessions()).then(|| writer.token()));

    writer.unlock().await.unwrap();
    assert!(!keeper.inspect("shown").await.unwrap().is_held());
}

#[test(on = STORES)]
async fn dropping_guards_frees(store: StoreUnderTest) {
    let (first, second) = two(&store, "dropped").await;
    for _ in 0..3 {
        drop((first.read().await.unwrap(), second.read().await.unwrap()));
        let writer = soon("the writer", second.write()).await.unwrap();
        drop(writer);
        drop(soon("the reader", first.read()).await.unwrap());
        let writer = soon("the writer", first.write()).await.unwrap();

        // This downgrade is dropped before its first poll, and must release the guard that it owns.
        drop(writer.downgrade());
    }

    let writer = soon("the last one", second.write()).await.unwrap();
    writer.unlock().await.unwrap();
}

#[test(on = STORES.load())]
async fn many_processes_read_and_write_at_random(store: StoreUnderTest) {
    #[derive(Clone, Copy, Default)]
    struct Writes {
        begun: u32,
        finished: u32,
    }

    let writes = Arc::new(Mutex::new(Writes::default()));
    let mut tasks = Vec::new();
    for _ in 0..16 {
        let lock = store.keeper().await.rwlock("random");
        let writes = Arc::clone(&writes);

        tasks.push(spawn(async move {
            for _ in 0..12 {
                if fastrand::u32(0..3) == 0 {
                    let guard = lock.write().await.unwrap();
                    writes.lock().unwrap().begun += 1;
                    tokio::task::yield_now().await;
                    writes.lock().unwrap().finished += 1;
                    guard.unlock().await.unwrap();
                } else {
                    let guard = lock.read().await.unwrap();
                    let seen = *writes.lock().unwrap();
                    assert_eq!(seen.begun, seen.finished, "a writer overlaps a reader");
                    guard.unlock().await.unwrap();
                }
            }
        }));
    }

    for task in tasks {
        tokio::time::timeout(ALL_ROUNDS, task)
            .await
            .expect("everybody gets in")
            .unwrap();
    }

    drop(store.keeper().await.rwlock("random").try_write().await.unwrap());
}
