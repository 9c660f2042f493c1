//! Machines start the same job during an outage, on each store. Exactly one of them runs it.

mod own_grants;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::{Fault, Flavour, Link, Matcher};
use lockkeeper::{Error, JobLock, Keeper, KeeperBuilder, Lease, Refusal};
use tokio::time::{Instant, sleep};

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{Started, acquires, ms, releases, secs, timed};

const PERIOD: Duration = secs(300);

impl Fleet {
    /// A machine that has not connected yet.
    fn machine(&self) -> Machine {
        self.machine_from(Keeper::builder())
    }

    fn machine_from(&self, builder: KeeperBuilder) -> Machine {
        let (link, keeper) = self.process(builder);
        let job = keeper.job_lock("job").at_least(PERIOD);
        Machine { link, job, keeper }
    }
}

struct Machine {
    link: Link,
    job: JobLock,
    keeper: Keeper,
}

/// Whether the job was started.
async fn starts(job: &JobLock) -> Result<bool, Error> {
    Ok(job.try_start().await?.is_started())
}

/// Asserts that no machine fails, and that one runs the job while `outage` passes.
async fn assert_one_run(fleet: &Fleet, lease: Lease, outage: impl Future<Output = ()>, case: &str) {
    let jobs = [(); 3].map(|()| fleet.machine().job.lease(lease));
    let (mut runs, ()) = tokio::join!(join_all(jobs.iter().map(starts)), outage);
    runs.sort_by_key(|run| run == &Ok(true));
    assert_eq!(runs, [Ok(false), Ok(false), Ok(true)], "{case}");
    sleep(secs(60)).await;
    assert_eq!(starts(&fleet.machine().job).await, Ok(false), "{case}: no period");
}

#[test(paused, model = STORES)]
async fn one_machine_runs_the_job_after_a_freeze(store: Store) {
    for length in [ms(1_990), secs(4), secs(9)] {
        let fleet = Fleet::on(store, 1);
        fleet.network.freeze(0);
        let outage = async {
            sleep(length).await;
            fleet.network.thaw(0);
        };
        assert_one_run(&fleet, Lease::default(), outage, &format!("{length:?}")).await;
    }
}

#[test(paused, model = STORES)]
async fn one_machine_runs_the_job_after_any_retryable_error(store: Store) {
    let refusals = [Refusal::Durability, Refusal::TooManyClients, Refusal::ReadOnly].map(Fault::Refuse);
    let losses = [Fault::RefuseConnection, Fault::Lose, Fault::LoseReply];
    for fault in refusals.into_iter().chain(losses) {
        let fleet = Fleet::on(store, 1);
        let rule = fleet.network.on(Matcher::requests()).inject(fault);
        let outage = async {
            sleep(secs(4)).await;
            rule.remove();
        };
        assert_one_run(&fleet, Lease::default(), outage, &format!("{fault:?}")).await;
    }
}

/// Any request may leave a grant that nobody has seen, and that refuses the other machines.
#[test(paused, model = STORES)]
async fn one_machine_runs_the_job_after_random_faults(store: Store) {
    let leases = [Lease::default(), Lease::fixed(secs(10))];
    for (number, lease) in (0..60).zip(leases.into_iter().cycle()) {
        let fleet = Fleet::on(store, number);
        let end = ms(fastrand::u64(..4_000));
        fleet.network.choose(move |call| {
            let delay = ms(fastrand::u64(..2_500));
            let faults = [
                Fault::Lose,
                Fault::LoseReply,
                Fault::DelayRequest(delay),
                Fault::DelayReply(delay),
                Fault::ResetAfterRequest,
                Fault::ResetInsteadOfReply,
                Fault::RefuseConnection,
            ];
            fastrand::choice(faults).filter(|_| call.at < end && fastrand::u8(..4) > 0)
        });
        assert_one_run(&fleet, lease, async {}, &format!("seed {number}")).await;
    }
}

/// The other machine has given up, so this one must not take its own grant for another's run.
#[test(paused)]
async fn a_machine_whose_grant_was_lost_runs_the_job() {
    let fleet = Fleet::on(None, 1);
    let (unlucky, other) = (fleet.machine(), fleet.machine());
    unlucky.link.on(acquires("job")).nth(1).lose_replies();
    unlucky.link.on(releases("job")).times(3).refuse_connections();
    let (first, second) = tokio::join!(starts(&unlucky.job), starts(&other.job));
    assert_eq!((first, second), (Ok(true), Ok(false)));
}

