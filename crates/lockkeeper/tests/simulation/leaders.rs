//! Tests `Election::lead` on each store: lost terms, errors, and the ways in which it ends.

use std::assert_matches;
use std::cell::{Cell, RefCell};
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt;
use lockkeeper::simulation::{Fault, Matcher};
use lockkeeper::{Error, Keeper, Refusal};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{SteeredClock, Warnings, duration_of, ms, secs, soon, spawn};
use crate::winding_down::{assert_just_after, stop_slowly};

/// What only one leader may use at a time.
#[derive(Default)]
struct Desk {
    seat: Arc<tokio::sync::Mutex<()>>,
    /// `lead` catches a panic, so the work only notes an overlap.
    was_shared: Arc<AtomicBool>,
}

impl Desk {
    /// Starts a candidate whose work needs half a second to stop.
    fn candidate(&self, keeper: &Keeper) -> JoinHandle<Result<(), Error>> {
        let seat = Arc::clone(&self.seat);
        let was_shared = Arc::clone(&self.was_shared);
        spawn(keeper.election("jobs").margin(secs(2)).lead(async move |hold| {
            let seated = seat.try_lock();
            was_shared.fetch_or(seated.is_err(), Relaxed);
            stop_slowly(hold, ms(500));
            pending().await
        }))
    }

    /// Waits, and returns whether a leader is working. Asserts that there have never been two at once.
    async fn is_taken_after(&self, seconds: u64) -> bool {
        sleep(secs(seconds)).await;
        assert!(!self.was_shared.load(Relaxed), "two holders");
        self.seat.try_lock().is_err()
    }
}

#[test(paused, model = STORES)]
async fn leaders_outlast_outages_and_log_each_once(store: Store) {
    for fault in [Fault::RefuseConnection, Fault::Lose] {
        let fleet = Fleet::on(store);
        let desk = Desk::default();
        let warnings = Warnings::collect();
        let keepers = [(); 2].map(|()| fleet.keeper());
        let candidates = keepers.each_ref().map(|keeper| desk.candidate(keeper));

        // The first outage begins before either candidate leads, and the second costs the leader its lock.
        // Each of the two candidates logs each outage once.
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
            soon("the end", candidate).await.unwrap().unwrap();
        }
        assert!(!desk.is_taken_after(1).await);
    }
}

#[test(paused, model = STORES)]
async fn a_missing_permission_ends_only_a_candidate_that_was_never_served(store: Store) {
    let fleet = Fleet::on(store);
    let desk = Desk::default();
    let candidate = || desk.candidate(&fleet.keeper());
    let leader_and_standby = [candidate(), candidate()];
    assert!(desk.is_taken_after(1).await);

    let refusing = fleet.network.on(Matcher::any()).refuse(Refusal::Permission);
    let newcomer = soon("the error", candidate()).await.unwrap();
    assert_matches!(newcomer, Err(Error::Refused { .. }));
    assert!(!desk.is_taken_after(120).await);

    refusing.remove();
    assert!(desk.is_taken_after(40).await);
    assert!(!leader_and_standby.iter().any(JoinHandle::is_finished));
}

#[test(paused, model = STORES)]
async fn the_standby_leads_only_when_the_old_work_has_stopped(store: Store) {
    for (is_cancelled, is_closed) in [(false, true), (true, false), (true, true)] {
        let fleet = Fleet::on(store);
        let desk = Desk::default();
        let warnings = Warnings::collect();
        let [keeper, standby] = [(); 2].map(|()| fleet.keeper());
        let leader = desk.candidate(&keeper);
        assert!(desk.is_taken_after(1).await);

        if is_cancelled {
            leader.abort();
        }
        if is_closed {
            spawn(async move { keeper.close().await });
        }

        assert_just_after(duration_of(standby.election("jobs").campaign()).await, ms(500));
        assert_eq!(warnings.total(), 0);
    }
}

