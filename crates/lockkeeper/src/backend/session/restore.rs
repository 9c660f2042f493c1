//! Removes released entries that have reappeared, because the servers were restored from a backup.
//!
//! Suppose that a backup is taken while a lock is held, and is restored after the release. If the holder's session is
//! still alive, its heartbeats keep the restored entry. No task knows of that entry, so it would block its name for as
//! long as the keeper runs.
//!
//! The keeper therefore compares the session's entries with the running tasks that own entries. A *contender* owns the
//! entries of one owner id. A *record writer* owns the participants' entries at one latch or barrier. Such a task
//! starts before the first request for an entry, and ends only after the entry's removal. So an entry without a task
//! can safely be removed.
//!
//! Each session has a regular *check*. If the store can detect a restore, a check makes the comparison only after one.
//! Otherwise every check makes it.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use super::SessionEngine;
use super::snapshot::{Entry, Role};
use super::store::Session;
use crate::base::lock;
use crate::base::name::Name;
use crate::base::random::HashSet;
use crate::engine::StepError;

/// How many checks run within one session timeout.
const CHECKS_PER_TIMEOUT: u32 = 3;

/// The longest time between two checks, however long the session's timeout is.
///
/// The cap is for PostgreSQL. Releases there do not wait for the disk, so any crash of the server can restore an entry.
/// A session there also keeps its removals in memory until the next check, so rare checks would cost memory.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl SessionEngine {
    /// Checks the session's entries regularly, until the future is dropped.
    pub(super) async fn undo_restores(&self, session: &dyn Session) -> Infallible {
        let mut undone = 0;
        loop {
            sleep(MAX_CHECK_INTERVAL.min(session.proof().timeout / CHECKS_PER_TIMEOUT)).await;
            if self.is_alive(session)
                && let Err(error) = self.remove_revived(session, &mut undone).await
            {
                tracing::debug!(?error, "cannot check the entries of the session");
            }
        }
    }

    /// Runs one check.
    ///
    /// [`Session::restores`] returns a number that starts at 0 and rises after a restore, or `None` if the store cannot
    /// tell. `undone` is its value at the last complete check, so an equal number means that there is nothing to do.
    async fn remove_revived(&self, session: &dyn Session, undone: &mut u64) -> Result<(), StepError> {
        let restores = session.restores().await?;
        if restores == Some(*undone) {
            return Ok(());
        }
        // Most entries without a task were simply released after the servers listed them. Removing those again is
        // harmless, because a removal names the entry's key, and no later entry gets the same key.
        let entries = self.without_task(session.entries().await?);
        if !entries.is_empty()
            && let count @ 1.. = session.remove(&entries).await?
        {
            tracing::warn!(count, "removed released entries that had reappeared");
        }
        *undone = restores.unwrap_or(0);
        Ok(())
    }

    /// Returns those of the entries that should have a task, but have none. Process descriptions and receipts are
    /// skipped.
    fn without_task(&self, mut entries: Vec<(Name, Entry)>) -> Vec<Entry> {
        let owners: Vec<_> = lock(&self.contenders).keys().map(|(_, owner)| owner.clone()).collect();
        // An entry is stored with its owner id, or at a semaphore with one of the permit ids in that owner id.
        let ids = owners.iter().flat_map(|owner| owner.permits().chain([owner.as_str()]));
        let ids: HashSet<_> = ids.collect();
        let written: HashSet<_> = lock(&self.record_writers)
            .keys()
            .map(|(name, _)| name.clone())
            .collect();
        entries.retain(|(name, entry)| match entry.role {
            Role::Process => false,
            Role::Participant => !written.contains(name),
            _ => !ids.contains(entry.owner.as_str()),
        });
        entries.into_iter().map(|(_, entry)| entry).collect()
    }
}
