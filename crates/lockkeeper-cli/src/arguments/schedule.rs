//! The value of `--once-per`.

use std::time::Duration;

use lockkeeper::parse_duration;

/// When a job is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// At each multiple of a duration.
    Period(Duration),
    /// At each match of an expression, which the library checks.
    Cron(String),
}

pub(super) fn parse_schedule(text: &str) -> Result<Schedule, String> {
    match parse_duration(text) {
        Ok(period) => Ok(Schedule::Period(period)),
        Err(_) if text.contains(['*', '@']) || text.split_whitespace().count() >= 5 => {
            Ok(Schedule::Cron(text.to_owned()))
        }
        Err(problem) => Err(format!(
            "{problem}; for a calendar, put a cron expression in quotes, as in '0 3 * * *'"
        )),
    }
}
