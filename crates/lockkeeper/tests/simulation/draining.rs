//! Tests the *drain*: a closing keeper lets running jobs and the work of `carry` finish.
//!
//! During the drain, new work starts only if running work may be waiting for it. That is so if draining work starts it.
//! It may also be so for any carried work, as long as work from before `close` still runs and holds its lock.

use std::assert_matches;
use std::future::pending;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use lockkeeper::simulation::{Fault, Link, Matcher};
use lockkeeper::{CloseReport, Error, Job, Keeper, Lease, LossReason, MultiLock};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{
    WallClock, Warnings, duration_of, hourly, in_virtual_time, locking, ms, runs, secs, soon, spawn, succeeding, timed,
    utc, within_an_hour,
};
use crate::jobs::mark_writes;
use crate::winding_down::{assert_just_after, stop_slowly};

/// Longer than a lease, so the work finishes only if the drain renews it.
const WORK: Duration = secs(40);

type Task = JoinHandle<Result<(), Error>>;

/// A keeper that is about to close, and another process. Their job is due after one second.
struct Pair {
    link: Link,
    closing: Keeper,
    other: Keeper,
    events: Arc<Mutex<Vec<String>>>,
    _fleet: Fleet,
}

impl Pair {
    fn on(store: Store) -> Self {
        let fleet = Fleet::on(store);
        let clock = WallClock::at("2027-01-10 09:59:59");
        let [(link, closing), (_, other)] = [(); 2].map(|()| fleet.process(Keeper::builder().clock(clock.clone())));
        Self {
            link,
            closing,
            other,
            events: Arc::default(),
            _fleet: fleet,
        }
    }

    fn repeat(&self, job: Job) -> Task {
        let events = Arc::clone(&self.events);
        spawn(job.repeat(|_| work(events, "job")))
    }

    /// Starts carried work whose caller leaves after a second.
    async fn abandon_payment(&self) {
        let order = self.closing.mutex("order");
        let paying = order.carry(|_| work(Arc::clone(&self.events), "payment"));
        timeout(secs(1), paying).await.unwrap_err();
    }

    fn close(&self) -> JoinHandle<CloseReport> {
        let keeper = self.closing.clone();
        spawn(async move { keeper.close().await })
    }

    fn events(&self) -> String {
        self.events.lock().unwrap().join(", ")
    }

    /// Whether the job's run for ten o'clock is recorded as a success.
    async fn is_marked(&self) -> bool {
        self.other.inspect("job").await.unwrap().mark == Some(utc("2027-01-10 10:00:00"))
    }
}

async fn work(events: Arc<Mutex<Vec<String>>>, name: &str) -> Result<(), Error> {
    events.lock().unwrap().push(format!("{name} starts"));
    sleep(WORK).await;
    events.lock().unwrap().push(format!("{name} ends"));
    Ok(())
}

fn job(keeper: &Keeper) -> Job {
    keeper.job("job").once_per(secs(3_600))
}

fn lead(keeper: &Keeper) -> Task {
    spawn(keeper.election("leader").lead(|_| pending()))
}

async fn carry_nothing(keeper: &Keeper) -> Result<(), Error> {
    keeper.mutex("row").carry(|_| succeeding(async {})).await
}

/// Drains a job and a payment, and returns the number of requests since `close`.
///
/// `fault` is the number of one of those requests, and what happens to it.
async fn assert_drains(store: Store, fault: Option<(u64, Fault)>) -> u64 {
    let pair = Pair::on(store);
    let loops = [lead(&pair.closing), pair.repeat(job(&pair.closing))];
    pair.abandon_payment().await;
    sleep(secs(1)).await;
    let standby = pair.repeat(job(&pair.other));

    let requests = Matcher::any().when(|call| !Matcher::signals().matches(call));
    let earlier = pair.link.count(&requests);
    if let Some((number, fault)) = fault {
        pair.link.on(requests.clone()).nth(number).inject(fault);
    }

    let report = within_an_hour(pair.closing.close()).await;
    assert!(report.unconfirmed.is_empty(), "{fault:?}: {report:?}");

    // The process exits as soon as `close` has returned, so nothing can be left to the background.
    pair.link.crash();
    for task in loops {
        soon("the end of a loop", task).await.unwrap().unwrap();
    }

    sleep(secs(1)).await;
    assert_eq!(
        pair.events(),
        "payment starts, job starts, payment ends, job ends",
        "{fault:?}"
    );
    assert!(pair.is_marked().await, "{fault:?}");
    for name in ["job", "order", "leader"] {
        assert!(!pair.other.inspect(name).await.unwrap().is_held(), "{fault:?}: {name}");
    }

    standby.abort();
    (pair.link.count(&requests) - earlier) as u64
}

