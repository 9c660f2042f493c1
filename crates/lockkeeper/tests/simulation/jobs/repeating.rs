//! Tests `Job::repeat`: which scheduled times get a run, through deployments, outages and changes of the clock.
//!
//! The wall clock of each test starts at 09:04:00 UTC. Schedules are in Berlin's time, which in January is an hour
//! ahead, but all expected times are in UTC.

use std::assert_matches;
use std::sync::{Arc, Mutex};

use lockkeeper::Lease;

use super::*;
use crate::fixture::{UNREACHABLE_AFTER, WallClock, Warnings, duration_of, soon, timed, utc};
use crate::winding_down::{assert_just_after, stop_slowly};

const EVERY_FIVE_MINUTES: &str = "*/5 * * * *";

type Loop = JoinHandle<anyhow::Result<()>>;

/// The replicas of a service, which share a wall clock.
struct Service {
    fleet: Fleet,
    clock: WallClock,
    /// The scheduled time of each run that has started, as hours and minutes in UTC.
    starts: Arc<Mutex<Vec<String>>>,
}

impl Service {
    fn on(store: Store) -> Self {
        Self {
            fleet: Fleet::on(store),
            clock: WallClock::at("2027-01-10 09:04:00"),
            starts: Arc::default(),
        }
    }

    fn replica(&self, expression: &str) -> Replica {
        let (link, keeper) = self.fleet.process(Keeper::builder().clock(self.clock.clone()));
        let job = keeper.job("job").cron(expression, "Europe/Berlin");
        Replica { link, job, keeper }
    }

    /// Starts the loop of a job whose work notes its start, takes `length`, and returns `result`.
    fn repeat(&self, job: Job, length: Duration, result: Result<(), &'static str>) -> Loop {
        let starts = Arc::clone(&self.starts);
        spawn(job.repeat(async move |run| {
            let due = jiff::Timestamp::try_from(run.due()).unwrap().to_string();
            let hours_and_minutes = &due[11..16];
            starts.lock().unwrap().push(hours_and_minutes.to_owned());
            sleep(length).await;
            result.map_err(anyhow::Error::msg)
        }))
    }

    /// Starts a replica whose work succeeds after a minute.
    fn deploy(&self, expression: &str) -> (Replica, Loop) {
        let replica = self.replica(expression);
        let repeating = self.repeat(replica.job.clone(), secs(60), Ok(()));
        (replica, repeating)
    }

    /// Waits, and returns the runs that have started since the last call.
    async fn starts_within(&self, seconds: u64) -> String {
        sleep(secs(seconds)).await;
        std::mem::take(&mut *self.starts.lock().unwrap()).join(" ")
    }
}

/// Closes the keeper without any time for a run to finish.
async fn stop((replica, repeating): (Replica, Loop)) {
    assert!(!replica.keeper.close_within(secs(2)).await.timed_out);
    soon("the end of the loop", repeating).await.unwrap().unwrap();
}

#[test(paused, model = STORES)]
async fn each_time_runs_once_and_none_at_deployment(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    let replicas = [(); 3].map(|()| service.deploy(EVERY_FIVE_MINUTES));

    // Nothing runs until 09:04:59, and two times have run by 09:14.
    assert_eq!(service.starts_within(59).await, "");
    assert_eq!(service.starts_within(541).await, "09:05 09:10");

    // The new schedule does not catch up on 09:12, and first runs at 09:16.
    join_all(replicas.map(stop)).await;
    let _changed_schedule = service.deploy("*/4 * * * *");
    assert_eq!(service.starts_within(121).await, "09:16");

    assert_eq!(warnings.total(), 0);
}

