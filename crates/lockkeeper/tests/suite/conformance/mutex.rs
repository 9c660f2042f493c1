//! The mutex: exclusion, tokens, leases, forced unlocks and closing. `waiting` and `ownership` have the rest.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::poll_immediate;
use lockkeeper::{Error, HoldState, InvalidInput, Lease, LossReason, ObjectKind, Unlocked};
use lockkeeper_testkit::assert_invalid;
use tokio::time::Instant;

use super::timing::{assert_just_expired, assert_times_out};
use super::{GONE, StoreSet, StoreUnderTest, assert_invalid_input};
use crate::fixture::{SOON, ms, soon, succeeding};

const STORES: StoreSet = StoreSet::BOTH_LAYOUTS;

#[test(on = STORES.core())]
async fn locks_excludes_and_frees(store: StoreUnderTest) {
    let (first, second) = store.two("order:1001").await;
    let guard = soon("the lock", first.lock()).await.unwrap();
    assert_eq!(guard.name(), "order:1001");
    assert_eq!(guard.state(), HoldState::Held);
    assert!(guard.remaining() > SOON && guard.remaining() < Duration::from_secs(30));

    for other in [&first, &second] {
        assert_matches!(other.try_lock().await, Err(Error::Busy { .. }));
    }

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    let guard = soon("the freed lock", second.try_lock()).await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.in_virtual_time())]
async fn a_new_hold_has_its_whole_lease(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let lease = Duration::from_secs(30);
    let guard = store.mutex(&keeper, "new").lock().await.unwrap();

    // The holder trusts its lease less a drift allowance (1% plus 2 ms) and a margin (a tenth, at most a second).
    let drift = lease / 100 + ms(2);
    let margin = ms(1_000);
    assert_eq!(guard.remaining(), lease - drift - margin);
    let found = keeper.inspect("new").await.unwrap();
    store.assert_ttl(found.holders[0].time_left, lease..=lease);
}

#[test(on = STORES.core())]
async fn tokens_rise_across_processes(store: StoreUnderTest) {
    let (first, second) = store.two("{orders}:tokens").await;

    let mut last = None;
    for round in 0..20 {
        let mutex = if round % 3 == 0 { &second } else { &first };
        let guard = mutex.lock().await.unwrap();
        assert!(last < Some(guard.token()), "token {last:?} then {:?}", guard.token());
        last = Some(guard.token());
        guard.unlock().await.unwrap();
    }
}

#[test(on = STORES)]
async fn a_dropped_guard_frees_the_lock(store: StoreUnderTest) {
    let (first, second) = store.two("dropped").await;
    drop(first.lock().await.unwrap());
    let guard = soon("the dropped lock", second.lock()).await.unwrap();
    drop(guard);
    drop(soon("the lock dropped by the other", first.lock()).await.unwrap());
}

#[test(on = STORES)]
async fn a_try_after_a_drop_succeeds(store: StoreUnderTest) {
    let (first, _) = store.two("drop-and-try").await;
    for _ in 0..50 {
        drop(first.try_lock().await.expect("ordered behind the release"));
    }
}

#[test(on = STORES.core())]
async fn a_counter_under_the_lock_loses_no_update(store: StoreUnderTest) {
    let keepers = [store.keeper().await, store.keeper().await];
    let counter = Arc::new(AtomicU64::new(0));

    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..16 {
        let mutex = store.mutex(&keepers[task % 2], "counter");
        let counter = Arc::clone(&counter);
        tasks.spawn(async move {
            for _ in 0..25 {
                let guard = mutex.lock().await.unwrap();
                let seen = counter.load(Ordering::Relaxed);
                tokio::task::yield_now().await;
                counter.store(seen + 1, Ordering::Relaxed);
                assert_eq!(guard.state(), HoldState::Held);
            }
        });
    }

    // The whole run may be slow, but it must make progress.
    let mut seen = 0;
    loop {
        match tokio::time::timeout(SOON, tasks.join_next()).await {
            Ok(Some(task)) => task.unwrap(),
            Ok(None) => break,
            Err(_) => {
                let now = counter.load(Ordering::Relaxed);
                assert!(now > seen, "no round since {now} of them");
                seen = now;
            }
        }
    }

    assert_eq!(counter.load(Ordering::Relaxed), 16 * 25, "two holders");
}

