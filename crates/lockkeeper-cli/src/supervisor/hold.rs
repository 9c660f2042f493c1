//! The supervisor's view of a held lock: whether it is still held, and by when the command must have stopped.
//!
//! The supervisor does not call the library. It reads the lock's state through the trait [`Hold`].

use super::moment::Moment;
use std::time::Duration;

/// Whether the lock is still held, and when the command must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldStatus {
    /// The lock is held. Each renewal extends both moments.
    Held {
        /// The holder's deadline. The command gets SIGTERM at this moment.
        stop_at: Moment,
        /// The command gets SIGKILL at this moment, because the key may soon expire on the server.
        kill_at: Moment,
    },
    /// The lock is lost. The command gets SIGTERM at once.
    Lost {
        /// When the command gets SIGKILL, unless the last `Held` status has named an earlier moment.
        kill_at: Moment,
    },
}

/// The hold under which a command runs.
///
/// The supervisor queries it at the start, after each [`Waker::wake`](super::Waker::wake), before it resumes a stopped
/// command, and periodically. So a renewal needs no notification, but a loss must wake the supervisor.
pub trait Hold {
    /// Returns the current status, without blocking.
    ///
    /// An implementation must check the clock. While the CLI is suspended, no background task can mark the lock as
    /// lost.
    fn status(&self) -> HoldStatus;
}

const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// When to query the hold again: early enough to see a renewal before the last known deadline.
pub(super) fn next_check(now: Moment, stop_at: Moment) -> Moment {
    let half = now.until(stop_at) / 2;
    if half < MIN_CHECK_INTERVAL {
        stop_at
    } else {
        now.after(half)
    }
}
