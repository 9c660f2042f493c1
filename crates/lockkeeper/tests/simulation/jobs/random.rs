//! Replicas with skewed clocks call a job on one schedule, under random faults. The result of each call is checked
//! against the guarantees of jobs.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use lockkeeper::simulation::valid_holds;
use lockkeeper::{HoldState, HoldView, JobRun, Lease, Token};
use lockkeeper_testkit::{first_seed, repetitions, run_length};
use tokio::time::{Instant, sleep_until, timeout};

use super::*;
use crate::fixture::hour;

const PERIOD: Duration = secs(20);
const LEASE: Duration = secs(6);
const REPLICAS: usize = 4;

/// The periods with faults. Two more follow without any.
const FAULTY_PERIODS: u32 = 6;

/// What has happened so far, by the numbers of the periods.
#[derive(Default)]
struct History {
    is_at_most_once: bool,
    /// The work that is running. It keeps its view to its end, even if its call is cancelled.
    holders: Vec<Weak<HoldView>>,
    last_token: Option<Token>,
    started: BTreeSet<u32>,
    /// The periods whose work has returned `Ok` under the lock.
    succeeded: BTreeSet<u32>,
    /// The period of each call that has begun and has not skipped its work so far. With `at_most_once`, such a call may
    /// have written the mark without a start.
    unskipped: Vec<u32>,
    /// The highest period whose run has ended with `Ok`, and so has written its mark under the lock.
    recorded: Option<u32>,
    /// The highest period that a call has skipped. Its mark may be that of a run that is only about to start, or may
    /// have arrived after its writer lost the lock. So it binds only the calls that begin later.
    skipped: Option<u32>,
}

impl History {
    /// Notes that work starts, and asserts that it may.
    fn start(&mut self, period: u32, hold: &Arc<HoldView>) {
        self.holders
            .retain(|other| other.upgrade().is_some_and(|other| !valid_holds(&other).is_empty()));
        assert!(self.holders.is_empty(), "two runs at once in period {period}");

        assert!(
            self.last_token.replace(hold.token()) < Some(hold.token()),
            "a token fell"
        );
        assert!(
            self.recorded < Some(period),
            "period {period} ran again after it was recorded"
        );
        let is_repeat = self.started.last() >= Some(&period);
        assert!(!(self.is_at_most_once && is_repeat), "period {period} started twice");

        self.holders.push(Arc::downgrade(hold));
        self.started.insert(period);
    }

    /// Notes that a call has skipped its work, and asserts that another call may have marked the period.
    fn skip(&mut self, period: u32) {
        let own_call = self.unskipped.iter().position(|other| *other == period);
        self.unskipped.remove(own_call.unwrap());

        let may_be_marked = self.is_at_most_once && self.unskipped.contains(&period);
        let is_justified = self.succeeded.contains(&period) || may_be_marked;
        assert!(is_justified, "period {period} was skipped without a run");
        self.skipped = self.skipped.max(Some(period));
    }
}

/// Why a call has failed.
#[derive(Debug)]
enum RunError {
    Work,
    Library(Error),
}

impl From<Error> for RunError {
    fn from(error: Error) -> Self {
        Self::Library(error)
    }
}

fn due_time(period: u32) -> std::time::SystemTime {
    hour(0) + PERIOD * period
}

/// Some runs take longer than the period, but only while there are faults.
fn random_work_length(is_faulty: bool) -> Duration {
    let longest_ms = [30_000, 2_000, 20];
    let choices = if is_faulty { 0..3 } else { 1..3 };
    ms(fastrand::u64(..longest_ms[fastrand::usize(choices)]))
}