/// A short lease ends the first attempt during the outage. The next one must not overtake its revocation.
#[test(paused, model = STORES)]
async fn a_machine_whose_grant_was_lost_runs_the_job_under_a_new_owner_id(store: Store) {
    for seed in 0..20 {
        let fleet = Fleet::on(store, seed);
        let job = fleet.machine().job.at_most(secs(10));
        // Some of these cut the link just after the request that is granted.
        let last = seed % 4;
        let sent = AtomicU64::new(0);
        fleet.network.choose(move |call| {
            let number = sent.fetch_add(1, Ordering::Relaxed);
            let is_cut = number > last && call.at < secs(5);
            (number == last)
                .then_some(Fault::LoseReply)
                .or(is_cut.then_some(Fault::RefuseConnection))
        });
        assert_eq!(starts(&job).await, Ok(true), "seed {seed}");
    }
}

#[test(paused, model = STORES)]
async fn the_retries_end_with_the_time_limit_or_the_period(store: Store) {
    for (limit, period, expected) in [
        (secs(10), PERIOD, secs(10)),
        (secs(3), PERIOD, secs(3)),
        (secs(60), PERIOD, secs(60)),
        (secs(10), ms(3_500), ms(3_500)),
        // The call always gets the time for one reply.
        (secs(10), ms(600), secs(2)),
    ] {
        for is_frozen in [false, true] {
            let fleet = Fleet::on(store, 1);
            let machine = fleet.machine_from(Keeper::builder().unreachable_after(limit));
            if is_frozen {
                fleet.network.freeze(0);
            } else {
                fleet.network.stop(0);
            }
            let (outcome, took) = timed(starts(&machine.job.clone().at_least(period))).await;
            assert!(outcome.as_ref().is_err_and(Error::is_unreachable), "{outcome:?}");
            assert_eq!(took, expected);
            // The failed call leaves the period to others.
            fleet.network.heal_all();
            sleep(ms(100)).await;
            assert_eq!(starts(&fleet.machine().job).await, Ok(true));
        }
    }
}

/// The call belongs to the period that refused it. Its own late request is no reason to try the next one.
#[test(paused)]
async fn a_refused_call_does_not_run_the_next_period() {
    let fleet = Fleet::on(None, 1);
    let [early, late] = [(); 2].map(|()| fleet.machine());
    let began = Instant::now();
    assert_eq!(starts(&early.job.clone().at_least(secs(5))).await, Ok(true));
    sleep(secs(4)).await;
    late.link.on(acquires("job")).cut_after_request();
    assert_eq!(starts(&late.job.clone().at_least(secs(5))).await, Ok(false));
    assert!(began.elapsed() <= secs(5));
}

#[test(paused)]
async fn only_transient_errors_are_retried_and_only_for_as_long_as_the_caller_allows() {
    for (refusal, wait, period, expected) in [
        (Refusal::Permission, None, PERIOD, ms(2)),
        (Refusal::Durability, Some(Duration::ZERO), PERIOD, secs(2)),
        (Refusal::Durability, None, Duration::ZERO, secs(2)),
    ] {
        let fleet = Fleet::on(None, 1);
        let machine = fleet.machine();
        machine.link.on(acquires("job")).refuse(refusal);
        let job = machine.job.clone().at_least(period);
        let job = wait.into_iter().fold(job, JobLock::max_wait);
        let (outcome, took) = timed(starts(&job)).await;
        assert!(matches!(outcome, Err(Error::Refused { .. })), "{outcome:?}");
        assert_eq!(took, expected);
    }
}

