//! The counting semaphore, whose permits have no lease.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::poll_immediate;
use lockkeeper::{CountingSemaphore, Error, InvalidInput, ObjectKind};
use lockkeeper_testkit::assert_invalid;
use tokio::time::sleep;

use super::capability::Capability;
use super::timing::{assert_times_out, assert_woken, spawn_waiter};
use super::{StoreSet, StoreUnderTest, assert_invalid_input};
use crate::fixture::{ALL_ROUNDS, HOUR, SOON, ms, soon, spawn, wait_for, wait_for_quiet_waiters};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::CountingSemaphore]);

async fn available(semaphore: &CountingSemaphore) -> i64 {
    semaphore.available_permits().await.unwrap()
}

#[test(on = STORES.shared_layer())]
async fn zero_permits_succeed_at_once(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = keeper.counting_semaphore("none");

    // Finish the connection set-up before counting round trips.
    assert_eq!(available(&semaphore).await, 0);
    let before = keeper.round_trips();

    semaphore.acquire_many(0).await.unwrap();
    semaphore.try_acquire_many(0).await.unwrap();
    semaphore.release(0).await.unwrap();
    assert!(!semaphore.release_if_exists(0).await.unwrap());

    assert_invalid(semaphore.acquire_many(u32::MAX).await, "permits are too many");
    assert_invalid_input(keeper.counting_semaphore("").acquire().await, InvalidInput::Name);

    assert_eq!(keeper.round_trips(), before, "nothing was sent");
    assert_eq!(available(&semaphore).await, 0);
}

#[test(on = STORES.core())]
async fn releases_make_permits(store: StoreUnderTest) {
    let semaphore = store.keeper().await.counting_semaphore("made");
    assert_matches!(semaphore.try_acquire().await, Err(Error::Busy { .. }));

    semaphore.release(1).await.unwrap();
    semaphore.release(1).await.unwrap();
    assert_eq!(available(&semaphore).await, 2);
    semaphore.acquire_many(2).await.unwrap();
    assert_eq!(available(&semaphore).await, 0);

    semaphore.release(5).await.unwrap();
    semaphore.acquire().await.unwrap();
    semaphore.acquire_many(3).await.unwrap();
    assert_eq!(available(&semaphore).await, 1);
}

#[test(on = STORES)]
async fn permits_are_set_once(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = keeper.counting_semaphore("set");
    assert!(semaphore.try_set_permits(10).await.unwrap());
    assert!(!semaphore.try_set_permits(15).await.unwrap());
    assert_eq!(available(&semaphore).await, 10);

    assert_eq!(semaphore.drain_permits().await.unwrap(), 10);
    assert!(
        !semaphore.try_set_permits(15).await.unwrap(),
        "none left is not the same as none set"
    );

    assert!(semaphore.remove().await.unwrap());
    assert!(!semaphore.remove().await.unwrap());
    assert!(semaphore.try_set_permits_for(1, HOUR).await.unwrap());
    assert_eq!(available(&semaphore).await, 1);
}

#[test(on = STORES.in_virtual_time())]
async fn permits_expire_with_their_ttl(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = keeper.counting_semaphore("set");
    let ttl = ms(400);
    assert!(semaphore.try_set_permits_for(1, ttl).await.unwrap());

    sleep(ttl - ms(1)).await;
    assert_eq!(available(&semaphore).await, 1);

    sleep(ms(2)).await;
    assert_eq!(available(&semaphore).await, 0);
    assert_eq!(keeper.inspect("set").await.unwrap().kind, None);
}

#[test(on = STORES)]
async fn adding_may_go_below_zero(store: StoreUnderTest) {
    let semaphore = store.keeper().await.counting_semaphore("added");
    semaphore.add_permits(-5).await.unwrap();
    assert_eq!(available(&semaphore).await, -5);
    assert_matches!(semaphore.try_acquire().await, Err(Error::Busy { .. }));

    semaphore.release(10).await.unwrap();
    assert_eq!(available(&semaphore).await, 5);
    semaphore.acquire_many(5).await.unwrap();

    semaphore.add_permits(4).await.unwrap();
    semaphore.release(10).await.unwrap();
    semaphore.acquire_many(5).await.unwrap();
    assert_eq!(available(&semaphore).await, 4 + 10 - 5);
}

