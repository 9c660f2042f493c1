//! A job succeeds once for each scheduled time, however its runs end.
//!
//! A successful run stores its scheduled time as the job's *mark*, and later calls for that time skip the work.
//! The jobs here are hourly, and due in `hour(0)` unless a test calls `due`. `runs` returns whether its work has run.

use std::assert_matches;
use std::future::pending;
use std::time::{Duration, UNIX_EPOCH};

use lockkeeper::{Error, InvalidInput, Job, JobRun, Keeper, Lease, ObjectKind};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::capability::Capability;
use super::{GONE, StoreSet, StoreUnderTest, assert_invalid_input};
use crate::fixture::{HOUR, hour, hourly, ms, runs, soon, spawn, succeeding, wait_for};

const STORES: StoreSet = StoreSet::BOTH_LAYOUTS.needing(&[Capability::OtherObjects]);

/// Returns the first of two keepers, and the job "job" as each of them sees it.
async fn two_replicas(store: &StoreUnderTest) -> (Keeper, Job, Job) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let [one, other] = [&first, &second].map(|keeper| hourly(keeper, "job").layout(store.layout()));
    (first, one.lease(Lease::renewed(HOUR)), other)
}

/// How the work of a [`Run`] ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Succeeds,
    Fails,
    Panics,
    IsCancelled,
}

/// A run whose work has started, and goes on until the test ends it.
struct Run {
    end: oneshot::Sender<End>,
    call: JoinHandle<Result<Option<()>, Error>>,
}

impl Run {
    async fn start(job: &Job) -> Self {
        let (on_start, started) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let job = job.clone();

        let work = async |_| {
            on_start.send(()).unwrap();
            match ended.await.unwrap() {
                End::Succeeds => Ok(()),
                End::Fails => Err(Error::Closed),
                End::Panics => panic!("this panic is planted"),
                End::IsCancelled => pending().await,
            }
        };

        let call = spawn(async move { job.run(work).await });
        soon("the start of the work", started).await.unwrap();
        Self { end, call }
    }

    /// Ends the work. Returns the result of the call, or `None` if its task has panicked or was cancelled.
    async fn end(self, end: End) -> Option<Result<Option<()>, Error>> {
        let _ = self.end.send(end);
        if end == End::IsCancelled {
            self.call.abort();
        }
        soon("the end of the run", self.call).await.ok()
    }
}

/// Whether the outcome of [`Run::end`] says that the call has returned the value of its work.
fn has_succeeded(outcome: &Option<Result<Option<()>, Error>>) -> bool {
    matches!(outcome, Some(Ok(Some(()))))
}

/// Calls the job in a task, and returns when it waits for the lock.
async fn start_waiter(store: &StoreUnderTest, keeper: &Keeper, job: &Job) -> JoinHandle<Result<bool, Error>> {
    let job = job.clone();
    let call = spawn(async move { runs(&job).await });

    // Not every deployment has a record of its waiters.
    if store.has_sessions() {
        wait_for("the waiter", async || {
            !keeper.inspect("job").await.unwrap().waiting.is_empty()
        })
        .await;
    }
    call
}

#[test(on = STORES.core())]
async fn a_job_runs_once_in_each_period(store: StoreUnderTest) {
    let (keeper, one, other) = two_replicas(&store).await;

    // The calls are made in this order. Only the first call within each hour runs the work.
    for (job, due, is_first) in [
        (&one, hour(1), true),
        (&one, hour(1), false),
        (&other, hour(2) - ms(1), false),
        (&other, hour(2) + HOUR / 2, true),
        (&one, hour(2), false),
    ] {
        assert_eq!(runs(&job.clone().due(due)).await.unwrap(), is_first, "{due:?}");
    }

    // This call is due in hour 0, which is before the mark.
    let late = runs(&one).await;
    assert_matches!(late, Err(Error::Superseded { due, mark, .. }) if (due, mark) == (hour(0), hour(2)));

    let found = keeper.inspect("job").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Job));
    assert_eq!(found.mark, Some(hour(2)));
    assert!(!found.is_held());
    assert!(!found.is_foreign());

    let locked = store.mutex(&keeper, "job").try_lock().await;
    drop(locked.expect("a mark blocks no lock"));
}

#[test(on = STORES)]
async fn a_waiting_replica_runs_the_job_unless_the_run_succeeds(store: StoreUnderTest) {
    let (keeper, one, other) = two_replicas(&store).await;

    for (number, end) in (0..).zip([End::Succeeds, End::Fails, End::Panics, End::IsCancelled]) {
        let run = Run::start(&one.clone().due(hour(number))).await;
        let waiter = start_waiter(&store, &keeper, &other.clone().due(hour(number))).await;

        let result = run.end(end).await;
        assert_eq!(has_succeeded(&result), end == End::Succeeds);

        let waiter_has_run = soon("the waiter", waiter).await.unwrap().unwrap();
        assert_eq!(waiter_has_run, end != End::Succeeds, "{end:?}");
    }
}

