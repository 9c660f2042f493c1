//! Removes released entries that have reappeared, because the servers were restored from a backup.
//!
//! Suppose that a backup is taken while a lock is held, and is restored after the release. If the holder's session is
//! still alive, its heartbeats keep the restored entry. No task knows of that entry, so it would block its name for as
//! long as the keeper runs.
//!
//! The keeper therefore runs a regular *check* for each session, which looks for entries that no task owns. Two kinds
//! of task own entries:
//!
//! - A contender owns the entries of one owner id.
//! - A record writer owns the entries of one name's participants.
//!
//! Such a task starts before the first request for an entry, and ends only after the entry's removal or its detach. So
//! an entry without a task and without a [deed](super::deed) can safely be removed.
//!
//! If the store can detect a restore, a check lists the entries only after one. Otherwise every check lists them.

use std::time::Duration;

use tokio::time::sleep;

use super::SessionEngine;
use super::deed::Deed;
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
/// The cap is for PostgreSQL. A release there does not wait for the disk, so a crash of the server can undo it and
/// bring its entry back. The session therefore keeps a list of its recent releases. Each check calls
/// `Session::restores`, which goes through that list and removes any entry that is back. With rare checks, such an
/// entry would block its lock for long, and the list would grow large.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl SessionEngine {
    /// Checks the session's entries regularly, until the future is dropped.
    pub(super) async fn undo_restores(&self, session: &dyn Session) -> ! {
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
    /// `undone` is the result of [`Session::restores`] at the last complete check.
    async fn remove_revived(&self, session: &dyn Session, undone: &mut u64) -> Result<(), StepError> {
        let restores = session.restores().await?;
        if restores == Some(*undone) {
            return Ok(());
        }

        // An entry may also lack a task because it was released, and its task ended, just after the servers listed it.
        // Removing it again is harmless, because a removal names the entry's key, and no later entry gets the same key.
        let mut entries = self.without_task(session.entries().await?);
        let deeds = entries.extract_if(.., |(_, entry)| entry.role == Role::Process);
        let deeds: Vec<_> = deeds.map(|(_, deed)| deed).collect();
        let mut count = remove_all(session, &deeds).await?;

        // An entry that was detached since the listing may keep its key, and must stay.
        let mut revived = Vec::new();
        for (name, entry) in entries {
            if Deed::read(session, &name, &entry).await?.is_none() {
                revived.push(entry);
            }
        }

        count += remove_all(session, &revived).await?;
        if count > 0 {
            tracing::warn!(count, "removed released entries that had reappeared");
        }

        *undone = restores.unwrap_or(0);
        Ok(())
    }

    /// Returns those of the entries that should have a task, but have none.
    ///
    /// The entry with the process record never has a task. It stays as long as the session does.
    fn without_task(&self, mut entries: Vec<(Name, Entry)>) -> Vec<(Name, Entry)> {
        let owners: Vec<_> = lock(&self.contenders).keys().map(|(_, owner)| owner.clone()).collect();

        // An entry is normally stored under its owner id. But a semaphore has an entry for each permit, under that
        // permit's id, and the owner id is those ids joined together. So collect both forms.
        let ids = owners.iter().flat_map(|owner| owner.permits().chain([owner.as_str()]));
        let mut ids: HashSet<_> = ids.collect();

        // A resumed hold is stored under an earlier owner id.
        let mut deeds: Vec<_> = entries.iter().filter_map(|(_, entry)| Deed::of(entry)).collect();
        deeds.retain(|deed| ids.contains(deed.owner.as_str()));
        ids.extend(deeds.iter().map(|deed| deed.stored_owner.as_str()));

        let written: HashSet<_> = lock(&self.record_writers)
            .keys()
            .map(|(name, _)| name.clone())
            .collect();

        entries.retain(|(name, entry)| match entry.role {
            Role::Process => Deed::of(entry).is_some_and(|deed| !ids.contains(deed.owner.as_str())),
            Role::Participant => !written.contains(name),
            _ => !ids.contains(entry.owner.as_str()),
        });
        entries
    }
}

/// Returns how many of the entries existed. It sends no request for none.
async fn remove_all(session: &dyn Session, entries: &[Entry]) -> Result<usize, StepError> {
    if entries.is_empty() {
        return Ok(0);
    }
    session.remove(entries).await
}