#[test(on = STORES)]
async fn several_releases_satisfy_a_waiter_for_several_permits(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    // The waiter is first in the releasing process, and then in another. It needs four permits, and two are there.
    for keeper in [&first, &second] {
        let other = keeper.counting_semaphore("many");
        let here = first.counting_semaphore("many");
        here.add_permits(2).await.unwrap();
        let waiting = spawn_waiter(keeper, async move { other.acquire_many(4).await }).await;

        here.release(1).await.unwrap();
        wait_for_quiet_waiters(keeper, 1).await;
        assert!(!waiting.is_finished());

        here.release(1).await.unwrap();
        assert_woken(&store, waiting).await;
        assert_eq!(available(&here).await, 0);
    }
}

#[test(on = STORES)]
async fn adding_permits_satisfies_a_waiter_for_several(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let here = first.counting_semaphore("addition");

    here.try_set_permits(2).await.unwrap();
    here.acquire().await.unwrap();
    here.acquire().await.unwrap();
    let other = second.counting_semaphore("addition");
    let waiting = spawn_waiter(&second, async move { other.acquire_many(2).await }).await;

    here.release(1).await.unwrap();
    wait_for_quiet_waiters(&second, 1).await;
    assert!(!waiting.is_finished());

    here.add_permits(1).await.unwrap();
    assert_woken(&store, waiting).await;
    assert_eq!(available(&here).await, 0);
}

#[test(on = STORES.in_virtual_time())]
async fn a_timed_wait_ends_with_the_permits_or_on_time(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let here = first.counting_semaphore("timed");
    here.try_set_permits(2).await.unwrap();

    // Two permits exist. A single attempt fails for four, and succeeds for two.
    assert_matches!(here.try_acquire_many(4).await, Err(Error::Busy { .. }));
    let zero = here.clone().max_wait(Duration::ZERO).acquire_many(4).await;
    assert_matches!(zero, Err(Error::Busy { .. }));

    here.clone()
        .max_wait(Duration::ZERO)
        .acquire_many(2)
        .await
        .expect("zero is one full attempt");
    here.release(2).await.unwrap();

    // A wait for four times out, unless two more are released in time.
    assert_times_out(ms(200), here.clone().max_wait(ms(200)).acquire_many(4)).await;

    let waiting = spawn(async move { second.counting_semaphore("timed").max_wait(SOON).acquire_many(4).await });
    here.release(1).await.unwrap();
    here.release(1).await.unwrap();
    soon("a long wait", waiting).await.unwrap().unwrap();
}

#[test(on = STORES)]
async fn draining_takes_what_is_available(store: StoreUnderTest) {
    let semaphore = store.keeper().await.counting_semaphore("drained");
    assert_eq!(semaphore.drain_permits().await.unwrap(), 0);

    semaphore.try_set_permits(10).await.unwrap();
    semaphore.acquire_many(3).await.unwrap();

    assert_eq!(semaphore.drain_permits().await.unwrap(), 7);
    assert_eq!(available(&semaphore).await, 0);
    assert_eq!(semaphore.drain_permits().await.unwrap(), 0);
}

#[test(on = STORES)]
async fn a_release_may_ask_that_the_semaphore_is_there(store: StoreUnderTest) {
    let semaphore = store.keeper().await.counting_semaphore("there");
    assert!(!semaphore.release_if_exists(2).await.unwrap());
    assert_eq!(available(&semaphore).await, 0);

    assert!(semaphore.try_set_permits(1).await.unwrap(), "nothing was made");
    assert!(semaphore.release_if_exists(2).await.unwrap());
    assert_eq!(available(&semaphore).await, 3);
}

#[test(on = STORES)]
async fn one_permit_loses_no_update(store: StoreUnderTest) {
    let keepers = [store.keeper().await, store.keeper().await];
    keepers[0]
        .counting_semaphore("counter")
        .try_set_permits(1)
        .await
        .unwrap();

    let counter = Arc::new(AtomicI64::new(0));
    let mut tasks = Vec::new();
    for number in 0..15 {
        let semaphore = keepers[number % 2].counting_semaphore("counter");
        let counter = Arc::clone(&counter);
        tasks.push(spawn(async move {
            for _ in 0..10 {
                semaphore.acquire().await.unwrap();
                let read = counter.load(Ordering::SeqCst);
                tokio::task::yield_now().await;
                counter.store(read + 1, Ordering::SeqCst);
                semaphore.release(1).await.unwrap();
            }
        }));
    }

    for task in tasks {
        tokio::time::timeout(ALL_ROUNDS, task)
            .await
            .expect("nobody starves")
            .unwrap();
    }

    assert_eq!(counter.load(Ordering::SeqCst), 15 * 10, "two holders");
    assert_eq!(available(&keepers[1].counting_semaphore("counter")).await, 1);
}

