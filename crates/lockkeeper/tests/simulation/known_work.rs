//! A healthy hold is renewed while its guard or a view exists, but for at most five minutes once its work must stop.

use std::assert_matches;
use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockkeeper::{Error, HoldState, HoldView, JobRun, Keeper, Lease, LossReason, MutexGuard, Scope, Unlocked};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::fleet::{Fleet, SESSION_STORES, STORES, Store};
use crate::fixture::{Warnings, duration_of, hourly, locking, ms, secs, spawn, timed};
use crate::winding_down::{assert_just_after, stop_slowly};

const LEASE: Duration = secs(30);
const BATCH: Duration = secs(5);
const LONG_BATCH: Duration = secs(45);
const LONGEST: Duration = secs(300);
const MARGIN: Duration = secs(1);
const FOR_EVER: Duration = secs(3_600);

const KEEPING: &str = "keeping a lock until its work stops";
const GIVING_UP: &str = "whose work has not stopped in time";

/// Work that never returns, and starts a task which needs `time_to_stop` once it is told to.
async fn endless(hold: impl Into<HoldView<()>>, time_to_stop: Duration) -> Result<(), Error> {
    stop_slowly(hold, time_to_stop);
    pending().await
}

/// Stands for a thread that keeps its view for `length`, and never looks at it.
fn work_blindly(hold: impl Into<HoldView<()>>, length: Duration) -> JoinHandle<()> {
    let hold = hold.into();
    spawn(async move {
        sleep(length).await;
        drop(hold);
    })
}

/// Asserts that a wait has ended with a lease, which was renewed at most a third of it earlier.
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
    assert_just_after(
        took + duration_of(standby.election("a").campaign()).await,
        LONGEST + MARGIN,
    );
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
async fn a_forgotten_view_costs_five_minutes_but_no_caller_waits_that_long(store: Store) {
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
                Close => assert_eq!(keeper.close().await.unconfirmed, ["a"]),
                _ => assert_matches!(candidacy.resign().await, Err(Error::ReleaseUnconfirmed { .. })),
            }
            assert_within_the_lease(began.elapsed());
        }

        let _next = standby.election("a").campaign().await.unwrap();
        assert_just_after(began.elapsed(), LONGEST + MARGIN);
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
async fn work_that_has_succeeded_releases_its_lock_in_spite_of_a_view(store: Store) {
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

/// Where a program puts a timeout of two seconds on work that cannot be cancelled.
#[derive(Clone, Copy, Debug)]
enum Timeout {
    InsideRun,
    InsideCarry,
    InsideJob,
    AroundRun,
    AroundGuard,
}

#[test(paused, model = STORES)]
async fn no_timeout_takes_the_lock_from_blocking_work(store: Store) {
    use Timeout::*;
    for place in [InsideRun, InsideCarry, InsideJob, AroundRun, AroundGuard] {
        let fleet = Fleet::on(store);
        let warnings = Warnings::collect();
        let [keeper, other] = [(); 2].map(|()| fleet.keeper());
        let mutex = keeper.mutex("a");
        let work = async |hold: HoldView| anyhow::Ok(work_blindly(hold, LONG_BATCH).await?);
        let limited = async move |hold| timeout(secs(2), work(hold)).await?;

        let has_failed = match place {
            InsideRun => mutex.run(limited).await.is_err(),
            InsideCarry => mutex.carry(limited).await.is_err(),
            InsideJob => hourly(&keeper, "a")
                .run(|run| limited(run.hold().clone()))
                .await
                .is_err(),
            AroundRun => timeout(secs(2), mutex.lock().await.unwrap().run(work)).await.is_err(),
            AroundGuard => {
                let guard = mutex.lock().await.unwrap();
                timeout(secs(2), async move { work(guard.view()).await }).await.is_err()
            }
        };

        assert!(has_failed, "{place:?}");
        assert_just_after(duration_of(other.mutex("a").lock()).await, LONG_BATCH - secs(2));
        assert_eq!((warnings.count(KEEPING), warnings.total()), (1, 1), "{place:?}");
    }
}

/// On Redis, such a hold has only a part of its lease until its first renewal.
#[test(paused, model = STORES)]
async fn a_run_that_is_cancelled_right_after_a_hand_off_keeps_its_lock(store: Store) {
    let fleet = Fleet::on(store);
    let [first, second, third] = [(); 3].map(|()| fleet.keeper());
    let guard = first.mutex("a").lock().await.unwrap();
    let waiter = locking(&second.mutex("a"));
    sleep(secs(1)).await;
    drop(guard);

    let (guard, _) = waiter.await.unwrap().unwrap();
    assert!(guard.run(|hold| endless(hold, LONG_BATCH)).now_or_never().is_none());

    // After a hand-off, Redis yields to other libraries for a tenth of a second.
    let took = duration_of(third.mutex("a").lock()).await;
    assert!((LONG_BATCH..LONG_BATCH + ms(200)).contains(&took), "{took:?}");
}

#[test(paused, model = STORES)]
async fn a_closed_keeper_renews_for_a_view(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());
    spawn(
        keeper
            .mutex("a")
            .lock()
            .await
            .unwrap()
            .run(|hold| endless(hold, secs(100))),
    );
    sleep(secs(1)).await;

    let closing = duration_of(keeper.close()).await;
    assert_just_after(closing, MARGIN);
    drop(keeper);

    assert_just_after(duration_of(other.mutex("a").lock()).await, secs(100) - closing);
}

