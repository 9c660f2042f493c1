//! The semaphore whose permits are leased. A triple of counts is always `(available, held, total)`.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::poll_immediate;
use lockkeeper::{Error, HoldState, Keeper, Lease, LossReason, Semaphore, Unlocked};
use tokio::time::Instant;

use super::capability::Capability;
use super::timing::{assert_just_expired, assert_woken, spawn_waiter};
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{ALL_ROUNDS, SOON, ms, soon, spawn, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

/// Returns the available, held and total permits.
pub(super) async fn available_held_total(semaphore: &Semaphore) -> (i64, u32, i64) {
    (
        semaphore.available_permits().await.unwrap(),
        semaphore.acquired_permits().await.unwrap(),
        semaphore.total_permits().await.unwrap(),
    )
}

pub(super) async fn with_permits(keeper: &Keeper, name: &str, permits: u32) -> Semaphore {
    let semaphore = keeper.semaphore(name);
    assert!(semaphore.try_set_permits(permits).await.unwrap());
    semaphore
}

/// Waits until the available, held and total permits are as `wanted`.
pub(super) async fn wait_for_counts(semaphore: &Semaphore, wanted: (i64, u32, i64)) {
    wait_for("the counts", async || {
        let found = available_held_total(semaphore).await;
        if found == wanted { Ok(()) } else { Err(found) }
    })
    .await;
}

#[test(on = STORES)]
async fn several_are_taken_together_or_not_at_all(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = with_permits(&keeper, "several", 10).await;
    let four = semaphore.try_acquire_many(4).await.unwrap();
    let five = semaphore.try_acquire_many(5).await.unwrap();
    assert_eq!(available_held_total(&semaphore).await, (1, 9, 10));

    assert_matches!(semaphore.try_acquire_many(2).await, Err(Error::Busy { .. }));
    assert_eq!(
        available_held_total(&semaphore).await,
        (1, 9, 10),
        "nothing is taken by a failed call"
    );

    drop((four, five));
    wait_for_counts(&semaphore, (10, 0, 10)).await;
}

#[test(on = STORES)]
async fn the_error_says_if_the_permits_were_never_set(store: StoreUnderTest) {
    let semaphore = store.keeper().await.semaphore("unset");
    let error = semaphore.try_acquire().await.unwrap_err();
    assert!(error.to_string().contains("has no permits"), "{error}");

    semaphore.set_permits(1).await.unwrap();
    let _permit = semaphore.try_acquire().await.unwrap();
    let error = semaphore.try_acquire().await.unwrap_err();
    assert!(error.to_string().ends_with("is busy"), "{error}");
}

#[test(on = STORES.core())]
async fn a_release_wakes_a_waiter(store: StoreUnderTest) {
    let first = store.keeper_without_polls().await;
    let second = store.keeper_without_polls().await;
    let here = with_permits(&first, "woken", 1).await;

    for keeper in [&first, &second] {
        let other = keeper.semaphore("woken");
        let permit = here.acquire().await.unwrap();

        // A store with sessions does not report when the permit expires.
        let error = other.try_acquire().await.unwrap_err();
        assert_matches!(error, Error::Busy { time_left, .. } if time_left.is_some() != store.has_sessions());

        let waiting = spawn_waiter(keeper, async move { other.acquire().await }).await;
        assert_eq!(permit.unlock().await.unwrap(), Unlocked::Freed);
        let permit = assert_woken(&store, waiting).await;
        permit.unlock().await.unwrap();
    }
}

#[test(on = STORES)]
async fn one_release_wakes_every_waiter_that_can_go(store: StoreUnderTest) {
    let first = store.keeper_without_polls().await;
    let second = store.keeper_without_polls().await;
    let here = with_permits(&first, "herd", 6).await;
    let all = here.acquire_many(6).await.unwrap();

    let mut waits = Vec::new();
    for number in 0..6 {
        let keeper = if number % 2 == 0 { &first } else { &second };
        let semaphore = keeper.semaphore("herd");
        waits.push(spawn_waiter(keeper, async move { semaphore.acquire().await }).await);
    }

    assert_eq!(all.unlock().await.unwrap(), Unlocked::Freed);
    let mut permits = Vec::new();
    for wait in waits {
        permits.push(assert_woken(&store, wait).await);
    }
    assert_eq!(available_held_total(&here).await, (0, 6, 6));
}

/// Two permits are rarely free at once, unless callers for one permit queue behind the caller for two.
#[test(on = STORES)]
async fn a_waiter_for_many_permits_is_not_overtaken(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = with_permits(&keeper, "many", 2).await;

    let enough = Arc::new(AtomicBool::new(false));
    let mut greedy = Vec::new();
    for _ in 0..6 {
        let semaphore = semaphore.clone();
        let enough = Arc::clone(&enough);
        greedy.push(spawn(async move {
            while !enough.load(Ordering::SeqCst) {
                let permit = semaphore.acquire().await.unwrap();
                tokio::task::yield_now().await;
                permit.unlock().await.unwrap();
            }
        }));
    }

    for _ in 0..5 {
        let both = soon("both permits", semaphore.acquire_many(2)).await.unwrap();
        assert_eq!(both.num_permits(), 2);
        both.unlock().await.unwrap();
    }

    enough.store(true, Ordering::SeqCst);
    for task in greedy {
        soon("a greedy one", task).await.unwrap();
    }
}

#[test(on = STORES)]
async fn concurrent_requests_for_several_permits_are_all_granted(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    drop(with_permits(&first, "wants", 2).await);

    let mut tasks = Vec::new();
    for (keeper, permits) in [(&first, 2), (&second, 2), (&first, 1), (&second, 2), (&first, 1)] {
        let semaphore = keeper.semaphore("wants").max_wait(SOON);
        tasks.push(spawn(async move {
            let permit = semaphore.acquire_many(permits).await?;
            tokio::task::yield_now().await;
            permit.unlock().await
        }));
    }

    for task in tasks {
        assert_eq!(soon("a want", task).await.unwrap().unwrap(), Unlocked::Freed);
    }
    assert_eq!(available_held_total(&first.semaphore("wants")).await, (2, 0, 2));
}

#[test(on = STORES.in_virtual_time())]
async fn permits_that_end_are_available_again(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = with_permits(&keeper, "ending", 8).await;

    let short = semaphore.clone().lease(Lease::fixed(ms(500)));
    let kept = semaphore.acquire_many(3).await.unwrap();
    let ending = [short.acquire().await.unwrap(), short.acquire_many(2).await.unwrap()];
    assert_eq!(available_held_total(&semaphore).await, (2, 6, 8));

    wait_for_counts(&semaphore, (5, 3, 8)).await;
    for permit in &ending {
        assert_matches!(permit.state(), HoldState::Lost(LossReason::DeadlinePassed));
    }

    let more = semaphore.try_acquire_many(5).await.expect("what ended is available");
    assert_eq!(available_held_total(&semaphore).await, (0, 8, 8));

    drop(ending);
    assert_eq!(more.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(kept.unlock().await.unwrap(), Unlocked::Freed);
    wait_for_counts(&semaphore, (8, 0, 8)).await;
}

#[test(on = STORES.in_virtual_time())]
async fn a_waiter_needs_no_message_when_a_permit_ends(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let semaphore = with_permits(&first, "silent end", 1).await;
    let started = Instant::now();
    let ending = semaphore.clone().lease(Lease::fixed(ms(200))).acquire().await.unwrap();

    let permit = soon("the ended permit", second.semaphore("silent end").acquire())
        .await
        .unwrap();
    assert_just_expired(started, ms(200));

    assert_lost!(ending.unlock().await, LossReason::DeadlinePassed);
    assert_eq!(
        available_held_total(&semaphore).await,
        (0, 1, 1),
        "the permit of another is left alone"
    );
    assert_eq!(permit.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.in_virtual_time())]
async fn an_expired_permit_is_reported_and_released_once(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = with_permits(&keeper, "once", 3).await;
    let ending = semaphore
        .clone()
        .lease(Lease::fixed(ms(200)))
        .acquire_many(2)
        .await
        .unwrap();

    wait_for_counts(&semaphore, (3, 0, 3)).await;
    let reported = ending.unlock().await;
    assert_matches!(reported, Err(Error::Lost { .. }));

    // The clean-up must not raise the number of permits above the total.
    let kept = semaphore.acquire_many(3).await.unwrap();
    assert_eq!(available_held_total(&semaphore).await, (0, 3, 3));
    assert_eq!(kept.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(available_held_total(&semaphore).await, (3, 0, 3));
}

#[test(on = STORES.in_virtual_time())]
async fn renewed_permits_outlive_their_lease_and_extended_ones_too(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = with_permits(&keeper, "renewed", 3).await;
    let lease = ms(300);

    let renewed = semaphore.clone().lease(Lease::renewed(lease));
    let renewed = renewed.acquire_many(2).await.unwrap();
    let extended = semaphore.clone().lease(Lease::fixed(lease)).acquire().await.unwrap();
    extended.extend(Duration::from_mins(1)).await.unwrap();
    assert!(extended.remaining() > Duration::from_secs(50));

    tokio::time::sleep(lease * 3).await;
    assert_eq!(renewed.state(), HoldState::Held);
    assert_eq!(extended.state(), HoldState::Held);
    assert_eq!(available_held_total(&semaphore).await, (0, 3, 3));

    assert_eq!(renewed.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(extended.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES)]
async fn no_more_are_held_than_there_are(store: StoreUnderTest) {
    const PERMITS: u32 = 4;
    let keepers = [store.keeper().await, store.keeper().await];
    let semaphore = with_permits(&keepers[0], "limit", PERMITS).await;

    let inside = Arc::new(AtomicI64::new(0));
    let mut tasks = Vec::new();
    for number in 0..16_u32 {
        let semaphore = keepers[number as usize % 2].semaphore("limit");
        let inside = Arc::clone(&inside);
        tasks.push(spawn(async move {
            for round in 0..10 {
                let wanted = 1 + (number + round) % 3;
                let permit = semaphore.acquire_many(wanted).await.unwrap();

                let now = inside.fetch_add(wanted.into(), Ordering::SeqCst) + i64::from(wanted);
                assert!(now <= i64::from(PERMITS), "{now} permits overlap");
                tokio::task::yield_now().await;
                inside.fetch_sub(wanted.into(), Ordering::SeqCst);

                permit.unlock().await.unwrap();
            }
        }));
    }

    for task in tasks {
        tokio::time::timeout(ALL_ROUNDS, task)
            .await
            .expect("nobody starves")
            .unwrap();
    }

    assert_eq!(available_held_total(&semaphore).await, (4, 0, 4));
}

#[test(on = STORES)]
async fn one_permit_loses_no_update(store: StoreUnderTest) {
    let keepers = [store.keeper().await, store.keeper().await];
    drop(with_permits(&keepers[0], "counter", 1).await);

    let counter = Arc::new(AtomicI64::new(0));
    let mut tasks = Vec::new();
    for number in 0..20 {
        let semaphore = keepers[number % 2].semaphore("counter");
        let counter = Arc::clone(&counter);
        tasks.push(spawn(async move {
            for _ in 0..10 {
                let permit = semaphore.acquire().await.unwrap();
                // Yield between the read and the write to provoke a lost update.
                let read = counter.load(Ordering::SeqCst);
                tokio::task::yield_now().await;
                counter.store(read + 1, Ordering::SeqCst);
                permit.unlock().await.unwrap();
            }
        }));
    }

    for task in tasks {
        tokio::time::timeout(ALL_ROUNDS, task)
            .await
            .expect("nobody starves")
            .unwrap();
    }

    assert_eq!(counter.load(Ordering::SeqCst), 20 * 10, "two holders");
}

/// From hexcowboy/rslock#30.
#[test(on = STORES)]
async fn a_dropped_wait_leaves_nothing(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let semaphore = with_permits(&first, "dropped", 1).await;
    let other = second.semaphore("dropped");

    for polls in 0..12 {
        let permit = semaphore.acquire().await.unwrap();
        let mut wait = Box::pin(other.acquire());
        for _ in 0..polls {
            assert!(poll_immediate(&mut wait).await.is_none(), "two holders");
            tokio::task::yield_now().await;
        }

        // The grant may be in flight when the wait is dropped.
        permit.unlock().await.unwrap();
        drop(wait);
        wait_for_counts(&semaphore, (1, 0, 1)).await;
    }
}

#[test(on = STORES)]
async fn closing_releases_permits(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let semaphore = with_permits(&second, "closing", 3).await;

    let holder = drop_when_lost!(first.semaphore("closing").acquire_many(2).await.unwrap());
    let report = first.close().await;

    assert_eq!(report.freed.len(), 1);
    assert_eq!(report.unconfirmed.len(), 0);
    assert_eq!(holder.await.unwrap(), LossReason::KeeperClosed);
    assert_eq!(available_held_total(&semaphore).await, (3, 0, 3));
}
