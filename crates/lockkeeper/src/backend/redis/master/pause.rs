//! The time after a change of master in which a keeper acquires nothing.
//!
//! The new master may lack locks. Their holders find that out when their keepers check them. But the waiters get there
//! just as fast, and would have the locks while the old work still runs.

use std::time::Duration;

use crate::base::clock::Moment;
use crate::engine::Cause;
use crate::error::Refusal;

/// The time for a holder to learn of its loss, and to stop its work.
const TIME_TO_STOP: Duration = Duration::from_secs(2);

/// For how long after its start a server may have been out of the holders' reach, as behind a readiness check.
pub(super) const RECENT: Duration = Duration::from_mins(1);

/// The longest pause that a try waits out.
const SHORT: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(super) struct Pause {
    ends: Moment,
    /// Until this moment, the first script after a restart begins the pause. A handshake would be too early: a server
    /// that loads its data or rejoins its cluster accepts connections, but no renewals.
    awaits_script: Option<Moment>,
}

impl Pause {
    pub(super) fn note_restart(&mut self, uptime: Duration, now: Moment) {
        self.awaits_script = (uptime < RECENT).then(|| now.plus(RECENT.saturating_sub(uptime)));
    }

    /// Notes that the other keepers follow up to `lag` later.
    pub(super) fn extend(&mut self, lag: Duration, now: Moment) {
        self.ends = self.ends.max(now.plus(lag + TIME_TO_STOP));
    }

    /// Notes that the server has run a script, or has refused it because it was not ready. A load can take minutes.
    pub(super) fn note_script(&mut self, has_run: bool, now: Moment) {
        match self.awaits_script.take() {
            Some(_) if !has_run => self.awaits_script = Some(now.plus(RECENT)),
            Some(recent_until) if now < recent_until => self.extend(Duration::ZERO, now),
            _ => {}
        }
    }

    pub(super) const fn awaits_script(&self) -> bool {
        self.awaits_script.is_some()
    }

    /// Why an acquire must wait, if it must.
    pub(super) fn cause(&self, server: &str, now: Moment) -> Option<Cause> {
        let ends = self.ends;
        let detail = format!(
            "{server} has restarted or leads to a new master, and may have lost locks, so this keeper acquires nothing \
             there for a few seconds, while their holders stop"
        );
        match ends.since(now) {
            Duration::ZERO => None,
            left if left <= SHORT => Some(Cause::Paused { ends, detail }),
            _ => Some(Cause::Refused(Refusal::NotReady, detail)),
        }
    }

    pub(super) fn is_over(&self, now: Moment) -> bool {
        now >= self.ends && !self.awaits_script()
    }
}
