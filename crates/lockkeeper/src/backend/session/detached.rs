//! Extends and releases detached holds. A contender detaches and resumes them (`contender/transfer.rs`).
//!
//! A detached hold has a session of its own, which gets no heartbeats, so the servers end it when its time is up. An
//! extension moves the hold to a new such session. A heartbeat would not do: it cannot change the timeout, and a thawed
//! leader of etcd may revoke a lease that was only renewed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join;

use super::contender::ContenderStep;
use super::deed::{Deed, Ownership, lost_race, passing};
use super::snapshot::Snapshot;
use super::store::{NameChange, Session};
use super::{SessionEngine, timeouts};
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{Acquire, Acquired, StepError};

/// etcd reports up to this much more time than a session has left.
const ROUNDING: Duration = Duration::from_secs(1);

/// An extension adds this to its time, so that it also serves those that race with it.
const SLACK: Duration = Duration::from_secs(2);

/// The deed of `owner` in an inspection, with its time left. A lagging leader of etcd may report none for a new lease.
fn timed_deed(inspected: &Snapshot, owner: &Owner) -> Option<(Deed, Duration)> {
    let deed = Deed::all(inspected).find(|deed| deed.owner == *owner)?;
    let time_left = deed.entry.time_left.filter(|left| !left.is_zero())?;
    Some((deed, time_left))
}

impl SessionEngine {
    /// Detaches the hold of `from`, or extends it if it is detached already.
    pub(super) async fn keep_detached(&self, step: &Acquire, from: &Owner) -> Result<Acquired, StepError> {
        let detach = |reply| ContenderStep::Detach(Box::new(step.clone()), reply);
        if let Some(has_detached) = self.send(&step.target, from, detach)
            && has_detached.await?
        {
            return Ok(Acquired::WITHOUT_TOKEN);
        }

        let step = step.clone();
        self.start(async move |engine| engine.extend_detached(&step).await)
            .await
    }

    pub(super) async fn open_for_detached(&self, time: Duration) -> Result<Arc<dyn Session>, StepError> {
        let opened = Arc::clone(&self.ensemble)
            .open_unattended(timeouts::shortest_for(time))
            .await;
        let session = opened.map_err(|error| StepError::none(error.cause))?;
        self.note_reply();
        Ok(session)
    }

    async fn extend_detached(&self, step: &Acquire) -> Result<Acquired, StepError> {
        let (name, owner) = (&step.target.name, &step.owner);
        let reader = self.any_session().await?;
        let deeds = name.with_mark_suffix();
        let read = || try_join(Ownership::read(&*reader, name, owner), reader.inspect(&deeds));
        let (found, inspected) = read().await?;
        let Some((entry, _)) = found.hold_of(owner) else {
            return found.ended();
        };

        // The inspected deed is the transaction's condition, so a longer extension that came since is never undone.
        let (deed, time_left) = timed_deed(&inspected, owner).ok_or_else(lost_race)?;
        let session = self.open_for_detached(time_left.max(step.own_lease() + SLACK)).await?;

        let changes = passing(name, entry, Some(&deed), owner, deed.note());
        if session.commit(&changes).await?.is_applied {
            self.close_session_of(deed);
            return Ok(Acquired::WITHOUT_TOKEN);
        }
        drop(self.start(async move |_| session.close().await));

        // If all losers tried again, a crowd would cost quadratic work. The winner's session is new, so its time counts.
        let (found, inspected) = read().await?;
        let time_left = found
            .hold_of(owner)
            .and(timed_deed(&inspected, owner))
            .map(|(_, left)| left);
        let is_covered = time_left >= Some(step.own_lease() + ROUNDING);
        is_covered.then_some(Acquired::WITHOUT_TOKEN).ok_or_else(lost_race)
    }

    /// Releases the hold that `owner` has through a deed. Returns whether there was one.
    pub(super) async fn release_by_deed(&self, name: &Name, owner: &Owner) -> Result<bool, StepError> {
        let session = self.any_session().await?;
        let found = Ownership::read(&*session, name, owner).await?;
        let Some((entry, deed)) = found.hold_of(owner) else {
            return Ok(false);
        };

        // On etcd, the entry alone may by now belong to a caller that has resumed the hold.
        let changes = [(name.clone(), entry), (name.with_mark_suffix(), &deed.entry)].map(|(name, entry)| NameChange {
            remove: vec![entry.clone()],
            ..NameChange::for_owner(&name, &entry.owner)
        });
        let committed = session.commit(&changes).await?;
        self.note_reply();
        committed.is_applied.ok_or_else(lost_race)?;

        self.close_session_of(deed);
        Ok(true)
    }

    /// Ends the session that a detached hold has left, in the background. If that fails, the empty session expires.
    pub(super) fn close_session_of(&self, deed: Deed) {
        if deed.owner.is_detached() {
            drop(self.start(async move |engine| engine.ensemble.close_session_of(&deed.entry).await));
        }
    }
}
