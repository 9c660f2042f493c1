//! Extends and releases detached holds. A contender detaches and resumes them (`contender/transfer.rs`).
//!
//! A detached hold has a session of its own, which gets no heartbeats, so the servers end it when its time is up. An
//! extension only confirms the hold if its time left *covers* the new time. Otherwise it moves the hold to a new such
//! session. A heartbeat would not do: it cannot change the timeout, and a thawed leader of etcd may revoke a lease that
//! was only renewed.

use std::collections::hash_map::Entry as MapEntry;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use tokio::sync::oneshot;

use super::contender::{ContenderStep, ReplySender};
use super::deed::{Deed, Ownership, lost_race, passing};
use super::snapshot::Entry;
use super::store::{NameChange, Session, SessionFuture};
use super::{SessionEngine, reply_of, timeouts};
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::base::{lock, task};
use crate::engine::{Acquire, Acquired, StepError};

/// etcd reports up to this much more time than a session has left.
const ROUNDING: Duration = Duration::from_secs(1);

/// A move adds this to its time, so that it also covers the extensions that race with it.
const SLACK: Duration = Duration::from_secs(2);

/// For each hold that a task is extending, the extensions that have come since it began, each with its time.
pub(super) type Extensions = HashMap<(Name, Owner), Vec<(Duration, ReplySender<Acquired>)>>;

/// What a durable read has found of a hold that is to be extended.
enum Coverage {
    /// The hold needs no move, or has ended.
    Settled(Acquired),
    Short {
        entry: Box<Entry>,
        deed: Box<Deed>,
        time_left: Duration,
    },
}

impl Coverage {
    async fn read(reader: &dyn Session, name: &Name, owner: &Owner, time: Duration) -> Result<Self, StepError> {
        let found = Ownership::read(reader, name, owner).await?;
        let Some((entry, mut deed)) = found.hold_of(owner) else {
            return found.ended().map(Self::Settled);
        };
        if deed.entry.time_left.is_none() {
            let inspected = reader.inspect(&name.with_mark_suffix()).await?;
            deed = (Deed::all(&inspected).find(|deed| deed.owner == *owner)).ok_or_else(lost_race)?;
        }
        // A lagging leader of etcd may report no time for a new lease.
        let time_left = (deed.entry.time_left.filter(|left| !left.is_zero())).ok_or_else(lost_race)?;

        // Time that a new leader has added does not count, because the old one may still end the session.
        if time_left >= time + ROUNDING && !reader.may_have_restarted(&deed.entry).await? {
            return Ok(Self::Settled(Acquired::WITHOUT_TOKEN));
        }
        Ok(Self::Short {
            entry: Box::new(entry.clone()),
            deed: Box::new(deed),
            time_left,
        })
    }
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

        self.extend_in_turn(step).await
    }

    /// Lets the extensions of one hold share their requests. Otherwise each would open a session.
    fn extend_in_turn(&self, step: &Acquire) -> SessionFuture<'static, Acquired> {
        let (sender, reply) = oneshot::channel();
        let extension = (step.own_lease(), sender);
        match lock(&self.extensions).entry((step.target.name.clone(), step.owner.clone())) {
            MapEntry::Occupied(mut waiting) => waiting.get_mut().push(extension),
            MapEntry::Vacant(hold) => {
                task::spawn(&self.runtime, self.shared().serve_extensions(hold.key().clone()));
                hold.insert(vec![extension]);
            }
        }
        reply_of(reply)
    }

    /// Extends a hold by the longest time that its waiting callers want, until none waits.
    async fn serve_extensions(self: Arc<Self>, hold: (Name, Owner)) {
        loop {
            let (callers, time) = {
                let mut extensions = lock(&self.extensions);
                let mut callers = extensions.get_mut(&hold).map(std::mem::take).unwrap_or_default();
                callers.retain(|(_, caller)| !caller.is_closed());
                let Some(time) = callers.iter().map(|(time, _)| *time).max() else {
                    extensions.remove(&hold);
                    return;
                };
                (callers, time)
            };

            let extended = self.extend_detached(&hold.0, &hold.1, time).await;
            if extended.is_ok() {
                self.note_reply();
            }
            for (_, caller) in callers {
                drop(caller.send(extended.clone()));
            }
        }
    }

    pub(super) async fn open_for_detached(&self, time: Duration) -> Result<Arc<dyn Session>, StepError> {
        let opened = Arc::clone(&self.ensemble)
            .open_unattended(timeouts::shortest_for(time))
            .await;
        let session = opened.map_err(|error| StepError::none(error.cause))?;
        self.note_reply();
        Ok(session)
    }

    async fn extend_detached(&self, name: &Name, owner: &Owner, time: Duration) -> Result<Acquired, StepError> {
        let reader = self.any_session().await?;
        let (entry, deed, time_left) = match Coverage::read(&*reader, name, owner, time).await? {
            Coverage::Settled(reply) => return Ok(reply),
            Coverage::Short { entry, deed, time_left } => (entry, *deed, time_left),
        };

        // The deed with this time left is the transaction's condition, so a longer extension is never undone.
        let opening = self.open_for_detached(time_left.max(time + SLACK));
        let (session, age) = join(opening, reader.age_as_text(name)).await;
        let session = session?;
        let changes = passing(name, &entry, age.as_ref(), Some(&deed), owner, deed.note());
        if session.commit(&changes).await?.is_applied {
            self.close_session_of(deed);
            return Ok(Acquired::WITHOUT_TOKEN);
        }
        drop(self.start(async move |_| session.close().await));

        // If all losers moved the hold again, a crowd would cost quadratic work.
        match Coverage::read(&*reader, name, owner, time).await? {
            Coverage::Settled(reply) => Ok(reply),
            Coverage::Short { .. } => Err(lost_race()),
        }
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