#[test(paused, model = STORES)]
async fn work_that_returns_because_its_term_is_lost_gets_another(store: Store) {
    let fleet = Fleet::on(store);
    let clock = SteeredClock::running();
    let terms = Cell::new(0);
    let keeper = fleet.process(Keeper::builder().clock(clock.clone())).1;
    let warnings = Warnings::collect();

    let leading = keeper.election("jobs").lead(async |hold| {
        terms.update(|count| count + 1);
        if terms.get() == 1 {
            // The clock jumps to the deadline, so the first term is lost when its work returns.
            clock.put_forward(hold.remaining());
            return Ok::<_, Error>(());
        }
        pending().await
    });
    timeout(secs(60), leading).await.unwrap_err();

    assert_eq!(terms.get(), 2);
    assert_eq!(warnings.count("has returned"), 0);
}

#[test(paused, model = STORES)]
async fn any_end_of_the_work_is_logged_and_followed_by_a_growing_pause(store: Store) {
    let fleet = Fleet::on(store);
    let warnings = Warnings::collect();
    let starts = RefCell::new(Vec::new());
    let keeper = fleet.keeper();

    let leading = keeper.election("jobs").lead(async |_hold| {
        starts.borrow_mut().push(Instant::now());
        let term = starts.borrow().len();
        match term {
            1 | 4 => anyhow::bail!("no route"),
            2 | 5 => panic!("no rows"),
            3 | 6 => {}
            7 => sleep(secs(10)).await,
            _ => pending().await,
        }
        Ok(())
    });
    timeout(secs(60), leading).await.unwrap_err();

    let mut pauses: Vec<_> = starts.borrow().windows(2).map(|pair| pair[1] - pair[0]).collect();
    // The pauses double from one second up to ten, and each is shortened at random by up to half.
    // The seventh term lasted for ten seconds, which resets the pause.
    pauses[6] -= secs(10);
    for (pause, longest) in pauses.iter().zip([1, 2, 4, 8, 10, 10, 1].map(secs)) {
        assert!((longest / 2..longest + ms(100)).contains(pause), "{pauses:?}");
    }

    assert_eq!(warnings.count("no route"), 2);
    assert_eq!(warnings.count("it panicked: no rows"), 2);
    assert_eq!(warnings.count("has returned"), 3);
    assert_eq!(warnings.total(), 7);
}

#[test(paused, model = STORES)]
async fn the_standby_takes_over_from_failed_work_when_its_tasks_have_stopped(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, standby] = [(); 2].map(|()| fleet.keeper());
    spawn(keeper.election("jobs").lead::<Error, _>(async |hold| {
        stop_slowly(hold, ms(300));
        sleep(secs(2)).await;
        panic!("no rows")
    }));

    // The work panics a second later, and its task needs another 300 ms to stop.
    sleep(secs(1)).await;
    assert_just_after(duration_of(standby.election("jobs").campaign()).await, ms(1_300));
}

#[test(paused)]
async fn a_panic_while_the_work_is_cancelled_ends_no_loop() {
    struct PanicOnDrop;
    impl Drop for PanicOnDrop {
        fn drop(&mut self) {
            panic!("not committed");
        }
    }

    let keeper = Keeper::embedded();
    let warnings = Warnings::collect();
    let leading = spawn(keeper.election("jobs").max_hold(secs(5)).lead(async |_hold| {
        let _transaction = PanicOnDrop;
        pending::<Result<(), Error>>().await
    }));

    // `max_hold` has cancelled two terms by then.
    sleep(secs(12)).await;
    assert_eq!(warnings.count("not committed"), 2);

    keeper.close().await;
    leading.await.unwrap().unwrap();
}

/// On another thread, a call inside the work can fail with `Closed` before the work is cancelled.
#[test(paused)]
async fn work_that_fails_because_the_keeper_is_closing_ends_the_loop_cleanly() {
    let keeper = Keeper::embedded();
    let warnings = Warnings::collect();
    let seen = Cell::new(None);

    let leading = keeper.election("jobs").lead(async |_hold| {
        // One poll begins the close, which has no report yet.
        let report = keeper.close().now_or_never();
        let locked = keeper.mutex("row").lock().await.map(drop);
        seen.set(Some((report, locked.clone())));
        locked
    });
    soon("the end", leading).await.unwrap();

    assert_matches!(seen.take(), Some((None, Err(Error::Closed))));
    assert_eq!(warnings.total(), 0);
}