#[test(paused, model = STORES)]
async fn a_new_replica_finishes_what_the_old_ones_have_left(store: Store) {
    let service = Service::on(store);
    let first = service.deploy(EVERY_FIVE_MINUTES);
    assert_eq!(service.starts_within(70).await, "09:05");

    // There is no mark yet, but the lock is held. The first replica stops during its run, and the second repeats it.
    let second = service.deploy(EVERY_FIVE_MINUTES);
    assert_eq!(service.starts_within(1).await, "");
    stop(first).await;
    assert_eq!(service.starts_within(300).await, "09:05 09:10");

    // The run for 09:10 is cut short too. The lock is free, and only the older mark shows that a run is missing.
    stop(second).await;
    let third = service.deploy(EVERY_FIVE_MINUTES);
    assert_eq!(service.starts_within(70).await, "09:10");

    // The third replica has finished its run, so nothing is left for the fourth.
    stop(third).await;
    let _fourth = service.deploy(EVERY_FIVE_MINUTES);
    assert_eq!(service.starts_within(70).await, "");
}

#[test(paused, model = STORES)]
async fn an_interrupted_first_run_is_repeated(store: Store) {
    let service = Service::on(store);

    // The second round changes the schedule, so the mark of the first is none of its times.
    for (expression, due) in [(EVERY_FIVE_MINUTES, "09:05"), ("*/4 * * * *", "09:08")] {
        let first = service.deploy(expression);
        assert_eq!(service.starts_within(70).await, due);
        stop(first).await;

        // The lock is free, and no run of this schedule has left a mark.
        sleep(secs(40)).await;
        let second = service.deploy(expression);
        assert_eq!(service.starts_within(65).await, due);
        stop(second).await;

        let third = service.deploy(expression);
        assert_eq!(service.starts_within(5).await, "");
        stop(third).await;
    }
}

#[test(paused, model = STORES)]
async fn the_first_sight_of_a_job_is_recorded_and_is_no_run(store: Store) {
    let service = Service::on(store);
    for _ in 0..2 {
        let restarted = service.deploy(EVERY_FIVE_MINUTES);
        assert_eq!(service.starts_within(5).await, "");
        stop(restarted).await;
    }

    let Replica { keeper, job, .. } = service.replica(EVERY_FIVE_MINUTES);
    let first_due = keeper.job_first_due("job").await.unwrap();
    assert_eq!(first_due, Some(utc("2027-01-10 09:05:00")));
    assert_eq!(keeper.inspect("job").await.unwrap().mark, None);
    assert!(keeper.scan("*").unwrap().next().await.unwrap().is_none());
    assert!(runs(&job).await.unwrap());

    assert!(keeper.clear_mark("job").await.unwrap());
    assert_eq!(keeper.job_first_due("job").await.unwrap(), None);
}

#[test(paused, model = STORES)]
async fn a_corrected_schedule_replaces_the_first_time_and_the_first_run_removes_it(store: Store) {
    let service = Service::on(store);
    let operator = service.replica(EVERY_FIVE_MINUTES).keeper;

    // The first time falls and rises, and no correction starts a run.
    for (expression, first_due) in [
        ("30 * * * *", "09:30"),
        ("3,6 * * * *", "09:06"),
        ("7 * * * *", "09:07"),
    ] {
        let deployed = service.deploy(expression);
        assert_eq!(service.starts_within(5).await, "");
        let expected = utc(&format!("2027-01-10 {first_due}:00"));
        assert_eq!(operator.job_first_due("job").await.unwrap(), Some(expected));
        stop(deployed).await;
    }

    let _running = service.deploy("7 * * * *");
    assert_eq!(service.starts_within(300).await, "09:07");
    assert_eq!(operator.job_first_due("job").await.unwrap(), None);
}

#[test(paused, model = STORES)]
async fn a_first_time_that_passes_without_a_replica_is_caught_up(store: Store) {
    let service = Service::on(store);
    let first = service.deploy(EVERY_FIVE_MINUTES);
    assert_eq!(service.starts_within(5).await, "");
    stop(first).await;

    sleep(secs(120)).await;
    let _second = service.deploy(EVERY_FIVE_MINUTES);
    assert_eq!(service.starts_within(5).await, "09:05");
}