#[test(on = STORES)]
async fn a_run_excludes_mutexes_and_the_runs_of_other_periods(store: StoreUnderTest) {
    let (keeper, one, other) = two_replicas(&store).await;
    assert!(runs(&one).await.unwrap());
    let run = Run::start(&one.due(hour(1))).await;

    let found = keeper.inspect("job").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Mutex));
    assert_eq!(found.holders.len(), 1);
    assert_eq!(found.mark, Some(hour(0)));

    let locked = store.mutex(&keeper, "job").try_lock().await;
    assert_matches!(locked, Err(Error::Busy { .. }));
    for due in [hour(1), hour(2)] {
        let result = runs(&other.clone().due(due).max_wait(Duration::ZERO)).await;
        assert_matches!(result, Err(Error::Busy { .. }));
    }

    // Hour 0 has already run, so a call for it skips without waiting for the lock.
    assert!(!soon("a late call", runs(&other)).await.unwrap());

    let outcome = run.end(End::Succeeds).await;
    assert!(has_succeeded(&outcome));
}

#[test(on = STORES)]
async fn at_most_once_counts_every_run_that_has_started(store: StoreUnderTest) {
    let (_, one, other) = two_replicas(&store).await;
    for (number, end) in (0..).zip([End::Succeeds, End::Fails, End::IsCancelled]) {
        let [one, other] = [&one, &other].map(|job| job.clone().at_most_once().due(hour(number)));
        let run = Run::start(&one).await;
        assert!(!soon("a skip during the run", runs(&other)).await.unwrap());

        run.end(end).await;
        assert!(!runs(&one).await.unwrap(), "{end:?}");
    }
}

#[test(on = STORES.in_virtual_time())]
async fn a_run_that_loses_its_lock_is_left_to_the_next_replica(store: StoreUnderTest) {
    let (_, one, other) = two_replicas(&store).await;
    let overlong = one.lease(Lease::fixed(Duration::from_secs(5)));
    let result = overlong.run(|_| succeeding(tokio::time::sleep(HOUR))).await;
    assert!(result.as_ref().is_err_and(Error::is_lost), "{result:?}");
    assert!(runs(&other).await.unwrap());
}

#[test(on = STORES)]
async fn one_of_many_callers_runs_the_job(store: StoreUnderTest) {
    let (_, one, other) = two_replicas(&store).await;
    for number in 0..5 {
        let calls = [&one, &other].repeat(6).into_iter().map(|job| {
            let job = job.clone().due(hour(number));
            spawn(async move { job.carry(|_| succeeding(tokio::task::yield_now())).await })
        });
        let results = soon("all calls", futures_util::future::join_all(calls)).await;

        let count = results
            .into_iter()
            .filter_map(|result| result.unwrap().unwrap())
            .count();
        assert_eq!(count, 1);
    }
}

#[test(on = STORES.core())]
async fn a_forced_unlock_ends_the_hold_and_never_clears_the_mark(store: StoreUnderTest) {
    let (keeper, one, other) = two_replicas(&store).await;
    assert!(runs(&one).await.unwrap());
    let run = Run::start(&one.due(hour(1))).await;

    assert!(keeper.force_unlock("job").await.unwrap());
    let result = run.end(End::Fails).await.unwrap();

    // The call reports the work's own error, which is `Closed`, or the loss.
    if !matches!(result, Err(Error::Closed)) {
        assert_lost!(result, GONE);
    }

    // The mark of hour 0 is still there, so this call skips.
    assert!(!runs(&other).await.unwrap());

    assert!(!keeper.force_unlock("job").await.unwrap());
    assert_eq!(keeper.inspect("job").await.unwrap().mark, Some(hour(0)));

    assert!(keeper.clear_mark("job").await.unwrap());
    assert_eq!(keeper.inspect("job").await.unwrap().kind, None);
    assert!(runs(&other).await.unwrap());
}

#[test(on = STORES.core())]
async fn a_scan_finds_a_job_by_its_mark_after_its_keeper_has_closed(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let observer = store.keeper().await;

    // A name has at most 512 bytes, including the deployment's prefix. The longest prefix here is "shop:".
    let padding = 512 - "shop:".len() - "job:".len();
    let longest = format!("job:{}", "x".repeat(padding));
    for name in ["job:a", "job:{tag}:b", &longest, "other"] {
        assert!(runs(&hourly(&keeper, name).layout(store.layout())).await.unwrap());
    }
    keeper.close().await;

    let mut scan = observer.scan("job:*").unwrap();
    let mut found = Vec::new();
    while let Some(job) = scan.next().await.unwrap() {
        assert_eq!(job.kind, Some(ObjectKind::Job));
        assert_eq!(job.mark, Some(hour(0)));
        found.push(job.name);
    }

    found.sort();
    assert_eq!(found, ["job:a", &longest, "job:{tag}:b"]);
}