/// A slow machine is refused by a lost grant. Its entry then refuses the retry of that grant's machine.
#[test(paused, model = STORES)]
async fn two_machines_do_not_leave_the_job_to_each_other(store: Store) {
    for start in [1_000, 1_200, 1_400, 1_600] {
        let fleet = Fleet::on(store, 1);
        let (unlucky, slow) = (fleet.machine(), fleet.machine());
        for machine in [&unlucky, &slow] {
            machine
                .keeper
                .mutex("first")
                .lock()
                .await
                .unwrap()
                .unlock()
                .await
                .unwrap();
        }
        slow.link.set_latency(ms(400));
        let held = unlucky.link.on(Matcher::requests()).hold_replies();
        let outage = async {
            sleep(ms(2_010)).await;
            held.release();
        };
        let later = async {
            sleep(ms(start)).await;
            starts(&slow.job).await
        };
        let (first, second, ()) = tokio::join!(starts(&unlucky.job), later, outage);
        assert_ne!(first.unwrap(), second.unwrap(), "{start}");
    }
}

/// The period ends before a second try, and the revocation of the cancelled call was merely on its way.
#[test(paused, model = STORES)]
async fn a_short_period_after_a_cancelled_call_is_no_outage(store: Store) {
    let fleet = Fleet::on(store, 1);
    let [running, late] = [(); 2].map(|()| fleet.machine());
    let _run = running.job.try_start().await.unwrap().started().unwrap();
    let job = late.job.clone().at_least(ms(20));
    assert_eq!(starts(&job).await, Ok(false));
    late.link.set_latency(ms(2));
    tokio::time::timeout(ms(1), starts(&job)).await.unwrap_err();
    assert_eq!(starts(&job).await, Ok(false));
}

/// Its request would be revoked, but could first refuse the machines of the next period.
#[test(paused)]
async fn a_machine_that_was_frozen_beyond_its_period_sends_no_request() {
    // Between two requests of the first attempt, and between two attempts.
    for frozen_after in [ms(5), ms(2_003)] {
        let machine = Fleet::on(None, 1).machine();
        let job = machine.job.at_most(secs(3));
        let refusing = machine.link.on(acquires("job")).refuse(Refusal::Durability);
        let mut starting = Box::pin(starts(&job));
        assert!(tokio::time::timeout(frozen_after, &mut starting).await.is_err());
        let sent = machine.link.count(&acquires("job"));
        refusing.remove();
        sleep(PERIOD).await;
        assert!(starting.await.is_err());
        assert_eq!(machine.link.count(&acquires("job")), sent, "{frozen_after:?}");
    }
}

#[test(paused, model = STORES)]
async fn a_run_after_an_outage_has_most_of_its_fixed_lease(store: Store) {
    for fault in [Fault::Refuse(Refusal::ReadOnly), Fault::Lose, Fault::LoseReply] {
        let fleet = Fleet::on(store, 1);
        let job = fleet.machine().job.at_most(secs(10));
        let rule = fleet.network.on(Matcher::requests()).inject(fault);
        let (run, ()) = tokio::join!(job.try_start(), async {
            sleep(secs(5)).await;
            rule.remove();
        });
        let guard = run.unwrap().started().unwrap();
        sleep(ms(5_500)).await;
        assert_eq!(guard.state(), lockkeeper::HoldState::Held, "{fault:?}");
    }
}

/// The slow machine asks again until its time is up, which may cut its last request short.
#[test(paused, model = STORES)]
async fn a_slow_machine_skips_a_run_that_outlasts_its_period(store: Store) {
    for seed in 0..10 {
        let fleet = Fleet::on(store, seed);
        let [running, slow] = [(); 2].map(|()| fleet.machine());
        let _run = running.job.at_least(secs(1)).try_start().await.unwrap();
        sleep(secs(2)).await;
        slow.link.set_latency(ms(200));
        assert_eq!(starts(&slow.job).await, Ok(false), "seed {seed}");
    }
}

/// A refusal without an end proves no run, so the caller must hear of the outage that kept it from asking again.
#[test(paused, model = Flavour::ALL)]
async fn a_doubtful_refusal_does_not_hide_an_outage(flavour: Flavour) {
    let fleet = Fleet::on(Some(flavour), 1);
    let [running, slow] = [(); 2].map(|()| fleet.machine());
    let _run = running.job.at_least(secs(1)).try_start().await.unwrap();
    sleep(secs(2)).await;
    slow.link.set_latency(ms(200));
    let (outcome, ()) = tokio::join!(starts(&slow.job), async {
        sleep(secs(4)).await;
        fleet.network.stop(0);
    });
    assert!(outcome.as_ref().is_err_and(Error::is_unreachable), "{outcome:?}");
}