#[test(paused, model = STORES)]
async fn a_time_is_tried_through_outages_until_the_next_arrives(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    let (replica, _loop) = service.deploy(EVERY_FIVE_MINUTES);

    // An outage until 09:05:40 delays the run.
    replica.link.partition_for(secs(100));
    assert_eq!(service.starts_within(115).await, "09:05");
    assert_eq!(warnings.count("; retrying"), 1);

    // An outage during that run outlasts the lease, so the run starts again.
    replica.link.partition_for(secs(60));
    assert_eq!(service.starts_within(200).await, "09:05");

    // An outage from 09:09:15 to 09:15:55 covers the whole gap of 09:10.
    replica.link.partition_for(secs(400));
    assert_eq!(service.starts_within(500).await, "09:15");

    // The first outage has also kept the replica from learning whether 09:00, the time before its start, had a run.
    assert_eq!(warnings.count("missed a scheduled time"), 2);
    assert_eq!(warnings.count("due=2027-01-10T09:00:00Z"), 1);
    assert_eq!(warnings.count("due=2027-01-10T09:10:00Z"), 1);
}

#[test(paused, model = STORES)]
async fn a_loop_that_starts_during_an_outage_counts_a_failure(store: Store) {
    let service = Service::on(store);
    service.fleet.network.stop(0);
    let (replica, _loop) = service.deploy(EVERY_FIVE_MINUTES);

    sleep(UNREACHABLE_AFTER + secs(1)).await;

    assert_eq!(replica.keeper.stats().failed, 1);
}

/// The replica starts 10 ms before 09:05, and its first read of the mark is still unanswered at that time.
#[test(paused, model = STORES)]
async fn a_start_just_before_a_scheduled_time_is_no_outage(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    sleep(secs(60) - ms(10)).await;

    let (replica, _loop) = service.deploy(EVERY_FIVE_MINUTES);
    let slow = replica.link.on(Matcher::requests()).hold_requests();
    sleep(ms(20)).await;
    slow.release();

    assert_eq!(service.starts_within(1).await, "09:05");
    assert_eq!(warnings.total(), 0);
}

/// The gap ends before any call has given up on the server.
#[test(paused, model = STORES)]
async fn an_outage_that_costs_a_frequent_job_a_time_is_logged(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    let replica = service.replica("*/5 * * * * *");
    service.repeat(replica.job, secs(1), Ok(()));

    // The job is due every five seconds. The outage from second 9 to 21 covers the gaps of seconds 10 and 15.
    sleep(secs(9)).await;
    replica.link.partition();
    sleep(secs(12)).await;

    assert_eq!(warnings.count("missed a scheduled time"), 2);
}

#[test(paused, model = STORES)]
async fn a_frequent_job_does_not_take_a_failing_server_for_a_slow_one(store: Store) {
    for fault in [Fault::RefuseConnection, Fault::Refuse(Refusal::NotReady)] {
        let service = Service::on(store);
        let warnings = Warnings::collect();
        let repeating = service.repeat(service.replica("*/5 * * * * *").job, secs(1), Ok(()));

        sleep(secs(9)).await;
        service.fleet.network.on(Matcher::requests()).inject(fault);
        sleep(secs(12)).await;
        repeating.abort();

        assert_eq!(warnings.count("missed a scheduled time"), 2);
        assert_eq!(warnings.count("slow"), 0);
        assert_eq!(warnings.count("did not reply"), 0);
    }
}

#[test(paused, model = STORES)]
async fn a_hung_run_is_logged_once_and_its_standby_warns_only_of_an_outage(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    service.repeat(service.replica(EVERY_FIVE_MINUTES).job, secs(9_000), Ok(()));
    assert_eq!(service.starts_within(70).await, "09:05");

    // Nothing is logged until 09:09:59.
    let (standby, _loop) = service.deploy(EVERY_FIVE_MINUTES);
    sleep(secs(289)).await;
    assert_eq!(warnings.total(), 0);

    // The next scheduled time causes one warning, and the later ones cause none.
    sleep(secs(2)).await;
    assert_eq!(warnings.count("still running"), 1);
    assert_eq!(service.starts_within(700).await, "");
    assert_eq!(warnings.total(), 1);

    // The standby warns only once it cannot reach the server.
    standby.link.partition();
    sleep(secs(300)).await;
    assert_eq!(warnings.count("missed a scheduled time"), 1);
}

