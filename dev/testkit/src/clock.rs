//! The monotonic, machine-wide clock that timestamps histories.

/// Nanoseconds since the machine was started, sleep included (`CLOCK_BOOTTIME`).
///
/// All processes of a machine read the same clock, so their timestamps are comparable. Systems other than Linux use the
/// monotonic clock instead.
///
/// # Panics
///
/// If the machine has been running for more than 584 years.
#[must_use]
pub fn boot_time_ns() -> u64 {
    #[cfg(target_os = "linux")]
    let clock = rustix::time::ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let clock = rustix::time::ClockId::Monotonic;

    let now = rustix::time::clock_gettime(clock);
    let seconds = u64::try_from(now.tv_sec).expect("the boot clock is never negative");
    let nanoseconds = u64::try_from(now.tv_nsec).expect("nanoseconds are never negative");
    seconds
        .checked_mul(1_000_000_000)
        .and_then(|whole| whole.checked_add(nanoseconds))
        .expect("the boot clock fits 64 bits")
}
