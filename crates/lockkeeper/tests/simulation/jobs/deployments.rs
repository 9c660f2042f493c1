//! A deployment costs healthy work no try and no pause, because a closing keeper returns the try.
//!
//! The wall clock of each test starts ten seconds before a nightly job is due.

use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use lockkeeper::Lease;
use tokio::time::{Instant, timeout};

use super::*;
use crate::fixture::{WallClock, Warnings, duration_of};

const DAY: Duration = secs(86_400);
const UNTIL_DUE: Duration = secs(10);
const LENGTH: Duration = secs(600);
const GRACE: Duration = secs(5);

struct Service {
    fleet: Fleet,
    clock: WallClock,
    /// The number of each try whose work has started.
    starts: Arc<Mutex<Vec<u32>>>,
}

impl Service {
    fn on(store: Store) -> Self {
        Self {
            fleet: Fleet::on(store),
            clock: WallClock::at("2027-01-10 23:59:50"),
            starts: Arc::default(),
        }
    }

    /// A replica whose job has one try.
    fn replica(&self) -> Replica {
        let (link, keeper) = self.fleet.process(Keeper::builder().clock(self.clock.clone()));
        let job = keeper.job("job").once_per(DAY).tries(1);
        Replica { link, job, keeper }
    }

    /// Starts a loop whose work takes `length`, and then succeeds or fails.
    fn repeat(&self, job: Job, length: Duration, succeeds: bool) {
        let starts = Arc::clone(&self.starts);
        spawn(job.repeat(async move |run| {
            starts.lock().unwrap().push(run.try_number());
            sleep(length).await;
            anyhow::ensure!(succeeds, "the database is down");
            Ok(())
        }));
    }

    fn deploy(&self) -> Replica {
        let replica = self.replica();
        self.repeat(replica.job.clone(), LENGTH, true);
        replica
    }

    /// Waits, and returns the starts since the last call.
    async fn starts_within(&self, time: Duration) -> Vec<u32> {
        sleep(time).await;
        std::mem::take(&mut self.starts.lock().unwrap())
    }

    /// Deploys a replica, and waits until its work runs.
    async fn working_replica(&self) -> Replica {
        let replica = self.deploy();
        assert_eq!(self.starts_within(UNTIL_DUE + secs(1)).await, [1]);
        replica
    }

    async fn failed_tries(&self) -> u32 {
        let found = self.fleet.keeper().inspect("job").await.unwrap();
        found.failed_tries.map_or(0, |failed| failed.count)
    }
}

impl Replica {
    /// Closes the keeper, and ends its process.
    async fn stop(&self) {
        assert!(duration_of(self.keeper.close_within(GRACE)).await <= GRACE + ms(1));
        self.link.crash();
    }
}

#[test(paused, model = STORES)]
async fn a_cancelled_run_starts_again_at_once_and_has_not_failed(store: Store) {
    let service = Service::on(store);
    service.fleet.network.set_latency(ms(10));
    let warnings = Warnings::collect();
    let mut old = service.working_replica().await;

    for number in 2..=4 {
        let new = service.deploy();
        std::mem::replace(&mut old, new).stop().await;
        assert_eq!(service.starts_within(secs(1)).await, [number]);
        assert_eq!(service.failed_tries().await, 0);
    }

    sleep(LENGTH).await;
    assert!(!runs(&old.job).await.unwrap());
    assert_eq!((warnings.count("cancelling work"), warnings.total()), (3, 3));
}

#[test(paused, model = STORES)]
async fn a_replica_that_starts_beside_a_retry_does_not_pause_again(store: Store) {
    let service = Service::on(store);
    let [old, new] = [(); 2].map(|()| service.replica());
    sleep(UNTIL_DUE).await;
    old.job.run(async |_| Err::<(), _>(Error::Closed)).await.unwrap_err();
    working(&old.job, LENGTH);
    sleep(secs(1)).await;
    service.repeat(new.job.tries(2), LENGTH, true);

    old.stop().await;

    assert_eq!(service.starts_within(secs(1)).await, [3]);
}

#[test(paused, model = STORES)]
async fn a_loop_that_is_stopped_while_it_counts_a_try_starts_no_work(store: Store) {
    let service = Service::on(store);
    let old = service.replica();
    let slow = old.link.on(count_writes()).nth(1).delay_replies(secs(1));

    let repeating = old
        .job
        .clone()
        .repeat_until(slow.fired(), async |_| anyhow::bail!("the work has run"));
    repeating.await.unwrap();
    service.deploy();

    assert_eq!(service.starts_within(secs(2)).await, [2]);
}

/// The lock is lost while the count is unanswered, so the store learns of no return.
#[test(paused)]
async fn a_loop_remembers_a_try_that_it_could_not_return() {
    for (fault, number) in [(Fault::LoseReply, 2), (Fault::Lose, 1)] {
        let service = Service::on(Store::Redis);
        let old = service.replica();
        old.link.on(count_writes()).times(2).inject(fault);
        service.repeat(old.job.clone().lease(Lease::fixed(ms(1_900))), ms(100), false);

        assert_eq!(service.starts_within(secs(900)).await, [number], "{fault:?}");
    }
}