#[test(paused, model = STORES)]
async fn a_panic_is_a_failed_run_whose_tasks_get_time_to_stop(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    let [replica, standby] = [(); 2].map(|()| service.replica(EVERY_FIVE_MINUTES));
    let repeating = spawn(replica.job.clone().repeat(async |run| {
        stop_slowly(run.hold().clone(), ms(500));
        panic!("no rows in {}", run.hold().name())
    }));

    // The run has panicked 100 ms ago, at 09:05, and its task needs 500 ms to stop.
    sleep(secs(60) + ms(100)).await;
    assert_just_after(duration_of(standby.keeper.mutex("job").lock()).await, ms(400));

    // So do the other four tries, and the first for 09:10.
    sleep(secs(300)).await;
    assert_eq!(warnings.count("it panicked: no rows in job"), 6);
    assert_eq!(standby.keeper.inspect("job").await.unwrap().mark, None);
    stop((replica, repeating)).await;
}

#[test(paused, model = STORES)]
async fn the_tasks_of_a_cancelled_run_by_hand_keep_the_lock_with_a_warning(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    let [replica, standby] = [(); 2].map(|()| service.replica(EVERY_FIVE_MINUTES));
    let call = replica.job.run(async |run| {
        stop_slowly(run.hold().clone(), secs(5));
        std::future::pending::<anyhow::Result<()>>().await
    });

    tokio::time::timeout(secs(1), call).await.unwrap_err();
    assert_just_after(duration_of(standby.keeper.mutex("job").lock()).await, secs(5));
    assert_eq!(warnings.count("keeping a lock until its work stops"), 1);
}

/// A new job has no mark that would supersede the earlier time.
#[test(paused, model = STORES)]
async fn a_clock_that_steps_back_starts_no_run(store: Store) {
    let service = Service::on(store);
    let _replica = service.deploy(EVERY_FIVE_MINUTES);
    assert_eq!(service.starts_within(1).await, "");

    // The latest scheduled time is now 08:55. It gets no run, but 09:00 does when it arrives.
    service.clock.step_to(utc("2027-01-10 08:56:00"));
    assert_eq!(service.starts_within(250).await, "09:00");
}

#[test(paused, model = STORES)]
async fn a_widened_schedule_runs_at_deployment_unless_the_mark_is_cleared(store: Store) {
    let service = Service::on(store);
    let hourly = service.replica("0 * * * *");
    assert!(runs(&hourly.job).await.unwrap());

    // The mark of 09:00 is an older time of the new schedule, so the run for 09:03 seems to be missing.
    let widened = service.deploy("0,3 * * * *");
    assert_eq!(service.starts_within(5).await, "09:03");
    stop(widened).await;

    // Without a mark, a new loop waits for the next time.
    hourly.keeper.clear_mark("job").await.unwrap();
    let _restarted = service.deploy("0,3 * * * *");
    assert_eq!(service.starts_within(5).await, "");
}

#[test(paused, model = STORES)]
async fn a_long_run_is_not_cancelled_and_then_only_the_latest_time_counts(store: Store) {
    let service = Service::on(store);
    let replicas = [(); 2].map(|()| service.replica(EVERY_FIVE_MINUTES));
    let _loops = replicas
        .each_ref()
        .map(|replica| service.repeat(replica.job.clone(), secs(700), Ok(())));

    // The run for 09:05 takes until 09:16:40, which is 760 seconds from now. 09:10 then gets no run.
    assert_eq!(service.starts_within(759).await, "09:05");
    assert_eq!(service.starts_within(5).await, "09:15");
    let mark = replicas[0].keeper.inspect("job").await.unwrap().mark;
    assert_eq!(mark, Some(utc("2027-01-10 09:05:00")));
}

#[test(paused, model = STORES)]
async fn overlong_work_counts_as_a_failed_try(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    let job = || service.replica(EVERY_FIVE_MINUTES).job;
    service.repeat(job(), secs(1), Err("the disk is full"));
    service.repeat(job().max_hold(secs(5)), secs(60), Ok(()));
    service.repeat(job().lease(Lease::fixed(secs(5))), secs(60), Ok(()));

    assert_eq!(service.starts_within(359).await, "09:05 09:05 09:05 09:05 09:05");
    assert_eq!(warnings.count("a run of a job has failed"), 5);
    assert_eq!(warnings.count("the disk is full"), 2);
}

