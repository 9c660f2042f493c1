//! How a contender adds, finds and removes its entries.
//!
//! A contender must know all of its entries, because the session's heartbeats would keep a forgotten entry alive, and
//! that entry would block the name. It lists them in its field `entries`.
//!
//! A write without a reply may have added an entry, or may still add one. The list may then be incomplete, and the
//! contender is *unresolved*. To resolve that, it calls `Session::settle`, after which the write can never take effect.
//! A read then shows for certain which entries exist.

use std::slice::from_ref;
use std::sync::Arc;

use super::{Contender, Standing};
use crate::backend::session::deed::Ownership;
use crate::backend::session::snapshot::{Entry, Snapshot};
use crate::backend::session::store::{Committed, NameChange};
use crate::base::owner::Owner;
use crate::engine::StepError;
use crate::error::Effect;

impl Contender {
    /// Removes all entries of the owner id, including any that an unanswered write has added or could still add.
    ///
    /// Returns whether all of the entries still existed.
    pub(in crate::backend::session) async fn leave(&mut self) -> Result<bool, StepError> {
        self.set_standing(Standing::Idle);
        if let Some(session) = &self.detaching_to {
            session.close().await?;
            self.detaching_to = None;
        }

        if self.is_unresolved && self.step.is_resume() {
            self.session.settle().await?;
            let found = Ownership::read(&*self.session, &self.step.target.name, &self.step.owner).await?;
            self.note_ownership(&found);
        } else if self.is_unresolved {
            self.session.settle().await?;

            // PostgreSQL commits a removal without waiting for the disk, so an ordinary read is not enough here:
            //
            // 1. An earlier request has removed an entry, and the read shows it as gone.
            // 2. The contender drops the entry from its list.
            // 3. The server crashes, which undoes the removal. The entry is back, but the contender has forgotten it.
            let snapshot = self.read(self.reading().durable()).await?;
            self.entries = self.own_entries(&snapshot);
            self.is_unresolved = false;
        }

        let all_existed = self.remove(self.entries_with_deed()).await?;
        self.deed = None;
        Ok(all_existed)
    }

    /// Whether the owner id has nothing on the servers, and no request of it can still add something.
    pub(super) const fn is_finished(&self) -> bool {
        self.entries.is_empty() && self.deed.is_none() && self.detaching_to.is_none() && !self.is_unresolved
    }

    pub(super) fn entries_with_deed(&self) -> Vec<Entry> {
        let deed = self.deed.iter().map(|deed| &deed.entry);
        self.entries.iter().chain(deed).cloned().collect()
    }

    /// The owner id under which the entries are stored.
    fn stored_owner(&self) -> &Owner {
        self.deed.as_ref().map_or(&self.step.owner, |deed| &deed.stored_owner)
    }

    /// Removes some entries of the owner id. Returns whether they all existed.
    pub(in crate::backend::session) async fn remove(&mut self, entries: Vec<Entry>) -> Result<bool, StepError> {
        if entries.is_empty() {
            return Ok(true);
        }

        let removed = self.session.remove(&entries).await;

        // A removal that has failed may still run later. Suppose that the contender kept waiting with these entries,
        // and got the lock. The late removal would then end that hold unnoticed. So the contender becomes `Idle`: it
        // neither waits nor holds, and only removes the entries that are left.
        if removed.is_err() {
            self.set_standing(Standing::Idle);
        }
        let removed = removed?;

        // In a burst, other requests may wait long for their replies. This reply shows the services that the store is
        // only slow, and not down.
        self.engine.note_reply();
        self.entries
            .retain(|own| entries.iter().all(|gone| gone.key != own.key));
        Ok(removed == entries.len())
    }

    /// Commits a change, and updates `entries` from its snapshot.
    pub(in crate::backend::session) async fn commit(&mut self, change: &NameChange) -> Result<Committed, StepError> {
        let committed = self.commit_in_session(change).await;
        if let Err(error) = &committed {
            self.note_failure(change, error);
        }
        let committed = committed?;

        self.engine.note_reply();
        self.note_entries(&committed.snapshots[0]);
        Ok(committed)
    }

    /// Handles a failed commit. If the commit may have added entries, the contender becomes unresolved and idle.
    pub(in crate::backend::session) fn note_failure(&mut self, change: &NameChange, error: &StepError) {
        if error.effect == Effect::Possible && !change.add.is_empty() {
            self.is_unresolved = true;
            self.set_standing(Standing::Idle);
        }
    }

    /// Replaces `entries` with the entries that the owner id has in the snapshot.
    pub(in crate::backend::session) fn note_entries(&mut self, snapshot: &Snapshot) {
        let mut found = self.own_entries(snapshot);
        for entry in &mut found {
            // Keep the earlier copy of a known entry. It may come from the commit that added the entry, which reports
            // the fencing token. Later reads may leave that token out.
            if let Some(known) = self.entries.iter().find(|own| own.key == entry.key) {
                entry.clone_from(known);
            }
        }
        self.entries = found;
    }

    /// The change that only reads the entries that matter to this owner id.
    pub(super) fn reading(&self) -> NameChange {
        NameChange::for_owner(&self.step.target.name, self.stored_owner())
    }

    pub(super) async fn read(&mut self, read: NameChange) -> Result<Snapshot, StepError> {
        Ok(self.commit_in_session(&read).await?.into_snapshot())
    }

    /// Reads the one snapshot that shows whether the entries of a hold still exist.
    pub(super) async fn read_hold(&mut self) -> Result<Arc<[Snapshot]>, StepError> {
        if !self.is_in_crowd {
            return Ok([self.read(self.reading()).await?].into());
        }

        let free = 0;
        let shared = self.engine.commit_merged(&self.session.session, self.reading(), free);
        Ok(shared.await?.snapshots)
    }

    /// Commits a change, and disguises the owner id's entries from earlier sessions in the resulting snapshot.
    ///
    /// Suppose that a waiter loses its session, and continues in a new one. Its old entry stays in the queue until the
    /// servers expire the old session, and may reach the front. It must not become a hold, because it would disappear
    /// at that expiry, while the new session still made the guard look valid.
    ///
    /// So in the snapshot, that entry gets its key as a made-up owner id. The contender then waits for it like for any
    /// other caller's entry.
    async fn commit_in_session(&mut self, change: &NameChange) -> Result<Committed, StepError> {
        let mut committed = self.session.commit(from_ref(change)).await?;
        for entry in &mut committed.snapshots[0].entries {
            if entry.belongs_to(self.stored_owner()) && !self.is_in_session(entry) {
                entry.owner = Owner::from_text(&entry.key);
            }
        }
        Ok(committed)
    }

    pub(super) fn own_entries(&self, snapshot: &Snapshot) -> Vec<Entry> {
        snapshot
            .entries
            .iter()
            .filter(|entry| entry.belongs_to(self.stored_owner()) && self.is_in_session(entry))
            .cloned()
            .collect()
    }

    /// Whether the entry belongs to the contender's current session.
    ///
    /// An entry's key normally shows which session has added it, and `has_added` checks that. But a waiter's entry may
    /// have moved here from its waiting session, and still have its old key. Such an entry is recognized by being in
    /// `entries`.
    fn is_in_session(&self, entry: &Entry) -> bool {
        self.session.has_added(entry) || self.entries.iter().any(|own| own.key == entry.key)
    }
}