#[test(on = STORES.in_virtual_time())]
async fn a_fixed_lease_ends_and_the_holder_knows(store: StoreUnderTest) {
    let (first, second) = store.two("fixed").await;
    let started = Instant::now();
    let guard = first.lease(Lease::fixed(ms(300))).lock().await.unwrap();
    let lost = guard.lost();

    let next = soon("the lock after its lease", second.lock()).await.unwrap();
    assert_just_expired(started, ms(300));
    assert_eq!(guard.state(), HoldState::Lost(LossReason::DeadlinePassed));
    assert_eq!(guard.remaining(), Duration::ZERO);
    assert_eq!(soon("the loss", lost).await, LossReason::DeadlinePassed);
    assert!(next.token() > guard.token());

    assert_lost!(guard.unlock().await, LossReason::DeadlinePassed);
    assert_eq!(
        next.state(),
        HoldState::Held,
        "a late unlock leaves the new holder alone"
    );
    assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.in_virtual_time())]
async fn a_renewed_lease_outlives_its_length(store: StoreUnderTest) {
    let (first, second) = store.two("renewed").await;
    let lease = Lease::renewed(ms(900));
    let guard = first.lease(lease).lock().await.unwrap();

    assert_times_out(ms(2_000), second.max_wait(ms(2_000)).lock()).await;
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.in_virtual_time())]
async fn extending_keeps_a_fixed_lease(store: StoreUnderTest) {
    let (first, second) = store.two("extended").await;
    let lease = ms(400);
    let guard = first.lease(Lease::fixed(lease)).lock().await.unwrap();

    for _ in 0..4 {
        tokio::time::sleep(ms(150)).await;
        guard.extend(lease).await.unwrap();
        assert_matches!(second.try_lock().await, Err(Error::Busy { .. }));
    }

    assert_invalid(guard.extend(Duration::ZERO).await, "lease: 0ns is too short");

    // The holder trusts the new lease less the drift allowance (1% plus 2 ms) and the margin of a second.
    guard.extend(Duration::from_mins(1)).await.unwrap();
    let trusted = Duration::from_mins(1) - ms(602 + 1_000);
    assert_eq!(guard.remaining(), trusted);

    guard.extend(Duration::from_secs(1)).await.unwrap();
    assert_eq!(guard.remaining(), trusted, "never shortened");
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.core())]
async fn a_forced_unlock_frees_and_is_reported(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let first = store.mutex(&keeper, "forced");
    let second = store.mutex(&other, "forced");
    assert!(!other.force_unlock("forced").await.unwrap());

    let guard = first.lock().await.unwrap();
    assert!(other.force_unlock("forced").await.unwrap());
    let next = soon("the freed lock", second.lock()).await.unwrap();
    assert!(next.token() > guard.token());

    // The owner that an operator saw may be gone. The current holder must keep the lock.
    assert!(!keeper.force_unlock_holder("forced", guard.owner()).await.unwrap());
    assert_lost!(guard.unlock().await, GONE);
    assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);

    // With the current owner's id, the forced unlock succeeds.
    let guard = soon("the lock", first.lock()).await.unwrap();
    assert!(other.force_unlock_holder("forced", guard.owner()).await.unwrap());
    let next = soon("the freed lock", second.lock()).await.unwrap();
    next.unlock().await.unwrap();
}

#[test(on = STORES.in_virtual_time())]
async fn max_hold_ends_a_renewed_lease(store: StoreUnderTest) {
    let (first, second) = store.two("hung").await;
    let hung = first.lease(Lease::renewed(ms(300))).max_hold(ms(700));
    let started = Instant::now();
    let guard = hung.lock().await.unwrap();

    let reason = soon("the end of the hold", guard.lost()).await;
    assert_eq!(reason, LossReason::MaxHoldReached);
    assert_eq!(started.elapsed(), ms(700));

    drop(soon("the lock after the hung work", second.lock()).await.unwrap());
}

