//! Points in time for the supervisor's deadlines.
//!
//! A lock expires on the server even while this machine is suspended, so these deadlines need a clock that keeps
//! counting then.

use rustix::time::{ClockId, Timespec, clock_gettime};
use std::time::Duration;

/// A moment on the clock that also counts while the machine sleeps (`CLOCK_BOOTTIME`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(Duration);

impl Moment {
    /// The current moment.
    #[must_use]
    pub fn now() -> Self {
        let time = clock_gettime(ClockId::Boottime);
        let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
        let nanoseconds = u32::try_from(time.tv_nsec).unwrap_or(0);
        Self(Duration::new(seconds, nanoseconds))
    }

    /// The moment `time` after boot.
    #[must_use]
    pub fn since_boot(time: Duration) -> Self {
        Self(time)
    }

    /// The time from boot to this moment.
    #[must_use]
    pub fn time_since_boot(self) -> Duration {
        self.0
    }

    /// The moment `time` after this one.
    #[must_use]
    pub fn after(self, time: Duration) -> Self {
        Self(self.0.saturating_add(time))
    }

    /// The time from this moment to `later`, or zero if `later` is earlier.
    #[must_use]
    pub fn until(self, later: Self) -> Duration {
        later.0.saturating_sub(self.0)
    }

    /// Converts to a timer value. It is never zero, which would disarm the timer.
    pub(super) fn timespec(self) -> Timespec {
        let time = self.0.max(Duration::from_nanos(1));
        Timespec {
            tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: i64::from(time.subsec_nanos()),
        }
    }
}