/// A period lasts from a second to 400 days. A time lies between the Unix epoch and the start of the year 5000.
#[test(on = STORES)]
async fn the_extreme_periods_and_times_work_and_others_are_invalid(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let second = Duration::from_secs(1);
    let longest = HOUR * 24 * 400;
    let in_year_4873 = hour(25_000_000);
    let in_year_5443 = hour(30_000_000);
    let job = |period, due| keeper.job("job").once_per(period).due(due).layout(store.layout());

    for (period, due) in [(second, UNIX_EPOCH), (longest, hour(0)), (second + ms(1), in_year_4873)] {
        assert!(runs(&job(period, due)).await.unwrap());
        assert!(!runs(&job(period, due)).await.unwrap());
    }

    for (period, due) in [
        (Duration::ZERO, hour(0)),
        (second - ms(1), hour(0)),
        (longest + ms(1), hour(0)),
        (Duration::MAX, hour(0)),
        (HOUR, UNIX_EPOCH - second),
        (HOUR, in_year_5443),
    ] {
        assert_invalid_input(runs(&job(period, due)).await, InvalidInput::Schedule);
    }
}

#[test(on = STORES.core())]
async fn clearing_the_mark_ends_no_hold(store: StoreUnderTest) {
    let (keeper, one, _) = two_replicas(&store).await;
    assert!(runs(&one).await.unwrap());
    let run = Run::start(&one.due(hour(1))).await;

    assert!(keeper.clear_mark("job").await.unwrap());
    assert!(!keeper.clear_mark("job").await.unwrap());

    let outcome = run.end(End::Succeeds).await;
    assert!(has_succeeded(&outcome));
}

/// The fifth Monday of February comes once in 28 years. That gives its mark the longest TTL that a store must accept.
#[test(on = STORES.core())]
async fn the_rarest_cron_schedule_keeps_its_mark(store: StoreUnderTest) {
    let job = store
        .keeper()
        .await
        .job("job")
        .cron("0 0 * 2 MON#5", "UTC")
        .layout(store.layout());
    assert!(runs(&job).await.unwrap());
    assert!(!runs(&job).await.unwrap());
}

#[test(on = STORES.core())]
async fn the_store_counts_the_tries_of_each_time(store: StoreUnderTest) {
    let (keeper, other) = (store.keeper().await, store.keeper().await);
    // The record's name is longer than the job's, which must not matter.
    let name = "n".repeat(512 - "shop:".len());
    let [one, other] = [&keeper, &other].map(|keeper| hourly(keeper, &name).layout(store.layout()));
    let failed_tries = async || {
        let failed = keeper.inspect(&name).await.unwrap().failed_tries;
        failed.map(|tries| (tries.due, tries.count))
    };

    for (job, due, number) in [(&one, hour(0), 1), (&other, hour(0), 2), (&one, hour(1), 1)] {
        let failing = async |run: JobRun| Err::<(), _>(anyhow::anyhow!("try {}", run.try_number()));
        let error = job.clone().due(due).run(failing).await.unwrap_err();
        assert_eq!(error.to_string(), format!("try {number}"));
        assert_eq!(failed_tries().await, Some((due, number)));
    }

    assert!(runs(&other.due(hour(1))).await.unwrap());
    assert_eq!(failed_tries().await, None);
    assert_invalid_input(runs(&one.tries(0)).await, InvalidInput::Schedule);
}

#[test(on = STORES.core())]
async fn a_try_that_a_closing_keeper_cancels_is_returned(store: StoreUnderTest) {
    let (keeper, other) = (store.keeper().await, store.keeper().await);
    let name = "n".repeat(512 - "shop:".len());
    let [cancelled, next] = [&keeper, &other].map(|keeper| hourly(keeper, &name).layout(store.layout()));
    let (on_start, started) = oneshot::channel();
    let running = cancelled.run(async |_| {
        on_start.send(()).unwrap();
        pending::<Result<(), Error>>().await
    });
    let closing = async {
        started.await.unwrap();
        keeper.close_within(Duration::from_secs(2)).await
    };

    assert!(tokio::join!(running, closing).0.unwrap_err().is_lost());

    let failing = async |run: JobRun| Err::<(), _>(anyhow::anyhow!("try {}", run.try_number()));
    assert_eq!(next.run(failing).await.unwrap_err().to_string(), "try 2");
    let failed = other.inspect(&name).await.unwrap().failed_tries;
    assert_eq!(failed.map(|tries| tries.count), Some(1));
}
