//! A hold that ends without an unlock stays on the server while its work is stopping.
//!
//! The keeper takes the work for running as long as a guard or a view of the hold exists. The *margin* is how long it
//! waits for that after a loss, and how long `close` waits. `known_work.rs` covers work that needs longer.

use std::future::pending;
use std::time::Duration;

use lockkeeper::{Error, HoldState, HoldView, Keeper, Layout, Lease, LossReason, Unlocked};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{
    SimulatedRedis, WallClock, acquires, duration_of, locking, ms, secs, spawn, timed, within_an_hour,
};

const MARGIN: Duration = secs(2);

/// Starts work in a task of its own, which needs `time_to_stop` once its hold is lost.
pub(crate) fn stop_slowly(hold: impl Into<HoldView<()>>, time_to_stop: Duration) {
    let hold = hold.into();
    spawn(async move {
        hold.lost().await;
        sleep(time_to_stop).await;
        drop(hold);
    });
}

#[track_caller]
pub(crate) fn assert_just_after(took: Duration, expected: Duration) {
    assert!(took >= expected, "two holders: {took:?} instead of {expected:?}");
    assert!(took < expected + ms(100), "{took:?} instead of {expected:?}");
}

#[derive(Clone, Copy, Debug)]
enum Closing {
    Awaited,
    Cancelled,
    TimedOut,
}

#[test(paused, model = STORES)]
async fn closing_releases_each_lock_when_its_work_has_stopped(store: Store) {
    for closing in [Closing::Awaited, Closing::Cancelled, Closing::TimedOut] {
        let fleet = Fleet::on(store);
        let [keeper, standby] = [(); 2].map(|()| fleet.keeper());

        let mut waiters = Vec::new();
        for (name, time_to_stop) in [("a", secs(5)), ("b", ms(500)), ("c", secs(15)), ("d", ms(0))] {
            let guard = keeper.mutex(name).margin(MARGIN).lock().await.unwrap();
            spawn(guard.run(async move |hold| {
                stop_slowly(hold, time_to_stop);
                pending::<Result<(), Error>>().await
            }));
            waiters.push((locking(&standby.mutex(name)), time_to_stop));
        }
        sleep(secs(1)).await;

        let began = Instant::now();
        match closing {
            Closing::Awaited => {
                assert_eq!(keeper.close().await.freed, ["b", "d"]);
                assert_just_after(began.elapsed(), MARGIN);
            }
            Closing::Cancelled => assert!(timeout(ms(100), keeper.close()).await.is_err()),
            // Only the work of "d" has stopped within this time.
            Closing::TimedOut => assert_eq!(keeper.close_within(ms(100)).await.unconfirmed, ["a", "b", "c"]),
        }

        drop(keeper);
        for (waiter, expected) in waiters {
            let (_, granted_at) = waiter.await.unwrap().unwrap();
            assert_just_after(granted_at - began, expected);
        }
    }
}

#[test(paused, model = STORES)]
async fn closing_waits_for_a_guard_with_a_long_margin(store: Store) {
    let fleet = Fleet::on(store);
    let keeper = fleet.keeper();
    let mutex = keeper.mutex("a").lease(Lease::renewed(secs(40))).margin(secs(12));
    let guard = mutex.lock().await.unwrap();
    let margin = guard.view().margin();

    let (report, took) = timed(keeper.close()).await;
    assert_eq!(report.unconfirmed, ["a"]);
    assert!(!report.timed_out);
    assert_just_after(took, margin);
}

/// `max_hold` ends the hold after 5 s, and the keeper closes 500 ms later. The other process must still wait for the
/// whole margin, because the guard lives on.
///
/// The local waiter replaces the lost hold in the keeper's wait queue. `close` must wait for that hold even so.
#[test(paused, model = STORES)]
async fn closing_leaves_a_lost_hold_the_rest_of_its_margin(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, standby] = [(); 2].map(|()| fleet.keeper());
    let guard = keeper.mutex("a").margin(MARGIN).max_hold(secs(5)).lock().await.unwrap();
    let _local = locking(&keeper.mutex("a"));
    let remote = locking(&standby.mutex("a"));

    guard.lost().await;
    let lost = Instant::now();
    sleep(ms(500)).await;
    keeper.close().await;

    let (_, granted_at) = remote.await.unwrap().unwrap();
    assert_just_after(granted_at - lost, MARGIN);
}

