//! A detached hold belongs to no keeper. Any keeper that has its text can extend, release or resume it.
//!
//! The simulation checks exactly when such a hold ends, and what happens under faults.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{DetachedHold, Error, HoldState, InvalidInput, LossReason, Mutex, Scope, Unlocked};
use tokio::time::{Instant, sleep};

use super::capability::Capability::{Detaching, Election, OtherObjects, Resuming};
use super::timing::{assert_woken, let_others_run, spawn_waiter};
use super::{GONE, StoreSet, StoreUnderTest, assert_invalid_input};
use crate::fixture::{ms, soon};

const STORES: StoreSet = StoreSet::BOTH_LAYOUTS.needing(&[Detaching]);
const RESUMING: StoreSet = STORES.needing(&[Resuming]);

/// It is within a quorum's default quarantine.
const TIME: Duration = ms(30_000);

/// Locks and detaches. The hold passes through its text, as it does between processes.
async fn detach(mutex: &Mutex, time: Duration) -> DetachedHold {
    let guard = mutex.lock().await.unwrap();
    let detached = guard.detach_with_note(time, "Zoë is editing").await.unwrap();
    detached.to_text().parse().unwrap()
}

async fn assert_busy(mutex: &Mutex) {
    assert_matches!(mutex.try_lock().await, Err(Error::Busy { .. }), "two holders");
}

#[test(on = STORES.core())]
async fn a_hold_outlives_its_keeper_and_another_extends_and_releases_it(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.mutex(&store.keeper().await, "lock");
    let detached = detach(&store.mutex(&keeper, "lock"), TIME - ms(10_000)).await;

    assert_eq!(keeper.stats().held, 0);
    assert_eq!(keeper.close().await.freed, [""; 0]);
    assert_busy(&other).await;

    let extended = other.extend(&detached, TIME).await.unwrap();
    assert!(extended.valid_until() > detached.valid_until());
    assert_eq!(extended.token(), detached.token());
    assert_busy(&other).await;

    assert_eq!(other.release(&detached).await.unwrap(), Unlocked::Freed);
    assert!(other.try_lock().await.unwrap().token() > detached.token());
}

#[test(on = RESUMING.core())]
async fn only_one_of_many_resumes_succeeds(store: StoreUnderTest) {
    let (first, second) = store.two("lock").await;
    let detached = detach(&first, TIME).await;

    let results = join_all(
        [&first, &second]
            .repeat(5)
            .into_iter()
            .map(|mutex| mutex.resume(&detached)),
    )
    .await;

    let (mut guards, errors): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    assert_eq!(guards.len(), 1, "{guards:?}");
    for error in errors {
        assert_lost!(error, LossReason::HeldByAnother);
    }

    // The text is void, and cannot touch the resumed hold.
    assert_lost!(first.extend(&detached, TIME).await, LossReason::HeldByAnother);
    assert_lost!(first.release(&detached).await, GONE);
    assert_busy(&first).await;

    let guard = guards.remove(0).unwrap();
    assert_eq!(guard.token(), detached.token());
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert_lost!(first.resume(&detached).await, GONE);
}

#[test(on = RESUMING)]
async fn a_waiter_stays_behind_a_hold_through_all_its_changes(store: StoreUnderTest) {
    let (first, second) = store.two("lock").await;
    let waiting = store.keeper_without_polls().await;
    let guard = first.lock().await.unwrap();
    let mutex = store.mutex(&waiting, "lock");
    let waiter = spawn_waiter(&waiting, async move { mutex.lock().await }).await;

    let detached = guard.detach(TIME).await.unwrap();
    second.extend(&detached, TIME).await.unwrap();
    let again = second.resume(&detached).await.unwrap().detach(TIME).await.unwrap();
    let guard = first.resume(&again).await.unwrap();
    guard.extend(2 * TIME).await.unwrap();
    let_others_run(&waiting).await;
    assert!(!waiter.is_finished(), "two holders");

    guard.unlock().await.unwrap();
    assert!(assert_woken(&store, waiter).await.token() > detached.token());
}

#[test(on = STORES)]
async fn no_local_waiter_inherits_a_hold_and_no_view_releases_it(store: StoreUnderTest) {
    let keeper = store.keeper_without_polls().await;
    let own = store.mutex(&keeper, "lock");
    let other = store.mutex(&store.keeper().await, "lock");
    let guard = own.lock().await.unwrap();
    let view = guard.view();
    let waiter = spawn_waiter(&keeper, async move { own.lock().await }).await;

    let detached = guard.detach(TIME).await.unwrap();
    assert_eq!(view.state(), HoldState::Lost(LossReason::Released));
    drop(view);
    let_others_run(&keeper).await;
    assert!(!waiter.is_finished(), "two holders");
    assert_busy(&other).await;

    assert_eq!(other.release(&detached).await.unwrap(), Unlocked::Freed);
    drop(soon("the waiter", waiter).await.unwrap().unwrap());
}

