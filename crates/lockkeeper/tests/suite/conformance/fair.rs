//! The fair mutex, which serves the callers of all processes in the order of their arrival.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::{Error, HoldState, Inspection, Keeper, Layout, Lease, MutexGuard, Unlocked};
use lockkeeper_testkit::assert_invalid;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::capability::Capability;
use super::timing::{assert_just_expired, assert_times_out, assert_woken, spawn_waiter};
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{ALL_ROUNDS, ms, soon, spawn, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

async fn wait_for_queue_length(keeper: &Keeper, name: &str, count: usize) -> Inspection {
    wait_for(&format!("{count} queued"), async || {
        let found = keeper.inspect(name).await.unwrap();
        if found.waiting.len() == count {
            Ok(())
        } else {
            Err(found)
        }
    })
    .await;
    keeper.inspect(name).await.unwrap()
}

fn spawn_lock(keeper: &Keeper, name: &str) -> JoinHandle<Result<MutexGuard, Error>> {
    let mutex = keeper.fair_mutex(name);
    spawn(async move { mutex.lock().await })
}

#[test(on = STORES)]
async fn a_fair_lock_excludes_and_frees(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let guard = first.fair_mutex("order:1").lock().await.unwrap();

    let tried = second.fair_mutex("order:1").try_lock().await;
    assert_matches!(tried, Err(Error::Busy { .. }));
    assert_matches!(
        second.mutex("order:1").try_lock().await,
        Err(Error::Busy { .. }),
        "two holders: a plain mutex of this name is the same lock"
    );

    let token = guard.token();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    let guard = second.fair_mutex("order:1").try_lock().await.unwrap();
    assert!(guard.token() > token);
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.core())]
async fn callers_of_all_processes_are_served_in_arrival_order(store: StoreUnderTest) {
    let keepers = [store.keeper().await, store.keeper().await, store.keeper().await];
    let guard = keepers[0].fair_mutex("served").lock().await.unwrap();

    let served = Arc::new(Mutex::new(Vec::new()));
    let mut callers = Vec::new();
    for number in 0..12 {
        let mutex = keepers[number % 3].fair_mutex("served");
        let served = Arc::clone(&served);
        callers.push(spawn(async move {
            let guard = mutex.lock().await.unwrap();
            served.lock().unwrap().push(number);
            guard.unlock().await.unwrap();
        }));
        let found = wait_for_queue_length(&keepers[0], "served", number + 1).await;
        assert_eq!(found.kind, Some(store.fair_kind()));
    }

    guard.unlock().await.unwrap();
    for caller in callers {
        soon("a turn", caller).await.unwrap();
    }
    assert_eq!(*served.lock().unwrap(), (0..12).collect::<Vec<_>>());
    wait_for_queue_length(&keepers[0], "served", 0).await;
}