#[test(paused, model = STORES)]
async fn only_ten_tries_of_a_time_are_returned(store: Store) {
    let service = Service::on(store);
    let mut old = service.working_replica().await;

    for _ in 0..15 {
        old.stop().await;
        old = service.deploy();
        sleep(secs(1)).await;
    }

    assert_eq!(service.starts_within(secs(100)).await, Vec::from_iter(2..=11));
    assert_eq!(service.failed_tries().await, 1);

    service.clock.step_to(service.clock.wall_time() + DAY);
    assert_eq!(service.starts_within(secs(40)).await, [1]);
    old.stop().await;
    assert_eq!(service.failed_tries().await, 0);
}

#[test(paused, model = STORES)]
async fn a_failure_after_a_return_counts_and_clearing_the_mark_clears_both(store: Store) {
    let service = Service::on(store);
    service.working_replica().await.stop().await;
    let next = service.replica();
    service.repeat(next.job.clone(), secs(1), false);

    assert_eq!(service.starts_within(secs(900)).await, [2]);
    assert_eq!(service.failed_tries().await, 1);

    assert!(next.keeper.clear_mark("job").await.unwrap());
    next.job.run(async |_| Err::<(), _>(Error::Closed)).await.unwrap_err();
    assert_eq!(service.failed_tries().await, 1);
}

#[test(paused, model = STORES)]
async fn an_error_and_max_hold_count_although_the_keeper_is_closing(store: Store) {
    for is_error in [true, false] {
        let service = Service::on(store);
        let replica = service.replica();
        if is_error {
            service.repeat(replica.job.clone(), secs(2), false);
        } else {
            service.repeat(replica.job.clone().max_hold(secs(2)), LENGTH, true);
        }
        sleep(UNTIL_DUE + secs(1)).await;

        replica.stop().await;

        assert_eq!(service.failed_tries().await, 1, "{is_error}");
    }
}

#[test(paused, model = STORES)]
async fn a_cancelled_run_with_at_most_once_does_not_start_again(store: Store) {
    let service = Service::on(store);
    let [old, new] = [(); 2].map(|()| service.replica());
    service.repeat(old.job.clone().at_most_once(), LENGTH, true);
    sleep(UNTIL_DUE + secs(1)).await;
    service.repeat(new.job.at_most_once(), LENGTH, true);

    old.stop().await;

    assert_eq!(service.starts_within(secs(900)).await, [1]);
}

#[test(paused, model = STORES)]
async fn the_view_of_a_returned_try_keeps_the_lock(store: Store) {
    let service = Service::on(store);
    let old = service.replica();
    spawn(old.job.clone().repeat(async |run| {
        let view = run.hold().clone();
        succeeding(spawn(sleep(secs(60)).map(|()| drop(view)))).await.map(drop)
    }));
    sleep(UNTIL_DUE + secs(1)).await;
    service.deploy();

    old.keeper.close_within(GRACE).await;

    assert_eq!(service.starts_within(secs(50)).await, [0; 0]);
    assert_eq!(service.starts_within(secs(6)).await, [2]);
}

/// As when the work blocks the thread of its loop.
#[test(paused, model = STORES)]
async fn the_try_of_a_call_that_is_not_polled_is_returned(store: Store) {
    let service = Service::on(store);
    let old = service.replica();
    sleep(UNTIL_DUE).await;
    let mut call = Box::pin(old.job.run(async |_| succeeding(sleep(LENGTH)).await));
    timeout(secs(1), &mut call).await.unwrap_err();

    old.stop().await;

    sleep(secs(60)).await;
    assert_eq!(service.failed_tries().await, 0);
}

#[test(paused, model = STORES)]
async fn a_try_whose_work_never_began_is_returned(store: Store) {
    // The last delay outlasts `max_hold`.
    for (fault, max_hold) in [
        (Fault::DelayReply(ms(1_500)), DAY),
        (Fault::DelayRequest(ms(1_500)), DAY),
        (Fault::LoseReply, DAY),
        (Fault::Lose, DAY),
        (Fault::DelayReply(ms(1_500)), secs(1)),
    ] {
        let service = Service::on(store);
        let old = service.replica();
        let slow = old.link.on(count_writes()).nth(1).inject(fault);
        service.repeat(old.job.clone().max_hold(max_hold), LENGTH, true);
        slow.fired().await;
        sleep(ms(1_200)).await;

        old.stop().await;
        service.deploy();

        assert_eq!(service.starts_within(secs(2)).await, [2], "{fault:?} {max_hold:?}");
    }
}

