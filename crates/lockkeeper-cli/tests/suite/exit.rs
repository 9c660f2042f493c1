//! The CLI's documented exit codes. The tests repeat the numbers, so that a change in the CLI makes them fail.

pub(crate) const FAILURE: i32 = 1;
pub(crate) const USAGE: i32 = 64;
pub(crate) const UNREACHABLE: i32 = 69;
/// A job has succeeded, but its run could not be recorded.
pub(crate) const UNRECORDED: i32 = 74;
pub(crate) const NOT_ACQUIRED: i32 = 75;
/// The lock was lost while the command ran.
pub(crate) const LOST: i32 = 79;
/// `doctor` has found a problem that weakens the guarantees.
pub(crate) const WEAKENED: i32 = 80;
/// `doctor` has found a problem that breaks the guarantees.
pub(crate) const BROKEN: i32 = 81;
pub(crate) const NOT_EXECUTABLE: i32 = 126;
pub(crate) const NOT_FOUND: i32 = 127;

// If a signal ends the command or the wait for the lock, the code is 128 plus the signal's number.
pub(crate) const BY_SIGKILL: i32 = 128 + 9;
pub(crate) const BY_SIGTERM: i32 = 128 + 15;