#[test(paused, model = STORES)]
async fn a_dropped_guard_hands_nothing_off_under_its_view(store: Store) {
    let fleet = Fleet::on(store);
    let keeper = fleet.keeper();
    let (_earlier, guard, waiter) = in_a_local_queue(&keeper).await;
    let view = guard.view();

    drop(guard);

    assert_eq!(view.state(), HoldState::Lost(LossReason::Released));
    work_blindly(view, LONG_BATCH);
    assert_just_after(duration_of(waiter).await, LONG_BATCH);
}

#[test(paused, model = STORES)]
async fn a_try_right_after_the_last_view_finds_the_lock_free(store: Store) {
    let fleet = Fleet::on(store);
    let mutex = fleet.keeper().mutex("a");
    let guard = mutex.lock().await.unwrap();
    let view = guard.view();

    drop((guard, view));

    drop(mutex.try_lock().await.unwrap());
}

#[test(paused, model = STORES)]
async fn a_watcher_gets_no_alarm_when_the_work_is_done(store: Store) {
    let fleet = Fleet::on(store);
    let warnings = Warnings::collect();
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());

    let guard = keeper.mutex("dropped").lock().await.unwrap();
    let mut watchers = vec![spawn(guard.lost()), spawn(guard.view().lost())];
    drop(guard);
    let guard = keeper.mutex("unlocked").lock().await.unwrap();
    let mut views = vec![guard.view()];
    guard.unlock().await.unwrap();
    views.push(keeper.mutex("ok").run(async |hold| Ok::<_, Error>(hold)).await.unwrap());
    watchers.extend(views.iter().map(|view| spawn(view.lost())));

    drop(other.mutex("dropped").try_lock().await.unwrap());
    sleep(FOR_EVER).await;
    assert!(!watchers.iter().any(JoinHandle::is_finished));
    assert_eq!(warnings.total(), 0);
}

/// Fails after it has started a worker, which keeps a view for `kept` if that is set. Sends the worker's watcher.
async fn fail_with_worker(
    hold: impl Into<HoldView<()>>,
    kept: Option<Duration>,
    to: oneshot::Sender<BoxFuture<'static, LossReason>>,
) -> Result<(), Error> {
    let hold = hold.into();
    assert!(to.send(hold.lost().boxed()).is_ok());
    kept.map(|kept| work_blindly(hold, kept));
    Err(Error::Closed)
}