/// The deadline passes as at the end of a fixed lease, but the work is not to blame.
#[test(paused, model = STORES)]
async fn a_run_that_loses_its_lock_in_a_pause_of_the_process_is_tried_again(store: Store) {
    let service = Service::on(store);
    let _replica = service.deploy(EVERY_FIVE_MINUTES);
    assert_eq!(service.starts_within(65).await, "09:05");

    // The process pauses for two leases, five seconds into its run.
    service.clock.deadlines.put_forward(secs(60));
    assert_eq!(service.starts_within(200).await, "09:05");
}

#[test(paused, model = STORES)]
async fn a_missing_permission_ends_only_a_loop_that_was_never_served(store: Store) {
    let service = Service::on(store);
    let _served = service.deploy(EVERY_FIVE_MINUTES);
    assert_eq!(service.starts_within(1).await, "");

    let refusing = service
        .fleet
        .network
        .on(Matcher::requests())
        .refuse(Refusal::Permission);
    let newcomer = soon("the error", service.deploy(EVERY_FIVE_MINUTES).1).await.unwrap();
    assert_matches!(newcomer.unwrap_err().downcast(), Ok(Error::Refused { .. }));

    assert_eq!(service.starts_within(120).await, "");
    // The old loop has retried since 09:05. A generous bound for that minute: four requests a second.
    assert!(refusing.times_fired() <= 4 * 60, "{}", refusing.times_fired());

    refusing.remove();
    assert_eq!(service.starts_within(5).await, "09:05");
}

#[test(paused, model = STORES)]
async fn the_loop_follows_a_clock_that_steps_a_year_ahead_and_back(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    let (replica, _loop) = service.deploy("0 3,4 * * *");
    assert_eq!(service.starts_within(1).await, "");

    // The schedule has 02:00 and 03:00 in UTC. After the step ahead, the latest of these runs.
    service.clock.step_to(utc("2028-01-10 09:00:00"));
    assert_eq!(service.starts_within(60).await, "03:00");

    // After the step back, the mark of next year blocks the run for 02:00 until it is cleared.
    service.clock.step_to(utc("2027-01-11 01:58:00"));
    assert_eq!(service.starts_within(200).await, "");
    assert_eq!(warnings.count("is in the future"), 1);

    replica.keeper.clear_mark("job").await.unwrap();
    assert_eq!(service.starts_within(2).await, "02:00");
}

/// Such a mark does not show that the time before the start lacks a run.
#[test(paused, model = STORES)]
async fn a_replica_that_finds_a_mark_in_the_future_logs_it_and_does_not_catch_up(store: Store) {
    let service = Service::on(store);
    let warnings = Warnings::collect();
    let ahead = service.replica(EVERY_FIVE_MINUTES);
    assert!(runs(&ahead.job).await.unwrap());

    service.clock.step_to(utc("2027-01-09 09:04:00"));
    let _replica = service.deploy(EVERY_FIVE_MINUTES);
    assert_eq!(service.starts_within(1).await, "");
    assert_eq!(warnings.count("is in the future"), 1);

    ahead.keeper.clear_mark("job").await.unwrap();
    assert_eq!(service.starts_within(70).await, "09:05");
}

#[test(paused, model = STORES)]
async fn a_time_that_is_missed_for_a_mark_in_the_future_names_that_cause(store: Store) {
    let service = Service::on(store);
    assert!(runs(&service.replica(EVERY_FIVE_MINUTES).job).await.unwrap());
    service.clock.step_to(utc("2027-01-09 09:04:00"));
    let _replica = service.deploy("* * * * *");
    assert_eq!(service.starts_within(110).await, "");

    // The replica gives up the run of 09:05 at 09:06.
    let warnings = Warnings::collect();
    sleep(secs(20)).await;

    assert_eq!(warnings.total(), 1);
    assert_eq!(warnings.count("missed a scheduled time"), 1);
    assert_eq!(warnings.count("is in the future"), 1);
}

