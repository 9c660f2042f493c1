//! Chooses which session serves a lease, or which session timeout to ask for. The keeper's pool of sessions (`pool.rs`)
//! calls it.
//!
//! The servers expire only whole sessions, so a hold needs a session whose timeout matches its lease. An application
//! that computes its leases could thus open any number of sessions. To prevent that, leases are rounded up to whole
//! seconds. Once several sessions are open, further leases are rounded up to a *coarse* timeout: 2 s, 8 s, 32 s and so
//! on.

use std::iter::successors;
use std::time::Duration;

use crate::base::lease::{MAX_LEASE, whole_milliseconds};

/// The shortest timeout to ask for. A shorter session would expire at each small stall, and by default neither etcd nor
/// ZooKeeper grants one.
const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(2);

/// Once this many sessions are open, further leases are rounded up to a coarse timeout. There are nine coarse timeouts
/// up to the maximum lease of 24 hours, so that adds at most nine sessions.
const MAX_EXACT_SESSIONS: usize = 6;

/// The factor between two coarse timeouts.
const COARSE_STEP: u32 = 4;

#[derive(Clone, Copy)]
pub(super) struct SessionTimeouts {
    pub(super) asked: Duration,
    pub(super) granted: Duration,
}

pub(super) enum SessionChoice {
    Existing { index: usize },
    New { timeout: Duration },
}

/// Rounds a lease up to whole seconds, because etcd has no finer timeouts. Similar leases thus share a session.
pub(super) fn rounded(lease: Duration) -> Duration {
    Duration::from_secs(whole_milliseconds(lease).div_ceil(1_000))
}

/// The shortest timeout to ask for that covers a lease.
pub(super) fn shortest_for(lease: Duration) -> Duration {
    rounded(lease).clamp(MIN_SESSION_TIMEOUT, MAX_LEASE)
}

pub(super) fn choose(sessions: impl ExactSizeIterator<Item = SessionTimeouts>, lease: Duration) -> SessionChoice {
    // Any timeout from `shortest` to `longest` will do. The two are equal until too many sessions are open.
    let shortest = shortest_for(lease);
    let mut longest = shortest;
    if sessions.len() >= MAX_EXACT_SESSIONS {
        let mut coarse = successors(Some(MIN_SESSION_TIMEOUT), |step| {
            Some((*step * COARSE_STEP).min(MAX_LEASE))
        });
        longest = coarse.find(|step| *step >= shortest).unwrap_or(MAX_LEASE);
    }

    // The servers may clamp a timeout. If a session asked for 60 s and got 40 s, a new session that asks for 50 s would
    // get 40 s too. So a session suits every timeout between the requested and the granted one.
    let suits = |SessionTimeouts { asked, granted }| asked.min(granted) <= longest && shortest <= asked.max(granted);
    let suitable = sessions.enumerate().filter(|(_, timeouts)| suits(*timeouts));
    match suitable.min_by_key(|(_, timeouts)| timeouts.granted) {
        Some((index, _)) => SessionChoice::Existing { index },
        None => SessionChoice::New { timeout: longest },
    }
}
