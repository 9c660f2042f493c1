//! Tests `Election::lead` on each store: lost terms, errors, and the ways in which it ends.

use std::future::pending;
use std::sync::Arc;

use futures_util::FutureExt;
use lockkeeper::simulation::{Fault, Matcher};
use lockkeeper::{Error, Keeper, Refusal};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{SteeredClock, Warnings, ms, secs, soon, spawn, timed};
use crate::winding_down::{assert_just_after, stop_slowly};

/// What only one leader may use at a time.
#[derive(Default)]
struct Desk(Arc<tokio::sync::Mutex<()>>);

impl Desk {
    /// Starts a candidate whose work needs half a second to stop.
    fn candidate(&self, keeper: &Keeper) -> JoinHandle<Result<(), Error>> {
        let desk = Arc::clone(&self.0);
        spawn(keeper.election("jobs").margin(secs(2)).lead(async move |hold| {
            let _seated = desk.try_lock().expect("two holders");
            stop_slowly(hold, ms(500));
            pending().await
        }))
    }

    async fn is_taken_after(&self, seconds: u64) -> bool {
        sleep(secs(seconds)).await;
        self.0.try_lock().is_err()
    }
}

#[test(paused, model = STORES)]
async fn leaders_outlast_outages_and_log_each_once(store: Store) {
    for fault in [Fault::RefuseConnection, Fault::Lose] {
        let (fleet, desk, warnings) = (Fleet::on(store, 1), Desk::default(), Warnings::collect());
        let keepers = [(); 2].map(|()| fleet.process(Keeper::builder()).1);
        let candidates = keepers.each_ref().map(|keeper| desk.candidate(keeper));
        for earlier_outages in 0..2 {
            let outage = fleet.network.on(Matcher::any()).inject(fault);
            assert!(!desk.is_taken_after(28).await);
            assert_eq!(warnings.count("lock lost"), earlier_outages);
            assert!(!desk.is_taken_after(120).await);
            assert_eq!(warnings.count("; retrying"), 2 * (earlier_outages + 1), "{fault:?}");
            outage.remove();
            assert!(desk.is_taken_after(40).await);
        }
        for (keeper, candidate) in keepers.iter().zip(candidates) {
            keeper.close().await;
            assert_eq!(soon("the end", candidate).await.unwrap(), Ok(()));
            assert_eq!(desk.candidate(keeper).await.unwrap(), Ok(()));
        }
    }
}

#[test(paused, model = STORES)]
async fn a_missing_permission_ends_only_a_candidate_that_was_never_served(store: Store) {
    let (fleet, desk) = (Fleet::on(store, 1), Desk::default());
    let candidate = || desk.candidate(&fleet.process(Keeper::builder()).1);
    let leader_and_standby = [candidate(), candidate()];
    assert!(desk.is_taken_after(1).await);
    let refusing = fleet.network.on(Matcher::any()).refuse(Refusal::Permission);
    let newcomer = soon("the error", candidate()).await.unwrap();
    assert!(matches!(newcomer, Err(Error::Refused { .. })), "{newcomer:?}");
    assert!(!desk.is_taken_after(120).await);
    refusing.remove();
    assert!(desk.is_taken_after(40).await);
    assert!(!leader_and_standby.iter().any(JoinHandle::is_finished));
}

#[test(paused, model = STORES)]
async fn the_standby_leads_only_when_the_old_work_has_stopped(store: Store) {
    for (is_cancelled, is_closed) in [(false, true), (true, false), (true, true)] {
        let (fleet, desk, warnings) = (Fleet::on(store, 1), Desk::default(), Warnings::collect());
        let [keeper, standby] = [(); 2].map(|()| fleet.process(Keeper::builder()).1);
        let leader = desk.candidate(&keeper);
        assert!(desk.is_taken_after(1).await);
        if is_cancelled {
            leader.abort();
        }
        if is_closed {
            spawn(async move { keeper.close().await });
        }
        assert_just_after(timed(standby.election("jobs").campaign()).await.1, ms(500));
        assert_eq!(warnings.count(""), 0);
    }
}

#[test(paused, model = STORES)]
async fn work_that_returns_because_its_term_is_lost_gets_another(store: Store) {
    let (fleet, clock, mut terms) = (Fleet::on(store, 1), SteeredClock::running(), 0);
    let keeper = fleet.process(Keeper::builder().clock(clock.clone())).1;
    let leading = keeper.election("jobs").lead(async |hold| {
        terms += 1;
        if terms == 1 {
            clock.put_forward(hold.remaining());
        }
        Ok::<_, Error>(())
    });
    assert_eq!((timed(leading).await.0, terms), (Ok(()), 2));
}

/// On another thread, a call inside the work can fail with `Closed` before the work is cancelled.
#[test(paused)]
async fn work_that_fails_because_the_keeper_is_closing_ends_the_loop_cleanly() {
    let keeper = Keeper::embedded();
    let leading = keeper.election("jobs").lead(async |_hold| {
        assert!(keeper.close().now_or_never().is_none());
        keeper.mutex("row").lock().await.map(drop)
    });
    assert_eq!(leading.await, Ok(()));
}