#[test(paused, model = STORES)]
async fn a_nightly_job_runs_once_when_the_clocks_change(store: Store) {
    // In March, Berlin's clocks skip 02:30, so the job runs when they change. In October it runs at the first 02:30.
    for (night, due) in [("2027-03-28 00:25:00", "01:00"), ("2027-10-31 00:25:00", "00:30")] {
        let service = Service::on(store);
        service.clock.step_to(utc(night));
        let replicas = [(); 2].map(|()| service.deploy("30 2 * * *"));
        assert_eq!(service.starts_within(70 * 60).await, due);
        join_all(replicas.map(stop)).await;
    }
}

#[test(paused)]
async fn two_schedules_of_one_name_are_warned_of_while_both_loops_run() {
    let service = Service::on(Store::Redis);
    let warnings = Warnings::collect();
    let (replica, first) = service.deploy(EVERY_FIVE_MINUTES);
    let keeper = &replica.keeper;
    let warnings_after = async |job: Job| {
        let repeating = service.repeat(job, secs(1), Ok(()));
        sleep(secs(1)).await;
        repeating.abort();
        sleep(secs(1)).await;
        warnings.count("different schedules")
    };

    assert_eq!(warnings_after(replica.job.clone()).await, 0);
    assert_eq!(warnings_after(hourly(keeper, "other")).await, 0);
    assert_eq!(warnings_after(hourly(keeper, "job")).await, 1);
    assert_eq!(
        warnings_after(keeper.job("job").cron(EVERY_FIVE_MINUTES, "Asia/Kathmandu")).await,
        2
    );

    first.abort();
    sleep(secs(1)).await;
    assert_eq!(warnings_after(hourly(keeper, "job")).await, 2);
}

impl Service {
    /// Starts a loop whose work takes a minute, and which stops after `seconds`.
    fn repeat_for(&self, job: Job, seconds: u64) -> Loop {
        let starts = Arc::clone(&self.starts);
        spawn(job.repeat_until(sleep(secs(seconds)), async move |_| {
            starts.lock().unwrap().push("run".to_owned());
            sleep(secs(60)).await;
            Ok(())
        }))
    }
}

#[test(paused, model = STORES)]
async fn a_stop_lets_a_run_finish_and_records_it(store: Store) {
    // The job is due after 60 seconds. The stop comes before that, or during the run.
    for (stop, ends, starts) in [(30, 30, ""), (90, 120, "run")] {
        let service = Service::on(store);
        let loops = [(); 3].map(|()| service.repeat_for(service.replica(EVERY_FIVE_MINUTES).job, stop));

        let (results, took) = timed(join_all(loops)).await;

        assert!(results.into_iter().all(|result| result.unwrap().is_ok()));
        assert_eq!(took.as_secs(), ends);
        let mark = service.fleet.keeper().inspect("job").await.unwrap().mark;
        assert_eq!(mark, (!starts.is_empty()).then(|| utc("2027-01-10 09:05:00")));
        assert_eq!(service.starts_within(600).await, starts);
    }
}

#[test(paused, model = STORES)]
async fn a_stop_does_not_leave_the_mark_of_at_most_once_without_its_run(store: Store) {
    let service = Service::on(store);
    let replica = service.replica(EVERY_FIVE_MINUTES);
    let repeating = service.repeat_for(replica.job.at_most_once(), 61);
    sleep(secs(59)).await;
    replica.link.on(mark_writes()).delay_replies(ms(1_500));

    repeating.await.unwrap().unwrap();

    assert_eq!(service.starts_within(0).await, "run");
}

#[test(paused, model = STORES)]
async fn a_stop_leaves_a_failing_mark_to_the_background(store: Store) {
    let service = Service::on(store);
    let replica = service.replica(EVERY_FIVE_MINUTES);
    let repeating = service.repeat_for(replica.job, 90);
    sleep(secs(119)).await;
    replica.link.partition_for(secs(100));

    assert_eq!(duration_of(repeating).await.as_secs(), 31);

    sleep(secs(100)).await;
    let mark = replica.keeper.inspect("job").await.unwrap().mark;
    assert_eq!(mark, Some(utc("2027-01-10 09:05:00")));
}
