//! Adds, finds and removes a contender's entries, also after a request whose outcome is unknown.

use std::sync::atomic::Ordering;

use super::{Contender, Standing};
use crate::backend::session::snapshot::{Entry, Snapshot};
use crate::backend::session::store::{Committed, NameChange};
use crate::base::owner::Owner;
use crate::engine::{Acquire, StepError};
use crate::error::Effect;

impl Contender {
    /// Removes everything that the owner id has or may still get. Returns whether all known entries existed.
    pub(in crate::backend::session) async fn leave(&mut self) -> Result<bool, StepError> {
        self.set_standing(Standing::Idle);
        if self.is_unresolved {
            self.session.settle().await?;
            let snapshots = self.read_all(true).await?;
            self.entries = self.own_entries(&snapshots);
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
        let is_removed = |own: &Entry| entries.iter().any(|gone| gone.key == own.key);
        self.entries.retain(|own| !is_removed(own));
        Ok(removed == entries.len())
    }

    /// Commits changes, and learns the entries of the owner id. The changes must cover each name that has one.
    pub(in crate::backend::session) async fn commit(&mut self, changes: &[NameChange]) -> Result<Committed, StepError> {
        let committed = self.commit_in_session(changes).await;
        let committed = committed.inspect_err(|error| self.note_failure(changes, error))?;
        self.engine.commits.fetch_add(1, Ordering::Relaxed);
        self.note_entries(&committed.snapshots);
        Ok(committed)
    }

    /// Gives up the standing if a failed commit may have added entries.
    pub(in crate::backend::session) fn note_failure(&mut self, changes: &[NameChange], error: &StepError) {
        if error.effect == Effect::Possible && changes.iter().any(|change| !change.add.is_empty()) {
            self.is_unresolved = true;
            self.set_standing(Standing::Idle);
        }
    }

    pub(in crate::backend::session) fn note_entries(&mut self, snapshots: &[Snapshot]) {
        let mut found = self.own_entries(snapshots);
        for entry in &mut found {
            // A known entry is kept, because a later read may lack its token.
            if let Some(known) = self.entries.iter().find(|own| own.key == entry.key) {
                entry.clone_from(known);
            }
        }
        self.entries = found;
    }

    pub(super) async fn read_all(&mut self, must_be_durable: bool) -> Result<Vec<Snapshot>, StepError> {
        let Acquire { target, owner, .. } = &self.step;
        let names = target.parts().iter().map(|part| &part.name);
        let read = |name| NameChange {
            must_be_durable,
            ..NameChange::for_owner(name, owner)
        };
        let reads: Vec<_> = names.map(read).collect();
        Ok(self.commit_in_session(&reads).await?.snapshots)
    }

    /// Commits changes, and disowns the entries that the owner id still has in a lost session.
    ///
    /// Those end with that session, whatever the proof of this one says. So they count as another caller's.
    async fn commit_in_session(&mut self, changes: &[NameChange]) -> Result<Committed, StepError> {
        let mut committed = self.session.commit(changes).await?;
        let snapshots = committed.snapshots.iter_mut();
        for entry in snapshots.flat_map(|snapshot| &mut snapshot.entries) {
            if entry.belongs_to(&self.step.owner) && !self.session.has_added(entry) {
                entry.owner = Owner::from_text(&entry.key);
            }
        }
        Ok(committed)
    }

    pub(super) fn own_entries(&self, snapshots: &[Snapshot]) -> Vec<Entry> {
        let is_own = |entry: &&Entry| entry.belongs_to(&self.step.owner) && self.session.has_added(entry);
        let all = snapshots.iter().flat_map(|snapshot| &snapshot.entries);
        all.filter(is_own).cloned().collect()
    }
}
