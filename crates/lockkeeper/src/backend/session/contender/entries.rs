//! How a contender adds, finds and removes its entries.
//!
//! The contender's list `entries` must cover everything that the owner id has on the servers. That is hard after a
//! write without a reply, which may have added an entry or may still add one. The contender is then *unresolved*.
//! Before it *leaves* the queue, which means removing all its entries, it calls `Session::settle`. That stops the write
//! for good, so a read then shows which entries exist.

use std::slice::from_ref;

use super::{Contender, Standing};
use crate::backend::session::snapshot::{Entry, Snapshot};
use crate::backend::session::store::NameChange;
use crate::base::owner::Owner;
use crate::engine::StepError;
use crate::error::Effect;

impl Contender {
    /// Removes all entries of the owner id, including any that an unanswered write has added or could still add.
    ///
    /// Returns whether all of the entries still existed.
    pub(in crate::backend::session) async fn leave(&mut self) -> Result<bool, StepError> {
        self.set_standing(Standing::Idle);
        if self.is_unresolved {
            self.session.settle().await?;
            let must_be_durable = true;
            let snapshot = self.read(must_be_durable).await?;
            self.entries = self.own_entries(&snapshot);
            self.is_unresolved = false;
        }
        self.remove(self.entries.clone()).await
    }

    /// Removes some entries of the owner id. Returns whether they all existed.
    pub(in crate::backend::session) async fn remove(&mut self, entries: Vec<Entry>) -> Result<bool, StepError> {
        if entries.is_empty() {
            return Ok(true);
        }
        let removed = self.session.remove(&entries).await;
        // A removal that has failed may still run later. If these entries became a hold in the meantime, it would end
        // that hold unnoticed. So the contender gives them up: in the state `Idle` it neither waits nor holds, and only
        // removes what is left.
        let removed = removed.inspect_err(|_| self.set_standing(Standing::Idle))?;
        // Show the services that the store is replying, so that they do not take a burst for silence.
        self.engine.note_reply();
        let is_removed = |own: &Entry| entries.iter().any(|gone| gone.key == own.key);
        self.entries.retain(|own| !is_removed(own));
        Ok(removed == entries.len())
    }

    /// Commits a change, and updates `entries` from its snapshot. Returns whether it was applied, and the snapshot.
    pub(in crate::backend::session) async fn commit(
        &mut self,
        change: &NameChange,
    ) -> Result<(bool, Snapshot), StepError> {
        let committed = self.commit_in_session(change).await;
        let (is_applied, snapshot) = committed.inspect_err(|error| self.note_failure(change, error))?;
        self.engine.note_reply();
        self.note_entries(&snapshot);
        Ok((is_applied, snapshot))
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
            // Keep the earlier copy of a known entry, because only the commit that added it reports its token reliably.
            if let Some(known) = self.entries.iter().find(|own| own.key == entry.key) {
                entry.clone_from(known);
            }
        }
        self.entries = found;
    }

    /// Reads the name. The snapshot may have only the entries that matter to this owner id. `must_be_durable` requires
    /// that no crash or failover can undo what the read returns.
    pub(super) async fn read(&mut self, must_be_durable: bool) -> Result<Snapshot, StepError> {
        let read = NameChange {
            must_be_durable,
            ..NameChange::for_owner(&self.step.target.name, &self.step.owner)
        };
        Ok(self.commit_in_session(&read).await?.1)
    }

    /// Commits a change. In the snapshot, it disguises any entries that the owner id has left in an earlier, lost
    /// session.
    ///
    /// Such an entry disappears when its own session expires, however long the current session lasts. So it must never
    /// become a hold. In the snapshot, its owner id is therefore replaced with its key, and the contender waits for it
    /// like for any other caller's entry.
    async fn commit_in_session(&mut self, change: &NameChange) -> Result<(bool, Snapshot), StepError> {
        let mut committed = self.session.commit(from_ref(change)).await?;
        let mut snapshot = committed.snapshots.remove(0);
        for entry in &mut snapshot.entries {
            if entry.belongs_to(&self.step.owner) && !self.is_in_session(entry) {
                entry.owner = Owner::from_text(&entry.key);
            }
        }
        Ok((committed.is_applied, snapshot))
    }

    pub(super) fn own_entries(&self, snapshot: &Snapshot) -> Vec<Entry> {
        let is_own = |entry: &&Entry| entry.belongs_to(&self.step.owner) && self.is_in_session(entry);
        snapshot.entries.iter().filter(is_own).cloned().collect()
    }

    /// Whether the entry belongs to the current session. `has_added` judges by the entry's key. An entry that has moved
    /// here from a waiter's shorter session may still have its old key, so it is recognized by being in `entries`.
    fn is_in_session(&self, entry: &Entry) -> bool {
        self.session.has_added(entry) || self.entries.iter().any(|own| own.key == entry.key)
    }
}