#[test(paused, model = STORES)]
async fn a_downgrade_does_not_cut_the_wait_short(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, standby] = [(); 2].map(|()| fleet.keeper());
    let guard = keeper.rwlock("a").write().await.unwrap();
    stop_slowly(guard.view(), ms(500));

    keeper.close_within(Duration::ZERO).await;
    assert_lost!(guard.downgrade().await, LossReason::KeeperClosed);
    assert_just_after(duration_of(standby.rwlock("a").write()).await, ms(500));
}

#[test(paused, model = STORES)]
async fn the_view_of_a_released_guard_says_so(store: Store) {
    let fleet = Fleet::on(store);
    let keeper = fleet.keeper();

    // Three callers get the lock in turn. The first two unlock, and the keeper closes under the third.
    let mut views = Vec::new();
    let mut ends = Vec::new();
    for caller in [(); 3].map(|()| locking(&keeper.mutex("a"))) {
        let guard = caller.await.unwrap().unwrap().0;
        views.push(guard.view());
        if views.len() < 3 {
            ends.push(guard.unlock().await.unwrap());
        } else {
            keeper.close().await;
        }
    }

    // The first hold began without waiters, so it is not handed off.
    assert_eq!(ends, [Unlocked::Freed, Unlocked::HandedOff]);
    let reasons = [LossReason::Released, LossReason::Released, LossReason::KeeperClosed];
    assert_eq!(
        views.iter().map(HoldView::state).collect::<Vec<_>>(),
        reasons.map(HoldState::Lost)
    );
}

#[test(paused, model = STORES)]
async fn a_job_whose_loop_is_dropped_gets_time_to_stop(store: Store) {
    let fleet = Fleet::on(store);
    let clock = WallClock::at("2027-01-10 09:00:59");
    let [keeper, standby] = [(); 2].map(|()| fleet.process(Keeper::builder().clock(clock.clone())).1);

    let repeating = keeper.job("job").once_per(secs(60)).repeat(async |run| {
        stop_slowly(run.hold().clone(), ms(500));
        pending::<Result<(), Error>>().await
    });

    assert!(timeout(secs(5), repeating).await.is_err());
    assert_just_after(duration_of(standby.mutex("job").lock()).await, ms(500));
}

#[test(paused)]
async fn the_view_of_a_set_reports_a_loss_after_its_other_locks_are_released() {
    let keeper = Keeper::embedded();
    let guard = keeper.multi_lock(["a", "b"]).lock().await.unwrap();
    let view = guard.view();

    keeper.force_unlock("b").await.unwrap();
    guard.lost().await;
    drop(guard);

    assert_eq!(within_an_hour(view.lost()).await, LossReason::GoneOnServer);
    assert_eq!(view.state(), HoldState::Lost(LossReason::GoneOnServer));
}

/// The keeper closes during each request of a standby's call in turn.
#[test(paused, model = STORES)]
async fn closing_is_quick_whichever_request_is_in_flight(store: Store) {
    for delay in (0..30).map(ms) {
        let fleet = Fleet::on(store);
        let clock = WallClock::at("2027-01-10 09:00:00");
        let [holder, standby] = [(); 2].map(|()| fleet.process(Keeper::builder().clock(clock.clone())).1);
        let _guard = holder.mutex("job").lock().await.unwrap();

        let repeating = spawn(
            standby
                .job("job")
                .once_per(secs(60))
                .repeat(async |_| Ok::<_, Error>(())),
        );

        sleep(delay).await;
        let ((_, result), took) = timed(async { tokio::join!(standby.close(), repeating) }).await;

        result.unwrap().unwrap();
        assert!(took < ms(300), "{took:?} after {delay:?}");
    }
}

/// A semaphore makes attempts for several waiters at once. Each of their replies is the late one in turn.
#[test(paused)]
async fn closing_is_quick_whichever_attempt_for_permits_is_in_flight() {
    for late in 1..=8 {
        let redis = SimulatedRedis::new(Layout::Redisson);
        let all = redis
            .client()
            .semaphore("a")
            .permits(20)
            .acquire_many(20)
            .await
            .unwrap();

        let client = redis.client();
        for _ in 0..20 {
            let semaphore = client.semaphore("a");
            spawn(async move { semaphore.run(|_| pending::<Result<(), Error>>()).await });
        }
        sleep(ms(100)).await;

        let reply = client.link.on(acquires("a")).nth(late).delay_replies(ms(100));
        drop(all);
        reply.fired().await;
        sleep(ms(20)).await;

        let took = duration_of(client.close()).await;
        assert!(took < ms(300), "{took:?} with reply {late}");
    }
}
