//! Chooses the session for a lease. The servers expire only whole sessions, so each lease in use needs its own.

use std::iter::successors;
use std::time::Duration;

use crate::base::lease::{MAX_LEASE, whole_milliseconds};

/// A shorter session would end at each small stall, and by default neither etcd nor ZooKeeper grants one.
const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(2);

/// With this many sessions, further leases are rounded up coarsely. That adds at most nine more.
const MAX_EXACT_SESSIONS: usize = 6;

/// The factor between two coarse timeouts.
const COARSE_STEP: u32 = 4;

/// The timeout that a session has asked for, and the one that it was granted or else the same.
pub(super) type SessionTimeouts = (Duration, Duration);

/// The lease in whole seconds, because etcd has no finer ones. Similar leases thus share a session.
pub(super) fn rounded(lease: Duration) -> Duration {
    Duration::from_secs(whole_milliseconds(lease).div_ceil(1_000))
}

/// Returns the index of the session that serves a lease, or else the timeout of the one to open.
pub(super) fn choose(
    sessions: impl ExactSizeIterator<Item = SessionTimeouts>,
    lease: Duration,
) -> Result<usize, Duration> {
    let shortest = rounded(lease).clamp(MIN_SESSION_TIMEOUT, MAX_LEASE);
    let mut longest = shortest;
    if sessions.len() >= MAX_EXACT_SESSIONS {
        let mut coarse = successors(Some(MIN_SESSION_TIMEOUT), |step| {
            Some((*step * COARSE_STEP).min(MAX_LEASE))
        });
        longest = coarse.find(|step| *step >= shortest).unwrap_or(MAX_LEASE);
    }
    // If the servers have adjusted a timeout, they would do the same to each one between the two.
    let suits = |(asked, granted): SessionTimeouts| asked.min(granted) <= longest && shortest <= asked.max(granted);
    let suitable = sessions.enumerate().filter(|(_, timeouts)| suits(*timeouts));
    let best = suitable.min_by_key(|(_, (_, granted))| *granted);
    best.map(|(index, _)| index).ok_or(longest)
}
