//! Which scheduled time a call belongs to, above all when the clocks change.

use super::*;

fn utc(text: &str) -> SystemTime {
    format!("{}Z", text.trim_end_matches('Z'))
        .parse::<Timestamp>()
        .unwrap()
        .try_into()
        .unwrap()
}

/// A call counts for the next time if it is early by at most a second, and by at most a tenth of the gap between times.
/// The expressions are in Berlin's time, and the other columns in UTC, which in winter is one hour behind.
#[test]
fn a_call_belongs_to_the_latest_time_unless_it_is_slightly_early() {
    for (expression, now, due) in [
        ("0 3 * * *", "2027-01-10 09:00:00", "2027-01-10 02:00:00"),
        ("0 3 * * *", "2027-01-11 01:59:58.9", "2027-01-10 02:00:00"),
        ("0 3 * * *", "2027-01-11 01:59:59", "2027-01-11 02:00:00"),
        ("* * * * * *", "2027-01-11 00:00:00.89", "2027-01-11 00:00:00"),
        ("* * * * * *", "2027-01-11 00:00:00.9", "2027-01-11 00:00:01"),
        ("@monthly", "2027-02-28 12:00:00", "2027-01-31 23:00:00"),
        // In Berlin, 02:30 is skipped on the first of these days, and happens twice on the second.
        ("30 2,14 * * *", "2027-03-28 05:00:00", "2027-03-28 01:00:00"),
        ("30 2,14 * * *", "2027-10-31 05:00:00", "2027-10-31 00:30:00"),
        ("30 * * * *", "2027-10-31 01:45:00", "2027-10-31 01:30:00"),
        ("0 0 0/1 * * ?", "2027-10-31 01:45:00", "2027-10-31 01:00:00"),
        ("30 1/1 * * *", "2027-10-31 01:45:00", "2027-10-31 01:30:00"),
        ("0 0/1 2 * * ?", "2027-10-31 01:45:00", "2027-10-31 01:45:00"),
        ("0/1 30 2 * * ?", "2027-10-31 01:45:00", "2027-10-31 01:30:59"),
        ("0 30 2,14 1/1 1/1 ?", "2027-10-31 05:00:00", "2027-10-31 00:30:00"),
        ("0 3 * * *", "1970-01-01 00:00:00", "1970-01-01 00:00:00"),
    ] {
        let schedule = Schedule::cron(expression, "Europe/Berlin").unwrap();
        assert_eq!(
            schedule.gap_of_call(utc(now)).unwrap().start,
            utc(due),
            "{expression} at {now}"
        );
    }
}

#[test]
fn six_fields_need_weekdays_that_every_dialect_reads_alike() {
    // Dialects number the weekdays differently, so a weekday as a number is rejected, as is a step without an end.
    for weekdays in [
        "2-6", "1", "0", "6#3", "6L", "MON,3", "MON-5", "FRI#3,2", "2/2", "+2", "MON/2", "*/2",
    ] {
        let error = Schedule::cron(&format!("0 0 13 ? * {weekdays}"), "UTC").expect_err(weekdays);
        assert!(error.to_string().contains("MON-FRI"), "{error}");
    }
}

/// In Spring's dialect this is the first Monday of a month. In a crontab, it is the first seven days and every Monday.
#[test]
fn six_fields_must_say_how_a_day_and_a_weekday_combine() {
    let error = Schedule::cron("0 0 9 1-7 * MON", "UTC").unwrap_err();
    assert!(error.to_string().contains("+MON"), "{error}");
}

#[test]
fn a_step_from_a_star_must_say_how_a_day_and_a_weekday_combine() {
    for (expression, advice) in [
        ("0 3 */1 * MON", "+MON"),
        ("0 3 */2 * 1", "+1"),
        ("0 3 15 * */2", "+*/2"),
    ] {
        let error = Schedule::cron(expression, "UTC").expect_err(expression);
        assert!(error.to_string().contains(advice), "{error}");
    }
}

#[test]
fn a_seventh_field_allows_neither_a_year_nor_an_ambiguity() {
    for (expression, advice) in [("0 0 0 * * ? 2030", "without a year"), ("0 0 0 ? * 2 *", "MON-FRI")] {
        let error = Schedule::cron(expression, "UTC").expect_err(expression);
        assert!(error.to_string().contains(advice), "{error}");
    }
}