#[test(on = STORES)]
async fn an_ended_hold_is_not_revived_and_spares_a_later_one(store: StoreUnderTest) {
    let (first, second) = store.two("lock").await;
    let ended = detach(&first, TIME).await;
    second.release(&ended).await.unwrap();

    assert_lost!(first.extend(&ended, TIME).await, GONE);
    assert_lost!(first.release(&ended).await, GONE);

    let later = detach(&first, TIME).await;
    assert_lost!(second.extend(&ended, TIME).await, LossReason::HeldByAnother);
    assert_lost!(second.release(&ended).await, GONE);
    assert_eq!(second.release(&later).await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES.core())]
async fn an_inspection_and_a_timeout_show_the_note_for_as_long_as_its_hold_lasts(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mutex = store.mutex(&keeper, "lock");
    let detached = detach(&store.mutex(&store.keeper().await, "lock"), TIME).await;
    mutex.extend(&detached, ms(2_000)).await.unwrap();

    let found = keeper.inspect("lock").await.unwrap();
    let [holder] = &found.holders[..] else {
        panic!("{found:?}")
    };
    assert_eq!(holder.note.as_deref(), Some("Zoë is editing"));
    assert!(holder.is_detached() && holder.process.is_none(), "{holder:?}");
    assert!(
        holder.time_left > Some(ms(4_000)),
        "an extension has shortened {holder:?}"
    );

    let error = mutex.clone().max_wait(ms(1_000)).lock().await.unwrap_err();
    assert!(error.to_string().contains("Zoë is editing"), "{error}");

    assert!(keeper.force_unlock_holder("lock", &holder.owner).await.unwrap());
    let _guard = mutex.lock().await.unwrap();
    assert_eq!(keeper.inspect("lock").await.unwrap().holders[0].note, None);
}

#[test(on = STORES)]
async fn a_forced_unlock_ends_a_hold_for_good(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mutex = store.mutex(&keeper, "lock");
    let forced = detach(&mutex, TIME).await;

    assert!(keeper.force_unlock("lock").await.unwrap());

    assert_lost!(mutex.extend(&forced, TIME).await, GONE);
    mutex.lock().await.unwrap().detach(TIME).await.unwrap();
    assert_eq!(keeper.inspect("lock").await.unwrap().holders[0].note, None);
    assert_lost!(mutex.release(&forced).await, GONE);
    assert_busy(&mutex).await;
}

#[test(on = StoreSet::ONE_LAYOUT.needing(&[Detaching, Resuming, OtherObjects]))]
async fn the_end_of_a_fair_mutexs_hold_wakes_its_waiter(store: StoreUnderTest) {
    let keeper = store.keeper_without_polls().await;
    let other = store.keeper().await.fair_mutex("lock");

    for resumes in [false, true] {
        let detached = detach(&other, TIME).await;
        let own = keeper.fair_mutex("lock");
        let waiter = spawn_waiter(&keeper, async move { own.lock().await }).await;

        match resumes {
            true => other.resume(&detached).await.unwrap().unlock().await.unwrap(),
            false => other.release(&detached).await.unwrap(),
        };
        assert_woken(&store, waiter).await.unlock().await.unwrap();
    }
}

#[test(on = STORES.timed())]
async fn an_extended_hold_lasts_for_its_time_and_then_expires(store: StoreUnderTest) {
    let (first, second) = store.two("lock").await;
    let detached = detach(&first, ms(3_000)).await;
    sleep(ms(500)).await;

    let began = Instant::now();
    first.extend(&detached, ms(4_000)).await.unwrap();

    // The models grant no session of less than two minutes.
    let _guard = second.max_wait(Duration::from_mins(3)).lock().await.unwrap();
    assert!(began.elapsed() >= ms(4_000), "two holders");
}

#[test(on = STORES.shared_layer())]
async fn bad_input_is_rejected_and_leaves_the_lock_free(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mutex = store.mutex(&keeper, "lock");
    let lock = async || soon("the lock", mutex.lock()).await.unwrap();
    let longest = "é".repeat(DetachedHold::MAX_NOTE_BYTES / 2);

    assert_invalid_input(lock().await.detach(Duration::ZERO).await, InvalidInput::Lease);
    assert_invalid_input(lock().await.detach(Duration::MAX).await, InvalidInput::Lease);
    let result = lock().await.detach_with_note(TIME, &format!("{longest}x")).await;
    assert_invalid_input(result, InvalidInput::Note);

    let detached = lock().await.detach_with_note(TIME, &longest).await.unwrap();
    let elsewhere = store.mutex(&keeper, "other");
    assert_invalid_input(elsewhere.release(&detached).await, InvalidInput::DetachedHold);
    assert_invalid_input(mutex.extend(&detached, Duration::ZERO).await, InvalidInput::Lease);
    assert_eq!(mutex.release(&detached).await.unwrap(), Unlocked::Freed);
}

#[test(on = StoreSet::ONE_LAYOUT.needing(&[Detaching, Election]).shared_layer())]
async fn a_shared_hold_and_a_leaders_are_not_detached(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let (mutex, scope) = (keeper.mutex("lock"), Scope::new());
    let outer = scope.lock(&mutex).await.unwrap();

    assert_invalid_input(scope.lock(&mutex).await.unwrap().detach(TIME).await, InvalidInput::Call);
    assert_eq!(outer.state(), HoldState::Held);

    let leadership = keeper.election("leader").campaign().await.unwrap();
    assert_invalid_input(leadership.detach(TIME).await, InvalidInput::Call);
}
