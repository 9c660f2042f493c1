//! The count-down latch.

use std::assert_matches;
use std::time::Duration;

use futures_util::FutureExt;
use lockkeeper::{CountDownLatch, Error, InvalidInput, Keeper, LatchEnd, ObjectKind};
use tokio::task::JoinHandle;

use super::capability::Capability;
use super::timing::assert_times_out;
use super::{StoreSet, StoreUnderTest, assert_invalid_input};
use crate::fixture::{SOON, ms, soon, spawn, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

/// Starts a wait, which is polled once before this returns.
fn start_waiter(latch: &CountDownLatch) -> JoinHandle<Result<LatchEnd, Error>> {
    let latch = latch.clone();
    let mut wait = Box::pin(async move { latch.wait().await });
    match (&mut wait).now_or_never() {
        Some(end) => spawn(async { end }),
        None => spawn(wait),
    }
}

/// Sets the count and checks it once, which loads every script that a wait needs.
async fn set_and_warm_up(latch: &CountDownLatch, count: u32) {
    assert!(latch.try_set_count(count).await.unwrap());
    let timed_out = latch.clone().max_wait(Duration::ZERO).wait().await;
    assert_matches!(timed_out, Err(Error::TimedOut { .. }));
}

/// Waits until `waits` waiters of `keeper` have seen the latch closed, and sleep until a signal or a re-check.
///
/// `before` is the keeper's number of round trips before the waiters started.
async fn wait_for_sleeping_waiters(store: &StoreUnderTest, keeper: &Keeper, name: &str, before: u64, waits: u64) {
    if store.has_sessions() {
        // The waiters of a process share their requests and one entry on the server. This read runs after theirs.
        keeper.latch(name).count().await.unwrap();
        let has_entry = async || keeper.inspect(name).await.unwrap().waiting.len() == 1;
        return wait_for("the waiters' entry", has_entry).await;
    }

    // On Redis, each waiter reads the latch, subscribes, and reads it again.
    wait_for("sleeping waiters", async || {
        let checks = keeper.round_trips() - before;
        if checks >= 2 * waits { Ok(()) } else { Err(checks) }
    })
    .await;
}

#[test(on = STORES)]
async fn it_counts_down_to_zero_and_no_further(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let latch = keeper.latch("steps");

    // A latch that was never set is open, and counting it down changes nothing.
    assert_eq!(latch.count().await.unwrap(), 0);
    assert_eq!(latch.count_down().await.unwrap(), 0);
    assert_eq!(latch.wait().await.unwrap(), LatchEnd::Open);

    assert!(latch.try_set_count(2).await.unwrap());
    assert_eq!(latch.count_down().await.unwrap(), 1);
    assert_eq!(latch.count().await.unwrap(), 1);
    assert_eq!(latch.count_down().await.unwrap(), 0);
    assert_eq!(latch.count().await.unwrap(), 0);

    assert_eq!(latch.count_down().await.unwrap(), 0);
    for _ in 0..3 {
        assert_eq!(soon("an open latch", latch.wait()).await.unwrap(), LatchEnd::Open);
    }
}

#[test(on = STORES)]
async fn the_count_is_set_once_and_a_removed_latch_is_none(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let latch = first.latch("once");
    let other = second.latch("once");

    assert!(!latch.try_set_count(0).await.unwrap(), "zero is open already");
    assert!(!latch.remove().await.unwrap());

    assert!(latch.try_set_count(5).await.unwrap());
    assert!(!other.try_set_count(7).await.unwrap());
    assert_eq!(other.count().await.unwrap(), 5);

    assert!(other.remove().await.unwrap());
    assert!(!latch.remove().await.unwrap());
    assert_eq!(latch.count().await.unwrap(), 0);
    assert!(latch.try_set_count(7).await.unwrap());
}

/// The waiters are in one process, and another process counts down. From redisson/redisson#5349.
#[test(on = STORES.needing(&[Capability::RealTime]))]
async fn every_local_waiter_continues_with_the_last_count_down(store: StoreUnderTest) {
    const COUNT: u32 = 5;
    const ASYNC_WAITERS: u64 = 5;
    const BLOCKING_WAITERS: u64 = 2;

    let first = store.keeper().await;
    let second = store.keeper().await;
    let latch = first.latch("all");
    let other = second.latch("all");
    set_and_warm_up(&latch, COUNT).await;

    let before = first.round_trips();
    let waits: Vec<_> = (0..ASYNC_WAITERS).map(|_| start_waiter(&latch)).collect();
    let mut threads = Vec::new();
    for _ in 0..BLOCKING_WAITERS {
        let keeper = first.clone();
        let latch = latch.clone();
        threads.push(tokio::task::spawn_blocking(move || keeper.block_on(latch.wait())));
    }
    wait_for_sleeping_waiters(&store, &first, "all", before, ASYNC_WAITERS + BLOCKING_WAITERS).await;

    for left in (0..COUNT).rev() {
        assert!(waits.iter().chain(&threads).all(|wait| !wait.is_finished()), "{left}");
        assert_eq!(other.count_down().await.unwrap(), left);
    }

    for wait in waits.into_iter().chain(threads) {
        assert_eq!(soon("a waiter", wait).await.unwrap().unwrap(), LatchEnd::Open);
    }
}

#[test(on = STORES.core())]
async fn as_many_count_downs_as_waiters_open_it_for_all(store: StoreUnderTest) {
    const MANY: u32 = 40;
    let first = store.keeper().await;
    let second = store.keeper().await;
    let latch = first.latch("many");
    latch.try_set_count(MANY).await.unwrap();

    let mut waits = Vec::new();
    for number in 0..MANY {
        let keeper = if number % 2 == 0 { &first } else { &second };
        waits.push(start_waiter(&keeper.latch("many")));
    }

    let mut downs = Vec::new();
    for _ in 0..MANY {
        let latch = second.latch("many");
        downs.push(spawn(async move { latch.count_down().await }));
    }

    let mut reported = Vec::new();
    for down in downs {
        reported.push(down.await.unwrap().unwrap());
    }
    reported.sort_unstable();
    assert_eq!(reported, (0..MANY).collect::<Vec<_>>(), "each number once");

    for wait in waits {
        assert_eq!(soon("a waiter", wait).await.unwrap().unwrap(), LatchEnd::Open);
    }
    assert_eq!(latch.count().await.unwrap(), 0);
}

#[test(on = STORES.in_virtual_time())]
async fn a_timed_wait_ends_with_the_latch_or_on_time(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let latch = first.latch("timed");
    set_and_warm_up(&latch, 1).await;
    assert_times_out(ms(200), latch.clone().max_wait(ms(200)).wait()).await;

    let before = first.round_trips();
    let long = spawn({
        let latch = latch.clone();
        async move { latch.max_wait(SOON).wait().await }
    });
    wait_for_sleeping_waiters(&store, &first, "timed", before, 1).await;

    second.latch("timed").count_down().await.unwrap();
    assert_eq!(soon("a long wait", long).await.unwrap().unwrap(), LatchEnd::Open);
}

/// From redisson/redisson#4033.
#[test(on = STORES.in_virtual_time())]
async fn a_zero_wait_is_one_check(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let latch = keeper.latch("zero");
    assert_eq!(
        latch.clone().max_wait(Duration::ZERO).wait().await.unwrap(),
        LatchEnd::Open
    );

    set_and_warm_up(&latch, 1).await;
    let before = keeper.round_trips();
    let timed_out = latch.clone().max_wait(Duration::ZERO).wait().await;
    assert_matches!(timed_out, Err(Error::TimedOut { .. }));
    assert_eq!(keeper.round_trips() - before, 1);
}

#[test(on = STORES)]
async fn a_removed_latch_ends_waits_with_a_result_of_its_own(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let latch = first.latch("removed");
    set_and_warm_up(&latch, 3).await;

    let before = first.round_trips();
    let waits: Vec<_> = (0..3).map(|_| start_waiter(&latch)).collect();
    wait_for_sleeping_waiters(&store, &first, "removed", before, 3).await;

    assert!(second.latch("removed").remove().await.unwrap());
    for wait in waits {
        assert_eq!(soon("a waiter", wait).await.unwrap().unwrap(), LatchEnd::Removed);
    }

    // A missing latch counts as open for new waiters.
    assert_eq!(latch.wait().await.unwrap(), LatchEnd::Open);
}

/// A latch is opened or removed, and at once set again. The waiter must report how the first latch ended.
#[test(on = STORES)]
async fn a_wait_ends_with_its_own_latch_even_if_that_is_set_again(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let latch = first.latch("again");
    let other = second.latch("again");

    // Opens the connection and loads the script. Those requests would otherwise count as checks of the waiter.
    assert_eq!(latch.wait().await.unwrap(), LatchEnd::Open);

    for ended in [LatchEnd::Open, LatchEnd::Removed] {
        set_and_warm_up(&other, 1).await;
        let before = first.round_trips();
        let wait = start_waiter(&latch);
        wait_for_sleeping_waiters(&store, &first, "again", before, 1).await;

        if ended == LatchEnd::Open {
            assert_eq!(other.count_down().await.unwrap(), 0);
        } else {
            assert!(other.remove().await.unwrap());
        }
        assert!(other.try_set_count(5).await.unwrap());
        assert_eq!(soon("the waiter", wait).await.unwrap().unwrap(), ended);
        other.remove().await.unwrap();
    }
}

/// From redisson/redisson#4023.
#[test(on = STORES)]
async fn a_name_of_another_kind_is_rejected(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let guard = keeper.mutex("other").lock().await.unwrap();
    let latch = keeper.latch("other");

    for rejected in [
        latch.try_set_count(1).await.map(drop),
        latch.count_down().await.map(drop),
        latch.count().await.map(drop),
        latch.remove().await.map(drop),
        latch.wait().await.map(drop),
        latch.clone().max_wait(Duration::ZERO).wait().await.map(drop),
    ] {
        let Err(Error::WrongKind { wanted, found, .. }) = rejected else {
            panic!("{rejected:?}")
        };
        assert_eq!(wanted, ObjectKind::Latch);
        assert_eq!(found, store.kind_of_mutex());
    }

    guard.unlock().await.expect("the lock is as it was");

    latch.try_set_count(1).await.unwrap();
    let rejected = keeper.mutex("other").try_lock().await;
    assert_matches!(rejected, Err(Error::WrongKind { .. }));
    assert_eq!(latch.count().await.unwrap(), 1);
}

#[test(on = STORES.shared_layer())]
async fn a_name_that_cannot_be_used_is_reported_by_the_first_call(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let latch = keeper.latch("a{b");
    assert_invalid_input(latch.count().await, InvalidInput::Name);
    assert_invalid_input(latch.wait().await, InvalidInput::Name);
}

#[test(on = STORES.shared_layer())]
async fn closing_ends_waits(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let latch = keeper.latch("closing");
    set_and_warm_up(&latch, 1).await;

    let before = keeper.round_trips();
    let wait = start_waiter(&latch);
    wait_for_sleeping_waiters(&store, &keeper, "closing", before, 1).await;

    keeper.close().await;
    assert_matches!(soon("the waiter", wait).await.unwrap(), Err(Error::Closed));
    assert_matches!(latch.count_down().await, Err(Error::Closed));
}

#[test(on = STORES)]
async fn inspection_reports_the_count(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    keeper.latch("told").try_set_count(4).await.unwrap();
    keeper.latch("told").count_down().await.unwrap();

    let found = keeper.inspect("told").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Latch));
    assert_eq!(found.latch_count(), Some(3));
    assert_eq!(found.number(), None);
    assert!(found.holders.is_empty());
    assert_eq!(found.layout, None);

    keeper.latch("told").remove().await.unwrap();
    assert_eq!(keeper.inspect("told").await.unwrap().kind, None);
}