#[test(paused, model = STORES)]
async fn a_call_that_is_dropped_before_its_work_returns_its_try(store: Store) {
    let service = Service::on(store);
    let replica = service.replica();
    let slow = replica.link.on(count_writes()).nth(1).delay_replies(secs(1));

    tokio::select! {
        biased;
        () = slow.fired() => {}
        _ = runs(&replica.job) => panic!("the work has run"),
    }

    sleep(secs(3)).await;
    assert_eq!(service.failed_tries().await, 0);
}

#[test(paused, model = STORES)]
async fn a_return_that_fails_leaves_time_for_the_release(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    let old = service.working_replica().await;
    old.link.on(Matcher::requests().when(is_for_returns)).black_hole();

    assert_eq!(old.keeper.close_within(GRACE).await.freed, ["job"]);

    assert_eq!(service.failed_tries().await, 1);
    assert_eq!(warnings.count("cannot return a try"), 1);
}

/// The second replica does not see the return when it gets the lock.
#[test(paused, model = STORES)]
async fn a_loop_that_has_given_up_finds_a_late_return(store: Store) {
    let service = Service::on(store);
    let old = service.working_replica().await;
    let reads = service.deploy().link.on(Matcher::requests().when(is_for_returns));
    reads.times(2).refuse(Refusal::Permission);

    old.stop().await;

    assert_eq!(service.starts_within(secs(10)).await, [0; 0]);
    assert_eq!(service.starts_within(secs(60)).await, [2]);
}

/// The first replica's count arrives after its lease, so the second one fails under the same number.
#[test(paused)]
async fn a_replica_without_the_lock_does_not_return_the_failure_of_another() {
    let service = Service::on(Store::Redis);
    let [first, second] = [(); 2].map(|()| service.replica());
    let lost = first.link.on(count_writes()).delay_requests(ms(1_500));
    sleep(UNTIL_DUE).await;
    let job = first.job.lease(Lease::fixed(secs(1)));
    let late = spawn(async move { runs(&job).await });
    lost.fired().await;

    second.job.run(async |_| Err::<(), _>(Error::Closed)).await.unwrap_err();

    late.await.unwrap().unwrap_err();
    sleep(secs(60)).await;
    assert_eq!(service.failed_tries().await, 1);
}

/// Whichever request of a deployment fails, no failure is cancelled, and the keeper closes in time.
#[test(paused, model = STORES)]
async fn a_return_bears_a_fault_of_each_request(store: Store) {
    let faults = [Fault::LoseReply, Fault::Lose, Fault::DelayRequest(secs(30))];
    for (fault, number) in faults
        .into_iter()
        .flat_map(|fault| (1..8).map(move |number| (fault, number)))
    {
        let service = Service::on(store);
        let old = service.working_replica().await;
        old.link.on(Matcher::requests()).nth(number).inject(fault);
        service.repeat(service.replica().job.tries(2), secs(1), false);

        assert!(duration_of(old.keeper.close_within(GRACE)).await <= GRACE + ms(1));

        let failures = service.starts_within(secs(300)).await.len();
        assert_matches!(failures, 1 | 2, "{fault:?} of request {number}");
        assert_eq!(service.failed_tries().await, 2, "{fault:?} of request {number}");
    }
}

#[test(paused, model = STORES)]
async fn a_job_that_nobody_interrupts_never_asks_for_returns(store: Store) {
    let service = Service::on(store);
    let _replicas = [(); 3].map(|()| service.deploy());

    assert_eq!(service.starts_within(LENGTH * 2).await, [1]);

    assert_eq!(
        service.fleet.network.count(&Matcher::requests().when(is_for_returns)),
        0
    );
}

#[test(paused, model = STORES)]
async fn a_held_lock_does_not_make_a_new_job_run_before_its_first_time(store: Store) {
    let service = Service::on(store);
    sleep(secs(3_600)).await;
    let old = service.deploy();
    sleep(secs(1)).await;
    let pause = service.fleet.keeper().mutex("job").lock().await.unwrap();

    old.stop().await;
    service.deploy();
    sleep(secs(1)).await;
    pause.unlock().await.unwrap();

    assert_eq!(service.starts_within(secs(900)).await, [0; 0]);
}

#[test(paused, model = STORES)]
async fn a_try_that_lasts_past_the_next_time_causes_no_wrong_advice(store: Store) {
    // The second try succeeds, or fails as the last one.
    for succeeds in [true, false] {
        let service = Service::on(store);
        let warnings = Warnings::collect();
        let end = Instant::now() + UNTIL_DUE + secs(90);
        for replica in [(); 2].map(|()| service.replica()) {
            let job = replica.keeper.job("job").once_per(secs(60)).tries(2);
            spawn(job.repeat(async move |run| {
                anyhow::ensure!(Instant::now() >= end || run.try_number() == 2, "the database is down");
                tokio::time::sleep_until(end).await;
                anyhow::ensure!(succeeds || run.try_number() == 1, "the database is down");
                Ok(())
            }));
        }

        tokio::time::sleep_until(end + secs(5)).await;

        assert_eq!(warnings.count("Job::run"), 0);
        assert_eq!(warnings.count("its tries have failed"), usize::from(!succeeds));
    }
}