#[test(on = STORES)]
async fn the_largest_numbers_do_not_overflow(store: StoreUnderTest) {
    const MOST: u32 = i32::MAX.cast_unsigned();
    let keepers = [store.keeper().await, store.keeper().await];
    keepers[0]
        .counting_semaphore("large")
        .try_set_permits(MOST)
        .await
        .unwrap();

    let mut tasks = Vec::new();
    for number in 0..4_usize {
        let semaphore = keepers[number % 2].counting_semaphore("large");
        tasks.push(spawn(async move {
            for round in 0..10 {
                let wanted = if (number + round) % 2 == 0 { 1 } else { MOST };
                semaphore.acquire_many(wanted).await.unwrap();
                semaphore.release(wanted).await.unwrap();
            }
        }));
    }

    for task in tasks {
        tokio::time::timeout(ALL_ROUNDS, task)
            .await
            .expect("nobody starves")
            .unwrap();
    }

    assert_eq!(
        available(&keepers[0].counting_semaphore("large")).await,
        i64::from(MOST)
    );
}

/// Acquired permits have no owner. Dropping the handle or closing the keeper does not release them.
#[test(on = STORES)]
async fn taken_permits_stay_taken(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let there = second.counting_semaphore("taken");
    there.try_set_permits(3).await.unwrap();

    first.counting_semaphore("taken").acquire_many(2).await.unwrap();
    let report = first.close().await;

    assert!(report.freed.is_empty(), "{report:?}");
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    assert_eq!(available(&there).await, 1);
}

/// From hexcowboy/rslock#30.
#[test(on = STORES)]
async fn dropped_waits_take_nothing(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let here = first.counting_semaphore("dropped");
    here.try_set_permits(1).await.unwrap();

    for polls in 1..12 {
        let there = second.counting_semaphore("dropped");
        let mut wait = Box::pin(there.acquire());
        let mut taken = false;
        for _ in 0..polls {
            if poll_immediate(&mut wait).await.is_some() {
                taken = true;
                break;
            }
            tokio::task::yield_now().await;
        }

        // A call that has completed has taken the permit for good. One that is dropped earlier must give it back.
        drop(wait);
        if taken {
            here.release(1).await.unwrap();
        }
        wait_for("the permit", async || {
            let found = available(&here).await;
            if found == 1 { Ok(()) } else { Err(found) }
        })
        .await;
    }
}

/// From redisson/redisson#4023.
#[test(on = STORES)]
async fn a_name_of_another_kind_is_rejected(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let guard = keeper.mutex("other").lock().await.unwrap();
    let semaphore = keeper.counting_semaphore("other");

    for rejected in [
        semaphore.acquire().await,
        semaphore.try_acquire().await,
        semaphore.release(1).await,
        semaphore.release_if_exists(1).await.map(drop),
        semaphore.try_set_permits(1).await.map(drop),
        semaphore.add_permits(1).await,
        semaphore.drain_permits().await.map(drop),
        semaphore.available_permits().await.map(drop),
        semaphore.remove().await.map(drop),
    ] {
        let Err(Error::WrongKind { wanted, found, .. }) = rejected else {
            panic!("{rejected:?}")
        };
        assert_eq!(wanted, ObjectKind::CountingSemaphore);
        assert_eq!(found, ObjectKind::Other("hash"));
    }

    guard.unlock().await.expect("the lock is as it was");
}

#[test(on = STORES)]
async fn inspection_reports_what_is_available(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = keeper.counting_semaphore("told");
    semaphore.try_set_permits(5).await.unwrap();
    semaphore.acquire_many(2).await.unwrap();

    let found = keeper.inspect("told").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::CountingSemaphore));
    assert!(!found.is_held());
    assert_eq!(found.available_permits(), Some(3));
}
