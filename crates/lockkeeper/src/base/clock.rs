//! The clock on which deadlines are measured, and [`Moment`], a reading of it.
//!
//! The library calls it the *deadline clock*. `std::time::Instant` is not good enough for this, because it stops on
//! some systems while the machine is suspended. The lease on the server keeps running meanwhile, so a holder would wake
//! up and still trust an expired lock.

use std::any::Any;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A monotonic clock for deadlines that keeps running during system suspend.
///
/// This clock alone decides whether a hold's deadline has passed. Timers only trigger the check. Most tests need only
/// [`ManualClock`](crate::ManualClock), which also wakes those timers. To test how your code handles a pause with a
/// real server, pass your own clock to [`KeeperBuilder::clock`](crate::KeeperBuilder::clock). Make it jump ahead
/// while the lock is held. Leases on the server, and the wall clock of jobs, do not follow that jump.
///
/// # Examples
/// ```
/// use std::time::Duration;
///
/// /// A clock on which the machine slept for an hour right after start.
/// #[derive(Debug)]
/// struct AfterSleep(std::time::Instant);
///
/// impl lockkeeper::Clock for AfterSleep {
///     fn now(&self) -> Duration {
///         self.0.elapsed() + Duration::from_hours(1)
///     }
/// }
/// # lockkeeper::Clock::now(&AfterSleep(std::time::Instant::now()));
/// ```
pub trait Clock: Any + fmt::Debug + Send + Sync {
    /// The time elapsed since an arbitrary, fixed origin.
    fn now(&self) -> Duration;

    /// The wall clock, as the time since 1970.
    ///
    /// **Unstable:** public only for the simulation, which gives each process its own.
    #[doc(hidden)]
    fn unix_time(&self) -> Duration {
        unix_time()
    }
}

/// A moment on the deadline clock, in nanoseconds since its origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Moment(u64);

impl Moment {
    /// A moment before every reading of the clock.
    pub(crate) const ZERO: Self = Self(0);

    /// A moment that is never reached.
    pub(crate) const MAX: Self = Self(u64::MAX);

    pub(crate) const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    pub(crate) const fn as_nanos(self) -> u64 {
        self.0
    }

    pub(crate) fn of(clock: &dyn Clock) -> Self {
        Self(nanos(clock.now()))
    }

    pub(crate) fn plus(self, span: Duration) -> Self {
        Self(self.0.saturating_add(nanos(span)))
    }

    #[cfg(feature = "redis")]
    pub(crate) fn minus(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(span)))
    }

    /// The time from `earlier` to this moment, or zero if `earlier` is later.
    pub(crate) const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// This moment, or `limit` if there is one and it is earlier.
    pub(crate) fn or_earlier(self, limit: Option<Self>) -> Self {
        limit.map_or(self, |limit| self.min(limit))
    }
}

/// A [`Moment`] that threads share without a lock.
#[derive(Debug, Default)]
pub(crate) struct AtomicMoment(AtomicU64);

impl AtomicMoment {
    pub(crate) const fn new(moment: Moment) -> Self {
        Self(AtomicU64::new(moment.0))
    }

    pub(crate) fn get(&self) -> Moment {
        Moment::from_nanos(self.0.load(Ordering::Acquire))
    }

    pub(crate) fn set(&self, moment: Moment) {
        self.0.store(moment.as_nanos(), Ordering::Release);
    }

    /// Sets the value to `moment`, unless it is later already.
    pub(crate) fn raise(&self, moment: Moment) {
        self.0.fetch_max(moment.as_nanos(), Ordering::AcqRel);
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// The Unix time by this machine's wall clock. That clock can jump, so no deadline may depend on it.
#[allow(clippy::disallowed_methods, reason = "the one place that reads the wall clock")]
pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The system's clock. The guide lists the [platforms](crate::guide::limitations#platforms) on which it includes
/// suspend.
#[derive(Debug, Default)]
pub(crate) struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        cfg_select! {
            // `Instant` stops during suspend on Linux and macOS. These two clocks keep running.
            any(target_os = "linux", target_os = "android") => read(rustix::time::ClockId::Boottime),
            unix => read(rustix::time::ClockId::Monotonic),
            // On Windows, `Instant` reads `QueryPerformanceCounter`, which includes standby and hibernation.
            _ => {{
                use std::sync::LazyLock;
                use std::time::Instant;

                static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
                // Add a second, so that every reading is later than `Moment::ZERO`, as the time since boot is on Unix.
                ORIGIN.elapsed() + Duration::from_secs(1)
            }}
        }
    }
}

#[cfg(unix)]
fn read(clock: rustix::time::ClockId) -> Duration {
    let time = rustix::time::clock_gettime(clock);

    // Neither part is ever negative on these clocks.
    Duration::new(
        u64::try_from(time.tv_sec).unwrap_or(0),
        u32::try_from(time.tv_nsec).unwrap_or(0),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_clock_rises() {
        let first = Moment::of(&SystemClock);
        let second = Moment::of(&SystemClock);
        assert!(second >= first && first.as_nanos() > 0);
    }

    #[test]
    fn arithmetic_saturates() {
        assert_eq!(Moment::MAX.plus(Duration::MAX), Moment::MAX);
        assert_eq!(Moment::from_nanos(1).since(Moment::MAX), Duration::ZERO);
    }
}
