//! The supervisor's documented exit codes. The tests repeat the numbers, so that a change in the CLI makes them fail.

use nix::sys::signal::Signal;

/// The lock was lost while the command ran.
pub(crate) const LOST: i32 = 79;
pub(crate) const NOT_EXECUTABLE: i32 = 126;
pub(crate) const NOT_FOUND: i32 = 127;

pub(crate) const BY_SIGINT: i32 = by_signal(Signal::SIGINT);
pub(crate) const BY_SIGKILL: i32 = by_signal(Signal::SIGKILL);
pub(crate) const BY_SIGTERM: i32 = by_signal(Signal::SIGTERM);

/// The exit code after this signal has ended the command, or the wait for the lock.
pub(crate) const fn by_signal(signal: Signal) -> i32 {
    128 + signal as i32
}
