//! Removes what the servers would otherwise keep for a semaphore, a latch or a barrier.
//!
//! - **Entries.** The record writer owns the entries of the local callers that wait at a latch or a barrier. Heartbeats
//!   would keep them alive, so it removes them when those callers have gone.
//! - **The record.** The servers do not expire records. So a task that has written one keeps running until the record's
//!   TTL ends, and then deletes it. A task that has only read the record does not.

use std::time::Duration;

use super::RecordWriter;
use crate::backend::session::record;
use crate::backend::session::snapshot::{Entry, Role, Snapshot};
use crate::backend::session::store::Session;
use crate::base::clock::Moment;
use crate::base::lease::DEFAULT_LEASE;
use crate::base::owner::Owner;
use crate::base::random::HashSet;
use crate::engine::StepError;

/// How often the task checks for callers that have gone, and retries a failed clean-up.
pub(super) const CLEAN_UP_INTERVAL: Duration = Duration::from_millis(500);

impl RecordWriter {
    /// Drops what was kept in memory for callers that have gone. Their entries are unneeded from then on.
    pub(super) fn forget_callers(&mut self) {
        self.results.forget_callers();
        self.waiters.seats.retain(|_, seat| seat.caller.strong_count() > 0);

        // A caller that waits for a latch subscribes to the name's signals. All such callers of this keeper share one
        // entry, which is unneeded once the last of them has gone.
        self.waiters.has_subscribers = self.engine.name_signals.listeners(self.name.as_str()) > 0;
        if !self.waiters.has_subscribers {
            self.waiters.latch_entry = None;
        }
    }

    /// Cancels a due check that is not worth opening a session for. Some keeper's later sweep will delete the record.
    pub(super) fn skip_check_without_session(&mut self) {
        if self.check.is_due(self.engine.now()) && self.engine.open_sessions().is_empty() {
            self.check.cancel();
        }
    }

    /// Whether the task must go to the servers even without an operation.
    pub(super) fn has_clean_up(&self) -> bool {
        self.unanswered.is_some() || self.check.is_due(self.engine.now()) || !self.unneeded_entries().is_empty()
    }

    /// Removes the entries that no local caller needs, and an expired record. Returns the state after that.
    pub(super) async fn clean_up(
        &mut self,
        session: &dyn Session,
        mut snapshot: Snapshot,
    ) -> Result<Snapshot, StepError> {
        let unneeded = self.unneeded_entries();
        let needed = self.waiters.needed_entries();

        let removals = self.entries_to_remove(&snapshot, &unneeded, &needed);
        if !removals.is_empty() {
            session.remove(&removals).await?;
            snapshot = session.read(&self.name).await?;
        }

        self.entries.retain(|owner, _| needed.contains(owner));
        record::purge(session, snapshot).await
    }

    /// The owner ids of the entries that this task has added for waiters that have gone.
    fn unneeded_entries(&self) -> HashSet<&Owner> {
        let needed = self.waiters.needed_entries();
        self.entries.keys().filter(|owner| !needed.contains(owner)).collect()
    }

    /// The entries of a snapshot that are `unneeded` or *revived*.
    ///
    /// A server's crash or a restored backup can revive an entry that this task has removed and forgotten. The entry's
    /// session may still be alive, so the entry would never expire. `restore.rs` removes most revived entries, but
    /// leaves those of latch and barrier waiters to the name's record writer, if one is running.
    fn entries_to_remove(
        &self,
        snapshot: &Snapshot,
        unneeded: &HashSet<&Owner>,
        needed: &HashSet<&Owner>,
    ) -> Vec<Entry> {
        // Suppose that a caller uses a barrier's name for a latch by mistake. The latch gets its own record writer,
        // which does not know the barrier's participants, and must not take their entries for revived ones.
        let is_own_kind = snapshot.check_kind(self.kind).is_ok();
        let sessions = self.engine.open_sessions();

        let mut removals = Vec::new();
        for entry in &snapshot.entries {
            let is_own = entry.role == Role::Participant && sessions.iter().any(|own| own.has_added(entry));
            let is_revived = is_own_kind && is_own && !needed.contains(&entry.owner);
            if is_revived || unneeded.contains(&entry.owner) {
                removals.push(entry.clone());
            }
        }
        removals
    }
}

/// When the task reads the name without an operation, to delete an expired record or to retry a clean-up.
#[derive(Default)]
pub(super) struct RecordCheck {
    due: Option<Moment>,
    /// Whether this task has tried to write the record, and so must delete it when it expires.
    has_written: bool,
}

impl RecordCheck {
    pub(super) const fn due(&self) -> Option<Moment> {
        self.due
    }

    fn is_due(&self, now: Moment) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    pub(super) const fn note_write(&mut self) {
        self.has_written = true;
    }

    /// Replaces the check with one at the end of the record's TTL. `time_left` is `None` if nothing expires.
    pub(super) fn schedule_for_expiry(&mut self, time_left: Option<Duration>, now: Moment) {
        if !self.has_written {
            self.due = None;
            return;
        }

        self.due = match time_left {
            None => None,
            // The TTL has run out, but the record stays while any waiter has an entry, because that waiter has yet to
            // read how its wait ended. The last waiter normally deletes it. Check again later, in case that waiter's
            // process crashes.
            Some(Duration::ZERO) => Some(now.plus(DEFAULT_LEASE)),
            Some(left) => Some(now.plus(left)),
        };
    }

    pub(super) const fn schedule_at(&mut self, due: Moment) {
        self.due = Some(due);
    }

    pub(super) const fn cancel(&mut self) {
        self.due = None;
    }
}