#[test(on = STORES)]
async fn a_try_overtakes_nobody(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let guard = first.fair_mutex("try").lock().await.unwrap();
    let waiting = spawn_lock(&second, "try");
    wait_for_queue_length(&first, "try", 1).await;

    guard.unlock().await.unwrap();
    // The lock is briefly free or already with the waiter. The try must fail either way.
    let tried = first.fair_mutex("try").try_lock().await;
    assert_matches!(tried, Err(Error::Busy { .. }));

    let guard = soon("the waiter", waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();

    soon("the lock that nobody waits for", async {
        while first.fair_mutex("try").try_lock().await.is_err() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[test(on = STORES.in_virtual_time())]
async fn a_wait_that_ends_leaves_the_queue(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let guard = first.fair_mutex("timed").lock().await.unwrap();

    assert_times_out(ms(200), second.fair_mutex("timed").max_wait(ms(200)).lock()).await;
    wait_for_queue_length(&first, "timed", 0).await;

    let behind = spawn_lock(&second, "timed");
    wait_for_queue_length(&first, "timed", 1).await;

    guard.unlock().await.unwrap();
    drop(soon("the one behind", behind).await.unwrap().unwrap());
}

#[test(on = STORES)]
async fn a_dropped_wait_leaves_the_queue(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let guard = first.fair_mutex("dropped").lock().await.unwrap();
    let head = spawn_lock(&second, "dropped");
    wait_for_queue_length(&first, "dropped", 1).await;
    let behind = spawn_lock(&first, "dropped");
    wait_for_queue_length(&first, "dropped", 2).await;

    head.abort();
    let found = wait_for_queue_length(&first, "dropped", 1).await;
    assert_eq!(found.holders.len(), 1);

    guard.unlock().await.unwrap();
    let guard = soon("the one behind", behind).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
    wait_for_queue_length(&first, "dropped", 0).await;
}

/// From redisson/redisson#3730.
#[test(on = STORES.in_virtual_time())]
async fn a_holder_whose_lease_ends_needs_no_message(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let lease = ms(400);
    let started = Instant::now();
    let guard = first
        .fair_mutex("ends")
        .lease(Lease::fixed(lease))
        .lock()
        .await
        .unwrap();

    let next = soon("the next", second.fair_mutex("ends").lock()).await.unwrap();
    assert_just_expired(started, lease);
    assert_matches!(guard.unlock().await, Err(Error::Lost { .. }));
    assert_eq!(
        next.state(),
        HoldState::Held,
        "a late unlock leaves the new holder alone"
    );
}

#[test(on = STORES)]
async fn a_zero_wait_is_one_attempt_and_does_not_enqueue(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let mutex = second.fair_mutex("zero").max_wait(Duration::ZERO);

    let guard = mutex.lock().await.unwrap();
    let tried = first.fair_mutex("zero").max_wait(Duration::ZERO).lock().await;
    assert_matches!(tried, Err(Error::Busy { .. }));
    assert_eq!(first.inspect("zero").await.unwrap().waiting, []);

    guard.unlock().await.unwrap();
}

/// The head's entry expires one grace period after the holder's lease, unless it is extended. Here the lock is held
/// for longer than that.
#[test(on = STORES.in_virtual_time())]
async fn queue_entries_last_as_long_as_the_wait(store: StoreUnderTest) {
    let grace = Duration::from_secs(2);
    let keeper = || store.keeper_from(Keeper::builder().fair_grace(grace));
    let first = keeper().await;
    let second = keeper().await;
    let lease = Lease::renewed(ms(600));
    let guard = first.fair_mutex("long").lease(lease).lock().await.unwrap();

    let head = spawn_lock(&second, "long");
    let begun = wait_for_queue_length(&first, "long", 1).await;
    let behind = spawn_lock(&first, "long");
    wait_for_queue_length(&first, "long", 2).await;

    // Sleep past the first expiry of the head's entry.
    let first_end = grace + lease.duration();
    store.assert_ttl(begun.waiting[0].time_left, ..=first_end);
    tokio::time::sleep(first_end + Duration::from_millis(300)).await;
    let found = first.inspect("long").await.unwrap();
    assert_eq!(found.waiting.len(), 2, "{found:?}");
    assert_eq!(found.waiting[0].owner, begun.waiting[0].owner);

    guard.unlock().await.unwrap();
    let guard = soon("the head", head).await.unwrap().unwrap();
    assert!(!behind.is_finished());
    guard.unlock().await.unwrap();
    drop(soon("the one behind", behind).await.unwrap().unwrap());
}

/// An entry expires at most one grace period per queue position after the lock does, however many waiters leave.
/// From redisson/redisson#1104.
#[test(on = STORES.in_virtual_time())]
async fn short_waits_do_not_postpone_other_entries(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let _guard = first.fair_mutex("drift").lock().await.unwrap();
    let _waiting = spawn_lock(&second, "drift");
    wait_for_queue_length(&first, "drift", 1).await;

    // Three callers keep joining and leaving the queue, each at its own pace.
    let mut callers = tokio::task::JoinSet::new();
    for caller in 0..3 {
        let mutex = [&first, &second][caller % 2].fair_mutex("drift");
        callers.spawn(async move {
            for _ in 0..20 {
                let wait = Duration::from_millis(20 + 7 * caller as u64);
                assert_times_out(wait, mutex.clone().max_wait(wait).lock()).await;
            }
        });
    }

    while let Some(caller) = soon("short waits", callers.join_next()).await {
        caller.unwrap();
    }

    let last = spawn_lock(&first, "drift");
    let found = wait_for_queue_length(&first, "drift", 2).await;

    // These are the defaults.
    let lease = Duration::from_secs(30);
    let grace = Duration::from_secs(5);
    for (position, waiter) in (1..).zip(&found.waiting) {
        store.assert_ttl(waiter.time_left, ..=lease + grace * position);
    }
    last.abort();
}

/// Every caller lets its short lease expire instead of unlocking.
#[test(on = STORES.in_virtual_time())]
async fn waiters_are_served_in_order_when_leases_expire(store: StoreUnderTest) {
    let keepers = [store.keeper().await, store.keeper().await];
    let served = Arc::new(Mutex::new(Vec::new()));

    let mut callers = Vec::new();
    for number in 0..6 {
        let mutex = keepers[number % 2].fair_mutex("lapse");
        let mutex = mutex.lease(Lease::fixed(ms(300)));
        let turns = Arc::clone(&served);
        callers.push(spawn(async move {
            let guard = mutex.lock().await.unwrap();
            turns.lock().unwrap().push(number);
            // Kept until it is lost.
            guard.lost().await;
        }));

        wait_for("a queue entry or the lock", async || {
            // Read first, so that a waiter who is served meanwhile does not count twice.
            let had_turns = served.lock().unwrap().len();
            let found = keepers[0].inspect("lapse").await.unwrap();
            let known = found.waiting.len() + had_turns;
            if known > number { Ok(()) } else { Err(found) }
        })
        .await;
    }

    assert_eq!(*served.lock().unwrap(), [0], "the others wait for the first lease");

    for caller in callers {
        soon("a turn", caller).await.unwrap();
    }
    assert_eq!(*served.lock().unwrap(), (0..6).collect::<Vec<_>>());
}

#[test(on = STORES)]
async fn a_counter_under_a_fair_lock_loses_no_update(store: StoreUnderTest) {
    let keepers = [store.keeper().await, store.keeper().await, store.keeper().await];
    let rounds = Arc::new(AtomicU32::new(0));
    let is_held = Arc::new(AtomicBool::new(false));

    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..9 {
        let mutex = keepers[task % 3].fair_mutex("counter");
        let rounds = Arc::clone(&rounds);
        let is_held = Arc::clone(&is_held);
        tasks.spawn(async move {
            for _ in 0..20 {
                let guard = mutex.lock().await.unwrap();
                assert!(!is_held.swap(true, Ordering::SeqCst), "two holders");
                tokio::task::yield_now().await;
                rounds.fetch_add(1, Ordering::SeqCst);
                is_held.store(false, Ordering::SeqCst);
                assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
            }
        });
    }

    while let Some(task) = tokio::time::timeout(ALL_ROUNDS, tasks.join_next()).await.unwrap() {
        task.unwrap();
    }

    assert_eq!(rounds.load(Ordering::SeqCst), 9 * 20);
    wait_for_queue_length(&keepers[0], "counter", 0).await;
}

#[test(on = STORES)]
async fn a_forced_unlock_wakes_the_next(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper_without_polls().await;
    let _guard = first.fair_mutex("forced").lock().await.unwrap();
    let mutex = second.fair_mutex("forced");
    let waiting = spawn_waiter(&second, async move { mutex.lock().await }).await;
    wait_for_queue_length(&first, "forced", 1).await;

    assert!(first.force_unlock("forced").await.unwrap());
    let next = assert_woken(&store, waiting).await;
    assert_eq!(first.inspect("forced").await.unwrap().holders[0].owner, next.owner());

    next.unlock().await.unwrap();
    assert!(!first.force_unlock("forced").await.unwrap());
}

#[test(on = STORES)]
async fn closing_the_keeper_frees_the_lock_and_leaves_the_queue(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    drop_when_lost!(first.fair_mutex("held").lock().await.unwrap());
    let held = second.fair_mutex("waited").lock().await.unwrap();
    let waiting = spawn_lock(&first, "waited");
    wait_for_queue_length(&second, "waited", 1).await;

    let report = soon("the end", first.close()).await;
    assert_eq!(report.freed, ["held"]);
    assert_eq!(report.unconfirmed, [""; 0]);
    assert_matches!(soon("the waiter", waiting).await.unwrap(), Err(Error::Closed));

    wait_for_queue_length(&second, "waited", 0).await;
    drop(second.fair_mutex("held").try_lock().await.unwrap());
    held.unlock().await.unwrap();
}

#[test(on = STORES.shared_layer())]
async fn a_fair_lock_has_no_plain_layout(store: StoreUnderTest) {
    let mutex = store.keeper().await.fair_mutex("a").layout(Layout::Plain);
    assert_invalid(mutex.lock().await, "layout: a fair mutex");
}
