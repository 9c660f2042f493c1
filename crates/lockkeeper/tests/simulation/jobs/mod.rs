//! Replicas call the same job on each store, while one of them or the server fails.
//!
//! A job's *mark* is the record of the latest scheduled time whose run has succeeded. A call skips the work if the mark
//! already has its time. A *gap* is the time from one scheduled time to the next.

mod crowds;
mod deployments;
mod outages;
mod random;
mod random_loops;
mod recording;
mod repeating;
mod schedules;
mod slots;
mod tries;
mod waiting;

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::{Call, CallKind, Fault, Link, Matcher};
use lockkeeper::{Error, Job, Keeper, Refusal};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{hourly, ms, runs, secs, spawn, succeeding};

/// A process that calls the job.
struct Replica {
    link: Link,
    job: Job,
    keeper: Keeper,
}

impl Fleet {
    /// A replica that has not connected yet.
    fn replica(&self) -> Replica {
        let (link, keeper) = self.process(Keeper::builder());
        let job = hourly(&keeper, "job");
        Replica { link, job, keeper }
    }
}

/// Calls the job in a task, with work that takes `length`. The task returns whether the work has run.
fn working(job: &Job, length: Duration) -> JoinHandle<Result<bool, Error>> {
    let job = job.clone();
    spawn(async move { Ok(job.run(|_| succeeding(sleep(length))).await?.is_some()) })
}

/// Whether a request reads or writes a record of a job's tries: that of the begun ones, or of the returned ones.
fn is_for_tries(call: &Call) -> bool {
    has_suffixes(call, 2)
}

fn is_for_returns(call: &Call) -> bool {
    has_suffixes(call, 3)
}

fn has_suffixes(call: &Call, count: usize) -> bool {
    // A store with sessions keeps each mark under one more suffix.
    let suffix = ":lockkeeper_mark".repeat(count + usize::from(call.kind != CallKind::Operate));
    call.names.iter().any(|name| name.ends_with(&suffix))
}

/// Matches the requests that count a try.
fn count_writes() -> Matcher {
    Matcher::requests().when(|call| is_mark_write(call) && is_for_tries(call) && !is_for_returns(call))
}

/// Matches the requests that write a mark, other than the records of tries.
pub(crate) fn mark_writes() -> Matcher {
    Matcher::requests().when(|call| is_mark_write(call) && !is_for_tries(call))
}

fn is_mark_write(call: &Call) -> bool {
    call.detail.contains("RaiseMark") || call.kind == CallKind::Mark
}

/// Asserts that no replica fails, and that one runs the job while `outage` passes.
async fn assert_one_run(fleet: &Fleet, outage: impl Future<Output = ()>, case: &str) {
    let jobs = [(); 3].map(|()| fleet.replica().job);
    let (mut results, ()) = tokio::join!(join_all(jobs.iter().map(runs)), outage);

    results.sort_by_key(|run| matches!(run, Ok(true)));
    assert_matches!(results[..], [Ok(false), Ok(false), Ok(true)], "{case}: {results:?}");
    assert!(!runs(&fleet.replica().job).await.unwrap(), "{case}: no mark");
}

#[test(paused, model = STORES)]
async fn one_replica_runs_the_job_after_a_freeze(store: Store) {
    // The freeze ends just before the response timeout, well after it, or shortly before a call would give up.
    for length in [ms(1_990), secs(4), secs(9)] {
        let fleet = Fleet::on(store);
        fleet.network.freeze(0);
        let outage = async {
            sleep(length).await;
            fleet.network.thaw(0);
        };

        assert_one_run(&fleet, outage, &format!("{length:?}")).await;
    }
}

#[test(paused, model = STORES)]
async fn one_replica_runs_the_job_after_any_transient_error(store: Store) {
    let refusals = [Refusal::Durability, Refusal::TooManyClients, Refusal::ReadOnly].map(Fault::Refuse);
    let losses = [Fault::RefuseConnection, Fault::Lose, Fault::LoseReply];
    for fault in refusals.into_iter().chain(losses) {
        let fleet = Fleet::on(store);
        let rule = fleet.network.on(Matcher::requests()).inject(fault);

        // The client of a real Redis server opens a second connection beside a silent one, but that of the model does
        // not.
        let needs_hedging = store == Store::Redis && matches!(fault, Fault::Lose | Fault::LoseReply);
        let outage = async {
            sleep(secs(if needs_hedging { 1 } else { 4 })).await;
            rule.remove();
        };
        assert_one_run(&fleet, outage, &format!("{fault:?}")).await;
    }
}

#[test(paused, model = STORES)]
async fn one_replica_runs_the_job_whichever_request_fails(store: Store) {
    let sound = Fleet::on(store);
    assert_one_run(&sound, async {}, "without faults").await;
    let requests = sound.network.count(&Matcher::requests());
    drop(sound);

    for fault in [
        Fault::LoseReply,
        Fault::Lose,
        Fault::ResetAfterRequest,
        Fault::DelayRequest(secs(5)),
    ] {
        for number in 1..=requests {
            let fleet = Fleet::on(store);
            fleet.network.on(Matcher::requests()).nth(number as u64).inject(fault);
            assert_one_run(&fleet, async {}, &format!("{fault:?} of request {number}")).await;
        }
    }
}

#[test(paused, model = STORES)]
async fn one_replica_runs_the_job_if_each_reply_takes_a_second(store: Store) {
    let fleet = Fleet::on(store);
    fleet.network.set_latency(ms(500));
    assert_one_run(&fleet, async {}, "a slow server").await;
}

/// The replica dies with each of its requests in turn. It may have been granted the lock, and may have done the work.
#[test(paused, model = STORES)]
async fn the_job_gets_done_wherever_a_replica_dies(store: Store) {
    for number in 1..12 {
        let fleet = Fleet::on(store);
        let doomed = fleet.replica();
        let survivor = fleet.replica();

        // The link crashes when the replica sends its request with this number.
        let link = doomed.link.clone();
        let mut sent = 0;
        fleet.network.choose(move |call| {
            sent += usize::from(call.link == link.number() && Matcher::requests().matches(call));
            if sent == number {
                link.crash();
            }
            None
        });

        let mut has_worked = false;
        let first = doomed.job.run(|_| succeeding(async { has_worked = true }));
        drop(tokio::time::timeout(ms(100), first).await);

        let has_run = runs(&survivor.job).await.unwrap();
        assert!(has_run || has_worked, "no run after a crash at request {number}");
        assert!(!runs(&survivor.job).await.unwrap());
    }
}