/// Calls the job once for `period`. While there are faults, its work may fail and the call may be cancelled.
async fn call(replica: &Replica, history: &RefCell<History>, period: u32) {
    let is_faulty = period < FAULTY_PERIODS;
    let mut job = replica.keeper.job("job").once_per(PERIOD).lease(Lease::renewed(LEASE));
    if history.borrow().is_at_most_once {
        job = job.at_most_once();
    }

    history.borrow_mut().unskipped.push(period);
    let job = job.due(due_time(period));
    let skipped_before = history.borrow().skipped;

    let work = async |run: JobRun| {
        let hold = run.hold();
        assert_eq!(run.due(), due_time(period));
        assert!(skipped_before < Some(period), "period {period} ran after a skip");
        let (view, length) = (Arc::new(hold.clone()), random_work_length(is_faulty));
        history.borrow_mut().start(period, &view);

        spawn(sleep(length).map(|()| drop(view))).await.unwrap();
        if is_faulty && fastrand::u8(..4) == 0 {
            return Err(RunError::Work);
        }

        if !matches!(hold.state(), HoldState::Lost(_)) {
            history.borrow_mut().succeeded.insert(period);
        }
        Ok(())
    };

    let is_cancelled = is_faulty && fastrand::u8(..4) == 0;
    let time_allowed = if is_cancelled {
        ms(fastrand::u64(..2_100))
    } else {
        secs(600)
    };

    let Ok(result) = timeout(time_allowed, job.run(work)).await else {
        assert!(is_cancelled, "a call of period {period} hangs");
        return;
    };

    match result {
        Ok(None) => history.borrow_mut().skip(period),
        Ok(Some(())) => {
            let mut history = history.borrow_mut();
            history.recorded = history.recorded.max(Some(period));
        }
        // The mark is of a later period, for which there must have been a call.
        Err(RunError::Library(Error::Superseded { due, mark, .. })) => {
            assert!(mark > due);
            assert!(history.borrow().unskipped.iter().any(|other| due_time(*other) == mark));
        }
        Err(error) => assert!(is_faulty, "period {period} failed without a fault: {error:?}"),
    }
}

/// Starts a process for each period, as cron does. Some of them crash.
async fn follow_schedule(fleet: &Fleet, history: &RefCell<History>, began: Instant) {
    // A clock may be wrong by more than a period.
    let largest_skew_ms = [30_000, 1_000, 3][fastrand::usize(..3)];
    let skew = ms(fastrand::u64(..largest_skew_ms));

    let calls = (0..FAULTY_PERIODS + 2).map(async |period| {
        // The faults have ended, and their calls too, when the last periods begin.
        let pause = if period < FAULTY_PERIODS {
            Duration::ZERO
        } else {
            secs(150)
        };
        sleep_until(began + PERIOD * period + skew + pause).await;

        let replica = fleet.replica();
        let crashes = period < FAULTY_PERIODS && fastrand::u8(..6) == 0;
        tokio::select! {
            biased;
            () = call(&replica, history, period) => {}
            () = sleep(ms(fastrand::u64(..3_000))), if crashes => replica.link.crash(),
        }
    });
    join_all(calls).await;
}

/// Strikes a random share of the messages during the faulty periods.
pub(super) fn inject_random_faults(fleet: &Fleet) {
    let one_in = fastrand::u8(3..30);
    fleet.network.keep_log(false);

    fleet.network.choose(move |call| {
        let delay = ms(fastrand::u64(..8_000));
        let faults = [
            Fault::Lose,
            Fault::LoseReply,
            Fault::DelayRequest(delay),
            Fault::DelayReply(delay),
            Fault::ResetAfterRequest,
            Fault::ResetInsteadOfReply,
            Fault::RefuseConnection,
        ];
        let strikes = || call.at < PERIOD * FAULTY_PERIODS && fastrand::u8(..one_in) == 0;
        fastrand::choice(faults).filter(|_| strikes())
    });
}

/// `LOCKKEEPER_JOB_RUNS` sets the number of seeds.
#[test(paused, model = STORES)]
async fn jobs_keep_their_promises_under_random_faults(store: Store) {
    let first = first_seed();
    for seed in (0..run_length("LOCKKEEPER_JOB_RUNS", repetitions(30))).map(|run| first.wrapping_add(run)) {
        note!("LOCKKEEPER_SEED={seed}");
        let fleet = Fleet::seeded(store, seed);
        let began = Instant::now();

        inject_random_faults(&fleet);

        let history = RefCell::new(History {
            is_at_most_once: fastrand::u8(..3) == 0,
            ..History::default()
        });
        join_all([(); REPLICAS].map(|()| follow_schedule(&fleet, &history, began))).await;

        let last_period = FAULTY_PERIODS + 1;
        assert_eq!(history.borrow().succeeded.last(), Some(&last_period));
    }
}
