//! A healthy hold stays on the server while its guard or a view exists, but never for longer than its lease.

use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt;
use lockkeeper::{Error, HoldState, HoldView, Keeper, Lease, LossReason, MutexGuard, Scope, Unlocked};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::fleet::{Fleet, SESSION_STORES, STORES, Store};
use crate::fixture::{Warnings, duration_of, locking, ms, secs, spawn, timed};
use crate::winding_down::{assert_just_after, stop_slowly};

const LEASE: Duration = secs(30);
const BATCH: Duration = secs(5);
const FOR_EVER: Duration = secs(3_600);

const KEEPING: &str = "keeping a lock until its work stops";
const GIVING_UP: &str = "whose work has not stopped in time";

/// Work that never returns, and starts a task which needs `time_to_stop` once it is told to.
async fn endless(hold: impl Into<HoldView<()>>, time_to_stop: Duration) -> Result<(), Error> {
    stop_slowly(hold, time_to_stop);
    pending().await
}

/// Asserts that a lock was released when its lease ended. The lease was renewed at most a third of it earlier.
#[track_caller]
fn assert_within_the_lease(took: Duration) {
    assert!((LEASE * 2 / 3 - secs(1)..LEASE).contains(&took), "{took:?}");
}

#[test(paused, model = STORES)]
async fn closing_waits_for_the_batch_of_a_leader_and_says_so_once(store: Store) {
    let fleet = Fleet::on(store);
    let warnings = Warnings::collect();
    let [keeper, standby] = [(); 2].map(|()| fleet.keeper());
    spawn(keeper.election("a").lead(|hold| endless(hold, secs(15))));
    sleep(secs(1)).await;

    let election = standby.election("a");
    let ((report, closing), handover) = tokio::join!(timed(keeper.close()), duration_of(election.campaign()));
    assert_just_after(handover, secs(15));
    assert_just_after(closing, secs(15));
    assert_eq!((report.freed.len(), report.timed_out), (1, false));
    assert_eq!((warnings.count(KEEPING), warnings.count(GIVING_UP)), (1, 0));
}

#[test(paused, model = STORES)]
async fn closing_in_time_leaves_the_term_to_its_view(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, standby] = [(); 2].map(|()| fleet.keeper());
    spawn(keeper.election("a").lead(|hold| endless(hold, BATCH)));
    sleep(secs(1)).await;

    let (report, took) = timed(keeper.close_within(secs(3))).await;
    assert_just_after(took, secs(3));
    assert_eq!((report.unconfirmed.len(), report.timed_out), (1, true));
    assert_just_after(duration_of(standby.election("a").campaign()).await, secs(2));
}

/// The caller of `close` may own that guard, and would then wait for itself.
#[test(paused, model = STORES)]
async fn closing_waits_only_the_margin_for_the_guard_of_a_campaign(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, standby] = [(); 2].map(|()| fleet.keeper());
    let _guard = keeper.election("a").campaign().await.unwrap();

    let (report, took) = timed(keeper.close()).await;
    assert_just_after(took, secs(1));
    assert_eq!(report.unconfirmed, ["a"]);
    assert_within_the_lease(duration_of(standby.election("a").campaign()).await);
}

#[test(paused, model = STORES)]
async fn a_leader_whose_work_has_returned_keeps_its_term_for_its_view(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, standby] = [(); 2].map(|()| fleet.keeper());
    spawn(keeper.election("a").lead(async |hold| {
        stop_slowly(hold, BATCH);
        sleep(secs(1)).await;
        Ok::<_, Error>(())
    }));

    sleep(ms(500)).await;
    assert_just_after(duration_of(standby.election("a").campaign()).await, BATCH + ms(500));
}

#[derive(Clone, Copy, Debug)]
enum Interruption {
    Close,
    Resignation,
    CancelledRun,
}

#[test(paused, model = STORES)]
async fn a_forgotten_view_costs_a_lease(store: Store) {
    use Interruption::*;
    for interruption in [Close, Resignation, CancelledRun] {
        let fleet = Fleet::on(store);
        let warnings = Warnings::collect();
        let [keeper, standby] = [(); 2].map(|()| fleet.keeper());
        let election = keeper.election("a");

        let mut began = Instant::now();
        if let CancelledRun = interruption {
            let running = election.campaign().await.unwrap().run(|hold| endless(hold, FOR_EVER));
            timeout(secs(100), running).await.unwrap_err();
            began = Instant::now();
        } else {
            let candidacy = election.stand().unwrap();
            sleep(secs(100)).await;
            began += secs(100);
            stop_slowly(candidacy.hold().unwrap(), FOR_EVER);
            match interruption {
                Close => assert_eq!(keeper.close().await.unconfirmed, [""; 0]),
                _ => candidacy.resign().await.unwrap(),
            }
        }

        let _next = standby.election("a").campaign().await.unwrap();
        assert_within_the_lease(began.elapsed());
        assert_eq!(warnings.count(GIVING_UP), 1, "{interruption:?}");
    }
}

/// A session's timeout is shorter than this lease, so each heartbeat moves the deadline.
#[test(paused, model = STORES)]
async fn an_extended_hold_is_kept_for_its_whole_lease(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());
    let guard = keeper.mutex("a").lease(Lease::fixed(LEASE)).lock().await.unwrap();
    guard.extend(secs(200)).await.unwrap();

    timeout(secs(1), guard.run(|hold| endless(hold, secs(100))))
        .await
        .unwrap_err();
    assert_just_after(duration_of(other.mutex("a").lock()).await, secs(100));
}

