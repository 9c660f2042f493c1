//! The times at which a job is due: the multiples of a period, or the matches of a cron expression.

#[cfg(feature = "cron")]
mod cron;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::tz::Offset;

use crate::error::{Error, InvalidInput};

const MIN_PERIOD: Duration = Duration::from_secs(1);
const MAX_PERIOD: Duration = Duration::from_hours(400 * 24);

/// The Unix time at which the year 5000 begins. Every earlier time fits into a mark.
const END_OF_SCHEDULES: Duration = Duration::from_hours(1_106_685 * 24);

/// How early a call may come and still count for the next scheduled time, because a timer for 12:00:00 may fire just
/// before it. The allowance is at most a tenth of the gap.
pub(crate) const EARLY_TIMER_ALLOWANCE: Duration = Duration::from_secs(1);

/// An endless series of times, in whole milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Schedule {
    /// The multiples of a period, counted from the Unix epoch.
    Multiples { period_ms: u128 },
    #[cfg(feature = "cron")]
    Cron(std::sync::Arc<cron::CronSchedule>),
}

impl Schedule {
    pub(crate) fn multiples_of(period: Duration) -> Result<Self, Error> {
        if !(MIN_PERIOD..=MAX_PERIOD).contains(&period) {
            let detail = format!("the period {period:?} is not between 1 second and 400 days");
            return Err(Error::invalid(InvalidInput::Schedule, detail));
        }
        Ok(Self::Multiples {
            period_ms: period.as_millis(),
        })
    }

    #[cfg(feature = "cron")]
    pub(crate) fn cron(expression: &str, time_zone: &str) -> Result<Self, Error> {
        // An expression that lists every value of each field has about half as many bytes.
        const MAX_BYTES: usize = 1_024;

        Error::check_length(InvalidInput::Schedule, expression, MAX_BYTES)?;
        Error::check_length(InvalidInput::Schedule, time_zone, MAX_BYTES)?;
        let schedule = cron::CronSchedule::parse(expression, time_zone);
        let schedule = schedule.map_err(|detail| Error::invalid(InvalidInput::Schedule, detail))?;
        Ok(Self::Cron(schedule.into()))
    }

    /// The *gap* that contains `time`: from the latest scheduled time that is not after it, to the next one.
    pub(crate) fn gap_at(&self, time: SystemTime) -> Result<Range<SystemTime>, Error> {
        let unix_time = time
            .duration_since(UNIX_EPOCH)
            .ok()
            .filter(|time| *time < END_OF_SCHEDULES);
        let gap = unix_time.and_then(|time| match self {
            Self::Multiples { period_ms } => {
                let multiple = |number| u64::try_from(number * period_ms).ok().map(Duration::from_millis);
                let number = time.as_millis() / period_ms;
                Some(multiple(number)?..multiple(number + 1)?)
            }
            #[cfg(feature = "cron")]
            Self::Cron(cron) => cron.gap_at(time),
        });

        gap.map(|gap| UNIX_EPOCH + gap.start..UNIX_EPOCH + gap.end)
            .ok_or_else(|| {
                let detail = "the job is due before 1970 or after the year 4999; check the unit of the time";
                Error::invalid(InvalidInput::Schedule, detail)
            })
    }

    /// The gap of a call that a timer has started at `now`, perhaps slightly early.
    pub(crate) fn gap_of_call(&self, now: SystemTime) -> Result<Range<SystemTime>, Error> {
        let allowance = EARLY_TIMER_ALLOWANCE.min(length(&self.gap_at(now)?) / 10);
        self.gap_at(now + allowance)
    }

    /// Formats a time by RFC 3339, in the schedule's time zone.
    pub(crate) fn format(&self, time: SystemTime) -> Option<String> {
        let time = Timestamp::try_from(time).ok()?;
        let offset = match self {
            Self::Multiples { .. } => Offset::UTC,
            #[cfg(feature = "cron")]
            Self::Cron(cron) => cron.offset_at(time),
        };
        Some(time.display_with_offset(offset).to_string())
    }

    pub(crate) fn includes(&self, time: SystemTime) -> bool {
        self.gap_at(time).is_ok_and(|gap| gap.start == time)
    }
}

/// The length of a span, or zero if it ends before it starts.
pub(crate) fn length(span: &Range<SystemTime>) -> Duration {
    span.end.duration_since(span.start).unwrap_or_default()
}