/// Each grant would have expired when it arrives, so the call would acquire again without end.
#[test(on = STORES.in_virtual_time())]
async fn a_max_hold_that_leaves_no_time_is_invalid(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    for max_hold in [Duration::ZERO, ms(9)] {
        let mutex = store.mutex(&keeper, "brief").max_hold(max_hold);
        assert_invalid(mutex.try_lock().await, "use at least 10ms");
        assert_invalid(soon("the error", mutex.lock()).await, "a maximum hold time of");
    }
}

#[test(on = STORES.core())]
async fn inspection_reports_the_holder(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let free = other.inspect("seen").await.unwrap();
    assert!(!free.is_held());
    assert_eq!(free.kind, None);

    let guard = store.mutex(&keeper, "seen").lock().await.unwrap();
    let held = other.inspect("seen").await.unwrap();
    assert_eq!(held.kind, Some(ObjectKind::Mutex));
    assert_eq!(held.layout, store.stored_layout());
    assert_eq!(held.token, store.stored_token(guard.token()));

    let [holder] = held.holders.as_slice() else {
        panic!("{held:?}")
    };
    assert_eq!(holder.owner.as_str(), guard.owner());
    assert_eq!(holder.holds, 1);
    assert!(!format!("{held:?}").contains(guard.owner()), "the owner id is a secret");
    store.assert_ttl(holder.time_left, SOON..=Duration::from_secs(30));

    guard.unlock().await.unwrap();
    assert!(!other.inspect("seen").await.unwrap().is_held());
}

#[test(on = STORES.core())]
async fn closing_frees_what_is_held(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let holder = drop_when_lost!(store.mutex(&keeper, "closed").lock().await.unwrap());

    let waiting = store.mutex(&keeper, "closed");
    let mut waiting = Box::pin(waiting.lock());
    assert!(poll_immediate(&mut waiting).await.is_none());

    let report = soon("closing", keeper.close()).await;
    assert_eq!(report.freed, ["closed"]);
    assert!(report.unconfirmed.is_empty());
    assert_eq!(holder.await.unwrap(), LossReason::KeeperClosed);
    assert_matches!(soon("the wait to end", waiting).await, Err(Error::Closed));

    let freed = soon("the lock of a closed keeper", store.mutex(&other, "closed").try_lock()).await;
    drop(freed.unwrap());
    let rejected = store.mutex(&keeper, "closed").lock().await;
    assert_matches!(rejected, Err(Error::Closed));
}

#[test(on = STORES.shared_layer())]
async fn run_returns_the_value_and_releases(store: StoreUnderTest) {
    let (first, second) = store.two("run").await;
    let token = first.run(async |hold| Ok::<_, Error>(hold.token())).await.unwrap();
    assert!(second.try_lock().await.unwrap().token() > token);
}

#[test(on = STORES.in_virtual_time())]
async fn run_cancels_the_work_when_the_hold_is_lost(store: StoreUnderTest) {
    let (first, _) = store.two("run-lost").await;
    let ran = first
        .lease(Lease::fixed(ms(200)))
        .run(|_| succeeding(std::future::pending::<()>()))
        .await;
    assert_lost!(ran, LossReason::DeadlinePassed);
}

#[test(on = STORES.shared_layer())]
async fn bad_arguments_are_rejected_before_anything_is_sent(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let before = keeper.round_trips();
    let mutex = store.mutex(&keeper, "x");

    // A lease must be more than twice its margin, which is at least 20 ms. It may be at most a day.
    for lease in [
        Duration::ZERO,
        Duration::from_micros(400),
        Duration::from_millis(20),
        Duration::MAX,
    ] {
        // untimed: the lease is rejected.
        let rejected = mutex.clone().lease(Lease::renewed(lease)).lock().await;
        assert_invalid_input(rejected, InvalidInput::Lease);
    }

    // A name must not be empty, have an unmatched brace, or exceed 512 bytes.
    for name in ["", "a{b", "}x", &"n".repeat(513)] {
        let rejected = store.mutex(&keeper, name).try_lock().await;
        assert_invalid_input(rejected, InvalidInput::Name);
    }
    assert_invalid(store.mutex(&keeper, "").lock().await, "name: it is empty");

    assert_eq!(keeper.round_trips(), before);
}