#[test(paused, model = SESSION_STORES)]
async fn a_process_that_exits_after_closing_leaves_only_the_kept_lock_in_its_session(store: Store) {
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder());
    let other = fleet.keeper();
    let _kept = keeper.mutex("kept").lock().await.unwrap();
    let stopping = keeper.mutex("stopped").lock().await.unwrap();
    spawn(stopping.run(|_| pending::<Result<(), Error>>()));
    let awaited = other.mutex("awaited").lock().await.unwrap();
    let _waiter = locking(&keeper.mutex("awaited"));
    sleep(secs(1)).await;

    keeper.close().await;
    link.crash();
    awaited.unlock().await.unwrap();
    for name in ["stopped", "awaited"] {
        drop(other.mutex(name).try_lock().await.unwrap());
    }

    let took = duration_of(other.mutex("kept").lock()).await;
    assert!((LEASE * 2 / 3..LEASE + secs(3)).contains(&took), "{took:?}");
}

/// Returns a guard that would hand its hold off to the waiter, and the view of the guard that has handed it on.
async fn in_a_local_queue(keeper: &Keeper) -> (HoldView, MutexGuard, impl Future<Output = MutexGuard>) {
    let [first, second, third, fourth] =
        [(); 4].map(|()| locking(&keeper.mutex("a")).map(|locked| locked.unwrap().unwrap().0));
    first.await.unlock().await.unwrap();

    let guard = second.await;
    let earlier = guard.view();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::HandedOff);
    (earlier, third.await, fourth)
}

#[test(paused, model = STORES)]
async fn a_cancelled_run_does_not_hand_its_lock_off_while_its_view_exists(store: Store) {
    let fleet = Fleet::on(store);
    let keeper = fleet.keeper();
    let (_earlier, guard, waiter) = in_a_local_queue(&keeper).await;

    assert!(guard.run(|hold| endless(hold, BATCH)).now_or_never().is_none());
    assert_just_after(duration_of(waiter).await, BATCH);
}

#[test(paused, model = STORES)]
async fn a_cancelled_run_without_a_view_of_its_own_hands_its_lock_off(store: Store) {
    let fleet = Fleet::on(store);
    let keeper = fleet.keeper();
    let (_earlier, guard, waiter) = in_a_local_queue(&keeper).await;

    assert!(guard.run(|_| pending::<Result<(), Error>>()).now_or_never().is_none());
    assert_eq!(duration_of(waiter).await, Duration::ZERO);
}

#[test(paused, model = STORES)]
async fn work_that_has_returned_releases_its_lock_in_spite_of_a_view(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());
    let mutex = keeper.mutex("a");

    let _of_run = mutex.run(async |hold| Ok::<_, Error>(hold)).await.unwrap();
    other.mutex("a").try_lock().await.unwrap().unlock().await.unwrap();
    let _of_carry = mutex.carry(async |hold| Ok::<_, Error>(hold)).await.unwrap();
    drop(other.mutex("a").try_lock().await.unwrap());
}

#[test(paused, model = STORES)]
async fn work_that_panics_keeps_its_lock_for_its_view(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());
    let guard = keeper.mutex("a").lock().await.unwrap();

    let carried = spawn(guard.carry::<(), Error, _>(async |hold| {
        stop_slowly(hold, BATCH);
        panic!("no rows")
    }));
    assert!(carried.await.unwrap_err().is_panic());
    assert_just_after(duration_of(other.mutex("a").lock()).await, BATCH);
}

#[test(paused, model = STORES)]
async fn a_cancelled_inner_run_leaves_the_outer_guard_valid(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());
    let (scope, mutex) = (Scope::new(), keeper.mutex("a"));
    let outer = scope.lock(&mutex).await.unwrap();
    let inner = scope.lock(&mutex).await.unwrap();

    assert!(inner.run(|hold| endless(hold, BATCH)).now_or_never().is_none());
    sleep(secs(100)).await;
    assert_eq!(outer.state(), HoldState::Held);

    drop(outer);
    assert_just_after(duration_of(other.mutex("a").lock()).await, BATCH);
}

#[test(paused, model = STORES)]
async fn an_outer_run_that_returns_leaves_the_lock_to_a_cancelled_inner_one(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());
    let (scope, mutex) = (Scope::new(), keeper.mutex("a"));

    let outer = scope.lock(&mutex).await.unwrap().run(async |_| {
        let inner = scope.lock(&mutex).await?.run(|hold| endless(hold, BATCH));
        Ok::<_, Error>(timeout(secs(1), inner).await.is_err())
    });
    assert!(outer.await.unwrap());
    assert_just_after(duration_of(other.mutex("a").lock()).await, BATCH);
}

#[test(paused, model = STORES)]
async fn a_set_that_loses_one_lock_keeps_the_others_for_its_view(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());
    let guard = keeper.multi_lock(["a", "b"]).lock().await.unwrap();
    let view = guard.view();
    other.force_unlock("b").await.unwrap();

    assert_lost!(guard.run(|hold| endless(hold, BATCH)).await, LossReason::GoneOnServer);
    assert_eq!(view.state(), HoldState::Lost(LossReason::GoneOnServer));
    drop(view);
    assert_just_after(duration_of(other.mutex("a").lock()).await, BATCH);
}

#[test(paused, model = STORES)]
async fn closing_releases_a_guard_that_was_never_picked_up(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());
    let mutex = keeper.mutex("a").margin(ms(100));
    let guard = mutex.lock().await.unwrap();
    let mut forgotten = Box::pin(mutex.lock());
    assert!((&mut forgotten).now_or_never().is_none());
    guard.unlock().await.unwrap();
    sleep(ms(50)).await;

    assert_eq!(keeper.close().await.freed, ["a"]);
    drop(other.mutex("a").try_lock().await.unwrap());
}