#[test]
fn names_steps_and_the_numbers_of_a_crontab_are_accepted() {
    let saturday = utc("2027-01-02 00:01:00");
    for (expression, next) in [
        ("0 0 13 ? * MON-FRI", "2027-01-04 13:00:00"),
        ("0 0 13 ? * tue-fri/2", "2027-01-05 13:00:00"),
        ("0 0 13 ? * FRI#3", "2027-01-15 13:00:00"),
        ("0 0 13 ? * FRIL", "2027-01-29 13:00:00"),
        ("0 13 * * 0", "2027-01-03 13:00:00"),
        ("0 13 * * 7", "2027-01-03 13:00:00"),
        ("0 0/5 * * * ?", "2027-01-02 00:05:00"),
        ("0 13 15 * MON", "2027-01-04 13:00:00"),
        ("0 0 13 15 * +MON", "2027-02-15 13:00:00"),
        ("0 3 */1 * +MON", "2027-01-04 03:00:00"),
        ("0 3 15 * +*/2", "2027-04-15 03:00:00"),
        ("0 3 1-31/2 * MON", "2027-01-03 03:00:00"),
        ("0 3 */2 * *", "2027-01-03 03:00:00"),
        ("0 0 0 * * ? *", "2027-01-03 00:00:00"),
        ("3/5 * * * *", "2027-01-02 00:03:00"),
    ] {
        let schedule = Schedule::cron(expression, "UTC").unwrap();
        assert_eq!(schedule.gap_at(saturday).unwrap().end, utc(next), "{expression}");
    }
}

/// The search backwards must find the same times as the search forwards, or a late call would run a second time.
#[test]
fn the_gaps_fit_together_when_the_clocks_change() {
    for (zone, day_before) in [
        ("Europe/Berlin", "2027-03-27"),
        ("Europe/Berlin", "2027-10-30"),
        ("America/Santiago", "2025-04-05"),
        ("America/Santiago", "2025-09-06"),
        ("Australia/Lord_Howe", "2025-04-05"),
        ("Australia/Lord_Howe", "2025-10-04"),
    ] {
        for expression in [
            "30 2 * * *",
            "0 0 * * *",
            "0,15,45 0-3,23 * * *",
            "*/20 * * * *",
            "0 */2 * * *",
        ] {
            let schedule = Schedule::cron(expression, zone).unwrap();
            let first = utc(&format!("{day_before} 12:00:00"));

            // A gap lies between two scheduled times. Each step of five minutes must find the same gap or the next.
            let mut gap = schedule.gap_at(first).unwrap();
            for time in (0..24 * 12).map(|step| first + Duration::from_secs(300 * step)) {
                let found = schedule.gap_at(time).unwrap();
                let fits = found.contains(&time) && (found == gap || found.start == gap.end);
                assert!(fits, "{expression} in {zone} at {time:?}: {found:?} after {gap:?}");
                gap = found;
            }
        }
    }
}

#[cfg(feature = "cron")]
#[test]
fn a_schedule_that_the_clocks_always_skip_is_rejected() {
    for (expression, zone) in [
        ("* * 2 25-31 3 +SUN", "Europe/Berlin"),
        ("*/20 2 8-14 3 +SUN", "America/New_York"),
    ] {
        let error = Schedule::cron(expression, zone).unwrap_err();
        assert!(error.to_string().contains("clocks go forward"), "{error}");
        Schedule::cron(expression, "UTC").unwrap();
    }

    // Skipped in some years, in a part of the hours, or at a fixed time.
    for expression in ["* * 2 25 3 *", "* * 2-3 25-31 3 +SUN", "0 30 2 25-31 3 +SUN"] {
        Schedule::cron(expression, "Europe/Berlin").unwrap();
    }
}

#[cfg(feature = "cron")]
#[test]
fn a_huge_expression_is_rejected_without_being_quoted() {
    let error = Schedule::cron(&format!("{}0 * * * *", "0,".repeat(100_000)), "UTC").unwrap_err();
    assert!(error.to_string().ends_with("at most 1024 are allowed"), "{error}");
}