#[test(paused, model = STORES)]
async fn running_work_finishes_once_whichever_reply_is_lost(store: Store) {
    let log = Warnings::collect();

    let requests = assert_drains(store, None).await;

    // The closing keeper logs for which work it waits.
    assert_eq!(log.count_info(r#"count=2 names=["job", "order"]"#), 1);
    assert_eq!(log.count_info("a run of a job has succeeded"), 1);
    assert_eq!(log.total(), 0);

    // The same again, with each of these requests or its reply lost.
    for number in 1..=requests {
        for fault in [Fault::LoseReply, Fault::Lose] {
            assert_drains(store, Some((number, fault))).await;
        }
    }
}

#[test(paused, model = STORES)]
async fn terms_end_at_once_and_no_job_starts_but_other_calls_are_served(store: Store) {
    let pair = Pair::on(store);
    let keeper = &pair.closing;
    let _leading = lead(keeper);
    let candidacy = keeper.election("standing").stand().unwrap();
    // This job's first scheduled time comes during the drain, and it must not start.
    let _due_during_the_drain = pair.repeat(keeper.job("job").once_per(secs(7)).at_most_once());
    pair.abandon_payment().await;

    // The other process wins both elections as soon as the drain begins.
    let closed = pair.close();
    for name in ["leader", "standing"] {
        assert_just_after(duration_of(pair.other.election(name).campaign()).await, Duration::ZERO);
    }

    // New terms and jobs are rejected. New carried work is served, because the payment is from before `close`.
    assert_matches!(candidacy.next_error().await, Error::Closed);
    assert_matches!(keeper.election("new").stand(), Err(Error::Closed));
    assert_matches!(keeper.election("new").campaign().await, Err(Error::Closed));
    carry_nothing(keeper).await.unwrap();
    assert_matches!(runs(&job(keeper).at_most_once()).await, Err(Error::Closed));

    // The drain does not wait for the work of `run`, which is cancelled when the payment has ended.
    let (endless, took) = timed(keeper.mutex("row").run(|_| pending::<Result<(), Error>>())).await;
    assert_lost!(endless, LossReason::KeeperClosed);
    assert!(took > WORK - secs(2), "{took:?}");

    assert_eq!(closed.await.unwrap().freed, ["leader", "row", "standing"]);
    assert_eq!(pair.events(), "payment starts, payment ends");
    assert_eq!(pair.other.inspect("job").await.unwrap().mark, None);
}

#[test(paused, model = STORES)]
async fn at_most_once_runs_if_the_keeper_closes_during_the_write_of_its_mark(store: Store) {
    let pair = Pair::on(store);
    // The first write is that of the start mark.
    let write = pair.link.on(mark_writes()).nth(2).inject(Fault::LoseReply);

    pair.repeat(job(&pair.closing).at_most_once());
    write.fired().await;
    within_an_hour(pair.closing.close()).await;

    assert_eq!(pair.events(), "job starts, job ends");
}

#[test(paused, model = STORES)]
async fn the_loops_return_when_a_dropped_close_has_finished(store: Store) {
    let pair = Pair::on(store);
    let log = Warnings::collect();
    let loops = [lead(&pair.closing), pair.repeat(job(&pair.closing))];
    drop_when_lost!(pair.closing.mutex("row").lock().await.unwrap());
    sleep(secs(2)).await;
    pair.abandon_payment().await;

    // Each call of `close` is dropped after its first poll.
    for _ in 0..2 {
        assert_eq!(pair.closing.close().now_or_never(), None);
    }

    // The process exits as soon as one of its loops has returned.
    let (first_to_end, ..) = within_an_hour(futures_util::future::select_all(loops)).await;
    pair.link.crash();
    first_to_end.unwrap().unwrap();

    assert_eq!(pair.events(), "job starts, payment starts, job ends, payment ends");
    drop(pair.other.mutex("row").try_lock().await.unwrap());
    assert_eq!(log.count_info("waiting for running"), 1);
}

/// A job's work calls `close`, which must not wait for that work. The job then runs another job and a payment, and
/// is recorded as a success. Each of the three ways to call a job is tried.
#[test(paused, model = STORES)]
async fn draining_work_may_close_its_keeper_and_start_more_work(store: Store) {
    for caller in ["repeat", "run", "carry"] {
        let pair = Pair::on(store);
        let keeper = pair.closing.clone();
        let events = Arc::clone(&pair.events);
        let leading = lead(&pair.closing);

        let closing_work = async move |_| {
            let inner_loop = keeper.election("inner").lead(|_| pending::<Result<(), Error>>());
            keeper.close().await;
            inner_loop.await?;
            runs(&hourly(&keeper, "inner job")).await?;
            keeper.mutex("order").carry(|_| work(events, "payment")).await
        };

        let job = job(&pair.closing).due(utc("2027-01-10 10:00:00"));
        let result = match caller {
            "repeat" => within_an_hour(job.repeat(closing_work)).await,
            "run" => within_an_hour(job.run(closing_work)).await.map(drop),
            _ => within_an_hour(job.carry(closing_work)).await.map(drop),
        };
        result.unwrap();

        soon("the end of the leader's loop", leading).await.unwrap().unwrap();
        assert_eq!(pair.events(), "payment starts, payment ends", "{caller}");
        assert!(pair.is_marked().await, "{caller}");
    }
}

#[test(paused, model = STORES)]
async fn a_leader_may_close_its_keeper(store: Store) {
    let pair = Pair::on(store);
    pair.abandon_payment().await;

    let election = pair.closing.election("leader");
    let leading = election.lead(|_| succeeding(pair.closing.close().map(drop)));
    within_an_hour(leading).await.unwrap();

    assert_eq!(pair.events(), "payment starts, payment ends");
}

/// The work holds locks of two keepers. The second closes after a second, and must let the work finish.
///
/// The work then closes a keeper of which it holds no lock. That is an ordinary close with a full report, whereas work
/// that closes its own keeper gets an empty one.
#[test(paused)]
async fn each_keeper_drains_the_work_under_its_own_locks() {
    let [first, second, unrelated] = [(); 3].map(|()| Keeper::embedded());
    let set = MultiLock::new().mutex(first.mutex("a")).mutex(second.mutex("b"));
    drop_when_lost!(unrelated.mutex("c").lock().await.unwrap());
    let working = set.carry(async move |_| {
        sleep(WORK).await;
        Ok::<_, Error>(unrelated.close().await.freed)
    });

    let closing_second = sleep(secs(1)).then(|()| second.close());
    let (freed_by_unrelated, _) = tokio::join!(working, closing_second);

    assert_eq!(freed_by_unrelated.unwrap(), ["c"]);
}

#[test(paused, model = STORES)]
async fn close_within_cancels_hung_work_in_time_for_its_margin_and_release(store: Store) {
    let pair = Pair::on(store);
    let log = Warnings::collect();
    spawn(job(&pair.closing).margin(secs(3)).repeat(async |run| {
        stop_slowly(run.hold().clone(), ms(2_990));
        pending::<Result<(), Error>>().await
    }));
    sleep(secs(2)).await;

    // Without a timeout, `close` waits for the hung work without end.
    let unlimited = pair.close();
    let standby = locking(&pair.other.mutex("job"));
    sleep(secs(600)).await;
    assert!(!unlimited.is_finished());
    assert!(!standby.is_finished());

    // `close_within` keeps the last second of its timeout for the releases.
    let (report, took) = timed(pair.closing.close_within(secs(20))).await;
    assert_just_after(took, ms(18_990));
    assert_eq!(report.freed, ["job"]);
    assert!(!report.timed_out);

    soon("the first call", unlimited).await.unwrap();
    drop(soon("the lock", standby).await.unwrap().unwrap());
    assert_eq!(log.count("cancelling work"), 1);
    assert_eq!(log.total(), 1);
    assert!(!pair.is_marked().await);
}

/// The loop is no longer polled, as if its work blocked the thread.
#[test(paused, model = STORES)]
async fn max_hold_bounds_the_drain_of_work_that_never_yields(store: Store) {
    let pair = Pair::on(store);
    let job = job(&pair.closing).max_hold(secs(60));

    let mut repeating = pin!(job.repeat(|_| pending::<Result<(), Error>>()));
    timeout(secs(2), &mut repeating).await.unwrap_err();

    // The work began a second ago, so 59 seconds of `max_hold` are left. The margin of one second follows.
    assert_just_after(duration_of(pair.closing.close()).await, secs(60));
}

#[test(paused, model = STORES)]
async fn an_outage_ends_the_drain_with_the_lease(store: Store) {
    let pair = Pair::on(store);
    let repeating = pair.repeat(job(&pair.closing));
    sleep(secs(2)).await;

    pair.link.partition();
    let took = duration_of(pair.closing.close()).await;

    // The work has lost its lock long before it would have finished.
    assert!(took < WORK, "{took:?}");
    soon("the end of the loop", repeating).await.unwrap().unwrap();
    assert_eq!(pair.events(), "job starts");
}

#[test(paused)]
async fn only_a_loop_that_is_called_after_close_fails_and_not_at_once() {
    let pair = Pair::on(Store::Redis);
    let log = Warnings::collect();
    let loops = || [lead(&pair.closing), pair.repeat(job(&pair.closing))];

    // Loops that were called before the close end cleanly, even if they are first polled after it.
    let not_yet_polled = loops();
    pair.closing.close().await;
    for task in not_yet_polled {
        task.await.unwrap().unwrap();
    }

    // A loop that begins after the close fails, but only after a second.
    let late = loops();
    sleep(ms(999)).await;
    assert!(!late.iter().any(Task::is_finished));
    for task in late {
        assert_matches!(soon("the error", task).await.unwrap(), Err(Error::Closed));
    }
    assert_eq!(log.count_info("closing"), 0, "the keeper has waited for a loop");
}

#[test(paused, model = STORES)]
async fn an_idle_loop_inside_carried_work_does_not_delay_the_drain(store: Store) {
    let pair = Pair::on(store);
    let mutex = pair.closing.mutex("row");
    let job = job(&pair.closing);
    let carrying: Task = spawn(async move { mutex.carry(|_| job.repeat(|_| succeeding(async {}))).await });
    sleep(secs(5)).await;

    assert!(duration_of(pair.closing.close()).await < secs(1));
    carrying.await.unwrap().unwrap();
}

#[test(paused, model = STORES)]
async fn the_tasks_of_a_draining_job_may_carry(store: Store) {
    let pair = Pair::on(store);
    let keeper = pair.closing.clone();
    let events = Arc::clone(&pair.events);
    spawn(job(&pair.closing).repeat(async move |_| {
        let mut charges = JoinSet::new();
        for order in 0..40 {
            let mutex = keeper.mutex(format!("order:{order}"));
            let events = Arc::clone(&events);
            charges.spawn(async move { mutex.carry(|_| work(events, "charge")).await });
            sleep(secs(1)).await;
        }

        charges.join_all().await.into_iter().collect::<Result<(), Error>>()
    }));

    // The job starts one charge each second, so the keeper closes before half of them have started.
    sleep(secs(17)).await;

    within_an_hour(pair.closing.close()).await;

    assert_eq!(pair.events().matches("charge ends").count(), 40);
    assert!(pair.is_marked().await);
}

/// Each consumer can start at most one more piece of work, while a piece from before `close` still runs.
#[test(paused, model = STORES)]
async fn consumers_whose_work_overlaps_do_not_keep_the_drain_going(store: Store) {
    let pair = Pair::on(store);
    let mut consumers: Vec<Task> = Vec::new();
    for name in ["a", "b", "c"] {
        let mutex = pair.closing.mutex(name);
        consumers.push(spawn(async move {
            loop {
                mutex.carry(|_| succeeding(sleep(WORK))).await?;
            }
        }));
        sleep(secs(10)).await;
    }

    let took = duration_of(pair.closing.close()).await;

    assert!(took < WORK * 2, "{took:?}");
    for consumer in consumers {
        assert_matches!(consumer.await.unwrap(), Err(Error::Closed));
    }
}

/// Only the job is from before `close`. It is no longer polled, so it stays registered after its loss.
#[test(paused, model = STORES)]
async fn work_that_has_lost_its_lock_lets_no_more_work_start(store: Store) {
    let pair = Pair::on(store);
    let job = job(&pair.closing).max_hold(secs(20));
    let mut repeating = pin!(job.repeat(|_| pending::<Result<(), Error>>()));
    timeout(secs(2), &mut repeating).await.unwrap_err();

    // The payment may start during the drain, because the job still holds its lock.
    let closed = pair.close();
    sleep(secs(1)).await;
    pair.abandon_payment().await;

    // By then the job has reached its `max_hold`.
    sleep(secs(25)).await;
    let carried = carry_nothing(&pair.closing).await;

    assert!(!closed.is_finished(), "the payment is still draining");
    assert_matches!(carried, Err(Error::Closed));
}

/// No renewal task watches a fixed lease, so only the drain can notice its end.
#[test(paused, model = STORES)]
async fn a_fixed_lease_bounds_the_drain_of_work_that_never_yields(store: Store) {
    let pair = Pair::on(store);
    let job = job(&pair.closing).lease(Lease::fixed(secs(60)));
    let mut repeating = pin!(job.repeat(|_| pending::<Result<(), Error>>()));
    timeout(secs(2), &mut repeating).await.unwrap_err();

    let took = duration_of(pair.closing.close()).await;

    assert!(secs(55) < took && took < secs(60), "{took:?}");
}

/// Work under a lock of `outer` carries more work under a lock of `inner`, and that closes `outer`. The close must
/// not wait for its own caller, and `outer` must still run a job for it.
#[test(paused)]
async fn work_under_another_keepers_lock_is_still_part_of_the_outer_work() {
    let [outer, inner] = [(); 2].map(|()| Keeper::embedded());
    let mutex = outer.mutex("a");
    let close_outer_and_run_a_job = async move |_| {
        outer.close().await;
        runs(&hourly(&outer, "job")).await
    };

    let working = mutex.carry(async move |_| inner.mutex("b").carry(close_outer_and_run_a_job).await);

    let has_job_run = soon("the work", working).await.unwrap();
    assert!(has_job_run);
}

const WORK_DROPPED: &str = "carried work was cut short";

/// Carries work on a runtime of its own, cancels the caller, and then shuts that runtime down.
fn carry_on_a_short_lived_runtime(work: impl Future<Output = ()> + Send + 'static) {
    in_virtual_time(async {
        let mutex = Keeper::embedded().mutex("a");
        let carried = mutex.carry(|_| work.map(Ok::<(), Error>));
        drop(timeout(secs(1), AssertUnwindSafe(carried).catch_unwind()).await);
    });
}

#[test]
fn carried_work_that_its_runtime_drops_is_logged() {
    let warnings = Warnings::collect();

    carry_on_a_short_lived_runtime(pending());

    assert_eq!(warnings.count(WORK_DROPPED), 1);
}

#[test]
fn carried_work_that_ends_or_panics_is_not_logged_as_dropped() {
    let warnings = Warnings::collect();

    carry_on_a_short_lived_runtime(async {});
    carry_on_a_short_lived_runtime(async { resume_unwind(Box::new("planted")) });

    assert_eq!(warnings.count(WORK_DROPPED), 0);
}
