//! Single calls of a job with a cron schedule, as cron or an operator makes them.

use std::assert_matches;

use lockkeeper::InvalidInput;

use super::*;
use crate::fixture::{WallClock, timed, utc};

/// A new process, and its job with a schedule in Berlin's time. In winter that is an hour ahead of UTC.
fn scheduled(fleet: &Fleet, clock: &WallClock, expression: &str) -> (Keeper, Job) {
    let keeper = fleet.process(Keeper::builder().clock(clock.clone())).1;
    let job = keeper.job("job").cron(expression, "Europe/Berlin");
    (keeper, job)
}

/// Tells a failure of the work from one of the library.
#[derive(Debug)]
enum RunError {
    Work,
    Library,
}

impl From<Error> for RunError {
    fn from(_: Error) -> Self {
        Self::Library
    }
}

/// Three o'clock in Berlin on 92 days, which include the start of daylight saving time.
fn nights() -> impl Iterator<Item = std::time::SystemTime> {
    (0..92).map(|day| {
        let night = utc("2027-03-01 02:00:00") + secs(86_400 * day);
        if night < utc("2027-03-28 00:00:00") {
            night
        } else {
            night - secs(3_600)
        }
    })
}

#[test(paused, model = STORES)]
async fn a_run_that_is_repeated_in_the_morning_does_not_take_the_next_night(store: Store) {
    let fleet = Fleet::on(store);
    let clock = WallClock::at("2027-03-01 00:00:00");
    let (_, job) = scheduled(&fleet, &clock, "0 3 * * *");

    for night in nights() {
        clock.step_to(night);
        let failed = job.run(async |_| Err::<(), _>(RunError::Work)).await;
        assert_matches!(failed, Err(RunError::Work));

        // An operator repeats the failed run seven hours later.
        clock.step_to(night + secs(7 * 3_600));
        assert!(runs(&job).await.unwrap());
    }
}

#[test(paused, model = STORES)]
async fn calls_with_a_random_delay_cause_one_run_each_night(store: Store) {
    let fleet = Fleet::on(store);
    let clock = WallClock::at("2027-03-01 00:00:00");
    let job = scheduled(&fleet, &clock, "30 3 * * *").1.at_most_once();

    for night in nights() {
        // Three calls come at random times between 03:30 and 04:30. Only the first to be made runs the work.
        for is_first in [true, false, false] {
            clock.step_to(night + secs(fastrand::u64(1_800..5_400)));
            assert_eq!(runs(&job).await.unwrap(), is_first);
        }
    }
}

#[test(paused, model = STORES)]
async fn a_mark_from_a_wrong_clock_is_an_error_until_it_is_cleared(store: Store) {
    let fleet = Fleet::on(store);
    let clock = WallClock::at("2028-01-10 09:00:00");
    let (keeper, job) = scheduled(&fleet, &clock, "0 3 * * *");
    assert!(runs(&job).await.unwrap());

    // The clock was a year ahead. The error names the call's scheduled time, that of the mark, and the remedy.
    clock.step_to(utc("2027-01-10 09:00:00"));
    let error = runs(&job).await.unwrap_err();
    assert_matches!(error, Error::MarkInFuture { .. });
    for part in ["2027-01-10T02:00:00Z", "2028-01-10T02:00:00Z", "clear_mark"] {
        assert!(error.to_string().contains(part), "{error}");
    }

    assert!(keeper.clear_mark("job").await.unwrap());
    assert!(runs(&job).await.unwrap());

    // A call for yesterday also finds a later mark, but a correct one. So its error does not advise clearing it.
    let late = runs(&job.due(utc("2027-01-09 09:00:00"))).await.unwrap_err();
    assert_matches!(late, Error::Superseded { .. });
    assert!(!late.to_string().contains("clear"), "{late}");
}

/// By default, a call waits for a busy lock for one gap of the schedule. A mark lasts for three gaps.
#[test(paused, model = STORES)]
async fn the_mark_and_the_wait_follow_uneven_gaps(store: Store) {
    // The call belongs to 09:00. Its gap ends at 09:02, and the next two at 09:03 and 09:15.
    let one_gap = secs(2 * 60);
    let three_gaps = secs(15 * 60);

    let fleet = Fleet::on(store);
    let clock = WallClock::at("2027-01-10 09:01:00");
    let (keeper, job) = scheduled(&fleet, &clock, "0,2,3,15 * * * *");
    let job = job.due(clock.wall_time());
    let guard = keeper.mutex("job").lock().await.unwrap();

    let (result, took) = timed(runs(&job)).await;
    assert!(result.unwrap_err().is_busy(), "{took:?}");
    assert_eq!(took.as_secs(), one_gap.as_secs(), "{took:?}");

    drop(guard);
    let runs_after = async |pause| {
        sleep(pause).await;
        runs(&job).await.unwrap()
    };
    assert!(runs_after(Duration::ZERO).await, "there is no mark yet");
    assert!(!runs_after(three_gaps - secs(1)).await, "the mark has a second left");
    assert!(runs_after(secs(2)).await, "the mark has expired");
}

#[test(paused)]
async fn a_bad_schedule_fails_before_any_request() {
    let fleet = Fleet::on(Store::Redis);
    let keeper = fleet.replica().keeper;
    for (expression, zone) in [
        ("", "UTC"),
        ("0 25 * * *", "UTC"),
        ("0 0 30 2 *", "UTC"),
        ("0 0 3 * * * 2030", "UTC"),
        ("@reboot", "UTC"),
        ("0 3 * * *", ""),
        ("0 3 * * *", "Berlin"),
        ("0 3 * * *", "Etc/Unknown"),
    ] {
        let job = keeper.job("job").cron(expression, zone);

        let error = runs(&job).await.unwrap_err();
        assert_matches!(
            error,
            Error::Invalid {
                what: InvalidInput::Schedule,
                ..
            }
        );

        let repeat_error = job.repeat(async |_| Ok::<_, Error>(())).await.unwrap_err();
        assert_eq!(repeat_error.to_string(), error.to_string());
    }

    assert_eq!(fleet.network.count(&Matcher::requests()), 0);
}
