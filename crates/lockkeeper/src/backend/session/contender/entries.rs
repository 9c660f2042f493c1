//! Adds, finds and removes a contender's entries, also after a request whose outcome is unknown.

use std::slice::from_ref;

use super::{Contender, Standing};
use crate::backend::session::snapshot::{Entry, Snapshot};
use crate::backend::session::store::NameChange;
use crate::base::owner::Owner;
use crate::engine::StepError;
use crate::error::Effect;

impl Contender {
    /// Removes everything that the owner id has or may still get. Returns whether all known entries existed.
    pub(in crate::backend::session) async fn leave(&mut self) -> Result<bool, StepError> {
        self.set_standing(Standing::Idle);
        if self.is_unresolved {
            self.session.settle().await?;
            let snapshot = self.read(true).await?;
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
        // A late removal could end a hold, so these entries must never become one.
        let removed = removed.inspect_err(|_| self.set_standing(Standing::Idle))?;
        self.engine.note_reply();
        let is_removed = |own: &Entry| entries.iter().any(|gone| gone.key == own.key);
        self.entries.retain(|own| !is_removed(own));
        Ok(removed == entries.len())
    }

    /// Commits a change, and learns the entries of the owner id. Returns whether it was applied, and the new state.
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

    /// Gives up the standing if a failed commit may have added entries.
    pub(in crate::backend::session) fn note_failure(&mut self, change: &NameChange, error: &StepError) {
        if error.effect == Effect::Possible && !change.add.is_empty() {
            self.is_unresolved = true;
            self.set_standing(Standing::Idle);
        }
    }

    pub(in crate::backend::session) fn note_entries(&mut self, snapshot: &Snapshot) {
        let mut found = self.own_entries(snapshot);
        for entry in &mut found {
            // A known entry is kept, because a later read may lack its token.
            if let Some(known) = self.entries.iter().find(|own| own.key == entry.key) {
                entry.clone_from(known);
            }
        }
        self.entries = found;
    }

    pub(super) async fn read(&mut self, must_be_durable: bool) -> Result<Snapshot, StepError> {
        let read = NameChange {
            must_be_durable,
            ..NameChange::for_owner(&self.step.target.name, &self.step.owner)
        };
        Ok(self.commit_in_session(&read).await?.1)
    }

    /// Commits a change, and disowns the entries that the owner id still has in a lost session.
    ///
    /// Those end with that session, whatever the proof of this one says. So they count as another caller's.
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

    /// An entry that has moved may still have the key that its first session made.
    fn is_in_session(&self, entry: &Entry) -> bool {
        self.session.has_added(entry) || self.entries.iter().any(|own| own.key == entry.key)
    }
}