/// The watcher is polled only after the release, which it must not delay.
#[test(paused, model = STORES)]
async fn an_error_tells_the_watchers(store: Store) {
    for (call, kept) in ["run", "carry", "job", "set"]
        .map(|call| [(call, None), (call, Some(ms(500)))])
        .concat()
    {
        let fleet = Fleet::on(store);
        let warnings = Warnings::collect();
        let [keeper, other] = [(); 2].map(|()| fleet.keeper());
        let (to, watcher) = oneshot::channel();

        let has_failed = match call {
            "run" => (keeper.mutex("a").run(|hold| fail_with_worker(hold, kept, to)).await).is_err(),
            "carry" => (keeper.mutex("a").carry(|hold| fail_with_worker(hold, kept, to)).await).is_err(),
            "job" => {
                let work = |run: JobRun| fail_with_worker(run.hold().clone(), kept, to);
                hourly(&keeper, "a").run(work).await.is_err()
            }
            _ => {
                let set = keeper.multi_lock(["a", "b"]);
                set.run(|hold| fail_with_worker(hold, kept, to)).await.is_err()
            }
        };

        assert!(has_failed);
        match kept {
            Some(kept) => assert_just_after(duration_of(other.mutex("a").lock()).await, kept),
            None => drop(other.mutex("a").try_lock().await.unwrap()),
        }
        let reason = watcher.await.unwrap().now_or_never();
        assert_eq!(reason.as_ref().map(LossReason::as_str), Some("work_failed"), "{call}");
        assert_eq!(warnings.total(), 0);
    }
}

#[test(paused, model = STORES)]
async fn an_error_tells_the_watcher_although_a_local_caller_waits(store: Store) {
    let fleet = Fleet::on(store);
    let keeper = fleet.keeper();
    let (earlier, guard, waiter) = in_a_local_queue(&keeper).await;
    let (to, watcher) = oneshot::channel();

    guard.run(|hold| fail_with_worker(hold, None, to)).await.unwrap_err();

    assert_just_after(duration_of(waiter).await, Duration::ZERO);
    assert!(watcher.await.unwrap().now_or_never().is_some());
    assert_eq!(earlier.lost().now_or_never(), None);
}

#[test(paused, model = STORES)]
async fn a_dropped_guard_tells_the_worker_that_has_its_view(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());
    let guard = keeper.mutex("a").lock().await.unwrap();
    let watcher = guard.lost();
    stop_slowly(guard.view(), BATCH);

    drop(guard);

    assert_eq!(keeper.stats().held, 1);
    assert_just_after(duration_of(other.mutex("a").lock()).await, BATCH);
    assert_eq!(keeper.stats().held, 0);
    assert_eq!(watcher.now_or_never(), Some(LossReason::Released));
}

#[test(paused, model = STORES)]
async fn a_view_keeps_no_lock_that_has_really_ended(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());

    for (mutex, end) in [
        (keeper.mutex("fixed").lease(Lease::fixed(LEASE)), LEASE),
        (keeper.mutex("limited").max_hold(secs(60)), secs(60) + MARGIN),
        (keeper.mutex("forgotten"), LONGEST + MARGIN),
    ] {
        let view = mutex.lock().await.unwrap().view();

        let took = duration_of(other.mutex(view.name()).lock()).await;

        assert!((end - MARGIN..end + ms(100)).contains(&took), "{view:?}: {took:?}");
    }
}

#[test(paused, model = STORES)]
async fn an_outer_unlock_leaves_the_lock_to_the_view_of_a_failed_inner_run(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());
    let (scope, mutex) = (Scope::new(), keeper.mutex("a"));
    let outer = scope.lock(&mutex).await.unwrap();

    let inner = scope.lock(&mutex).await.unwrap().run(async |hold| {
        work_blindly(hold, BATCH);
        Err::<(), _>(Error::Closed)
    });
    inner.await.unwrap_err();

    assert_eq!(outer.unlock().await.unwrap(), Unlocked::StillHeld);
    assert_just_after(duration_of(other.mutex("a").lock()).await, BATCH);
}

#[test(paused, model = STORES)]
async fn a_leader_that_is_cut_off_starts_no_work_but_keeps_its_term(store: Store) {
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder());
    let mut candidacy = keeper.election("a").stand().unwrap();
    let term = candidacy.changed().await.unwrap();

    link.partition();
    sleep(LEASE / 2 + secs(1)).await;
    assert!(!candidacy.is_leader() && candidacy.hold().is_none());
    assert_eq!(candidacy.term(), term);

    link.heal();
    timeout(secs(10), candidacy.changed()).await.unwrap_err();
    assert!(candidacy.is_leader());
}
