//! The *deed*: an entry that says which owner id has a mutex whose hold was once detached.
//!
//! Detaching and resuming each give a hold a new owner id. But the lock's own entry must keep the owner id with which
//! it was added, its *stored owner*. On etcd that id is part of the key's value, and older keepers would take a new
//! value for a release.
//!
//! So the current owner id is in a second entry, in the same session. It lies under the name of the marks
//! (`mark.rs`), where no waiter sees it. Each change of the hold is one transaction that moves the lock's entry, and
//! replaces the deed. The old deed is a condition of that transaction, so only one of two rivals succeeds.

use std::slice::from_ref;
use std::sync::Arc;

use super::snapshot::{Entry, Role, Snapshot};
use super::store::{NameAccess, NameChange, NewEntry, Session};
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{Acquired, Busy, Cause, StepError};
use crate::error::Refusal;

/// Separates the current owner id from the stored owner, in the field `owner` of a deed's entry.
const SEPARATOR: char = '+';

/// The start of a detached hold's text, which its note follows. PostgreSQL's view `holders` reads the first three words
/// as a host, a pid and a program.
const DETACHED: &str = "detached 0  ";

#[derive(Clone, Debug)]
pub(super) struct Deed {
    pub(super) entry: Entry,
    pub(super) owner: Owner,
    pub(super) stored_owner: Owner,
}

impl Deed {
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        let (owner, stored_owner) = entry.owner.as_str().split_once(SEPARATOR)?;
        (entry.role == Role::Process).then(|| Self {
            entry: entry.clone(),
            owner: Owner::from_text(owner),
            stored_owner: Owner::from_text(stored_owner),
        })
    }

    /// The deeds in a snapshot of their name. Another client's forced release leaves a deed until it expires.
    pub(super) fn all(deeds: &Snapshot) -> impl Iterator<Item = Self> {
        deeds.entries.iter().filter_map(Self::of)
    }

    /// The deed of the lock's entry with this stored owner.
    pub(super) fn for_entry(deeds: &Snapshot, stored_owner: &Owner) -> Option<Self> {
        Self::all(deeds).find(|deed| deed.stored_owner == *stored_owner)
    }

    /// Reads the deed of a mutex's entry. A user of etcd whose role lacks the name of the deeds has made none.
    pub(super) async fn read(access: &dyn NameAccess, name: &Name, entry: &Entry) -> Result<Option<Self>, StepError> {
        if entry.role != Role::Mutex {
            return Ok(None);
        }
        match access.read(&name.with_mark_suffix()).await {
            Err(error) if matches!(error.cause, Cause::Refused(Refusal::Permission, _)) => Ok(None),
            deeds => Ok(Self::for_entry(&deeds?, &entry.owner)),
        }
    }

    /// Only an inspection reports it reliably, and a read that reports the time left.
    pub(super) fn note(&self) -> Option<&str> {
        let note = self.entry.text.as_ref()?.strip_prefix(DETACHED);
        note.filter(|note| !note.is_empty())
    }
}

/// The transaction that gives the lock's `entry` to `owner`, in the session that commits it.
///
/// `age` comes from [`Session::age_as_text`].
pub(super) fn passing(
    name: &Name,
    entry: &Entry,
    age: Option<&Arc<str>>,
    old_deed: Option<&Deed>,
    owner: &Owner,
    note: Option<&str>,
) -> [NameChange; 2] {
    let owners = format!("{}{SEPARATOR}{}", owner.as_str(), entry.owner.as_str());
    let new_deed = NewEntry {
        text: (owner.is_detached()).then(|| [DETACHED, note.unwrap_or_default()].concat().into()),
        ..NewEntry::new(&Owner::from_text(&owners), Role::Process)
    };

    let deeds = NameChange {
        remove: old_deed.iter().map(|deed| deed.entry.clone()).collect(),
        ..NameChange::adding(&name.with_mark_suffix(), new_deed)
    };
    [NameChange::moving(name, &entry.owner, from_ref(entry), age), deeds]
}

/// A mutex and its deeds at one moment, which no failover can undo.
pub(super) struct Ownership {
    lock: Snapshot,
    deeds: Snapshot,
}

impl Ownership {
    /// Of a long queue, this reads only the first entries.
    pub(super) async fn read(session: &dyn Session, name: &Name, owner: &Owner) -> Result<Self, StepError> {
        let lock = NameChange::for_owner(name, owner).durable();
        Self::commit(session, &[lock, NameChange::of(&name.with_mark_suffix())]).await
    }

    /// Runs a transaction on the lock and its deeds, and returns their state whether or not it was applied.
    pub(super) async fn commit(session: &dyn Session, changes: &[NameChange; 2]) -> Result<Self, StepError> {
        let mut snapshots = session.commit(changes).await?.snapshots;
        let deeds = snapshots.remove(1);
        let lock = snapshots.remove(0);
        Ok(Self { lock, deeds })
    }

    pub(super) fn deed_of(&self, owner: &Owner) -> Option<Deed> {
        Deed::all(&self.deeds).find(|deed| deed.owner == *owner)
    }

    /// The lock's entry and the deed, if `owner` holds the lock through one.
    pub(super) fn hold_of(&self, owner: &Owner) -> Option<(&Entry, Deed)> {
        let deed = self.deed_of(owner)?;
        let entry = self
            .lock
            .entries
            .first()
            .filter(|first| first.owner == deed.stored_owner)?;
        Some((entry, deed))
    }

    /// The reply to a step whose hold has ended.
    pub(super) fn ended(&self) -> Result<Acquired, StepError> {
        if self.lock.entries.is_empty() {
            return Err(StepError::none(Cause::NotHeld));
        }
        Ok(Acquired::Busy(Busy::until(None)))
    }
}

/// The error of a step that has lost a race, although its hold may still exist. The services retry it.
pub(super) fn lost_race() -> StepError {
    StepError::not_sent("other callers keep changing the detached hold")
}
