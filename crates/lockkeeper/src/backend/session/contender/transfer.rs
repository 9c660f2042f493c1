//! How a contender detaches its hold, and how it resumes a detached one. `deed.rs` explains what is stored.
//!
//! The reply to either transaction can be lost. The contender then keeps what it knows until the step is retried,
//! settles the session, and reads whether the new deed exists. If the caller gives up instead, `leave` cleans up.

use std::sync::Arc;

use futures_util::future::join;

use super::{Contender, Standing};
use crate::backend::session::deed::{Ownership, lost_race, passing};
use crate::backend::session::snapshot::TokenBlock;
use crate::base::owner::Owner;
use crate::engine::{Acquire, Acquired, Cause, StepError};

impl Contender {
    /// Moves the hold to a session of its own, and forgets it. Returns false if nothing is left to move, as after an
    /// earlier success.
    pub(super) async fn detach(&mut self, step: &Acquire) -> Result<bool, StepError> {
        let (name, owner) = (&step.target.name, &step.owner);
        let entry = match (&self.standing, &self.entries[..]) {
            (Standing::Holding(_), [entry]) => entry.clone(),
            _ if self.is_finished() => return Ok(false),
            // The hold is being removed, so the caller must not get it in another way.
            _ => return Err(StepError::none(Cause::NotHeld)),
        };

        // On PostgreSQL, the watch would report the move as a removal.
        self.watch = None;
        let own_session = Arc::clone(&self.session.session);
        let (has_moved, age) = join(self.prepare_detach(step), own_session.age_as_text(name)).await;
        let mut has_moved = has_moved?;

        if !has_moved && let Some(session) = self.detaching_to.as_ref().map(Arc::clone) {
            let changes = passing(
                name,
                &entry,
                age.as_ref(),
                self.deed.as_ref(),
                owner,
                step.note.as_deref(),
            );
            has_moved = Ownership::commit(&*session, &changes).await?.hold_of(owner).is_some();
        }
        self.engine.note_reply();

        // The release of a caller that has given up may have looked for the deed too early.
        if !has_moved || step.requests.is_retired() {
            self.set_standing(Standing::Idle);
            return Err(StepError::none(Cause::NotHeld));
        }

        self.session.note_detached(&self.entries_with_deed());
        (self.entries, self.deed, self.detaching_to) = (Vec::new(), None, None);
        self.set_standing(Standing::Idle);
        Ok(true)
    }

    /// Opens the session of the detached hold, or finds out whether an earlier request has moved the hold there.
    async fn prepare_detach(&mut self, step: &Acquire) -> Result<bool, StepError> {
        let Some(session) = &self.detaching_to else {
            self.detaching_to = Some(self.engine.open_for_detached(step.own_lease()).await?);
            return Ok(false);
        };

        // On etcd, a second transaction would succeed too, and leave two deeds.
        session.settle().await?;
        let found = Ownership::read(&**session, &step.target.name, &step.owner).await?;
        Ok(found.hold_of(&step.owner).is_some())
    }

    /// Moves the detached hold of `from` into this contender's session.
    pub(super) async fn resume(&mut self, from: &Owner) -> Result<(), StepError> {
        let (target, owner) = (Arc::clone(&self.step.target), self.step.owner.clone());
        if self.deed.is_some() {
            // The hold was resumed, and has ended before the caller got it.
            self.leave().await?;
        } else if self.is_unresolved {
            self.session.settle().await?;
        }

        // An earlier request may have moved the hold into a session that is lost by now.
        let reading = Ownership::read(&*self.session, &target.name, &owner);
        let (found, age) = join(reading, self.session.age_as_text(&target.name)).await;
        let mut found = found?;
        if let Some((entry, deed)) = found.hold_of(from).or_else(|| found.hold_of(&owner))
            && !self.session.has_added(&deed.entry)
        {
            // A caller that has left by now spares the hold for the next one.
            if self.step.requests.is_retired() {
                return Err(lost_race());
            }
            self.is_unresolved = true;
            self.expires = Some(self.engine.now().plus(self.step.own_lease()));
            let changes = passing(&target.name, entry, age.as_ref(), Some(&deed), &owner, None);
            found = Ownership::commit(&*self.session, &changes).await?;
            if found.deed_of(&owner).is_some() {
                self.engine.close_session_of(deed);
            }
        }
        self.engine.note_reply();
        self.note_ownership(&found);

        let is_held = !self.entries.is_empty();
        // The hold keeps its fencing token, which the caller knows.
        self.set_standing(if is_held {
            Standing::Holding(TokenBlock::NONE)
        } else {
            Standing::Idle
        });
        if !is_held && found.hold_of(from).is_some() {
            return Err(lost_race());
        }
        if !is_held && let Acquired::Busy(busy) = found.ended()? {
            self.leave().await?;
            self.set_standing(Standing::Waiting { busy, is_next: false });
        }
        Ok(())
    }

    /// Takes on what a resume has stored in this contender's session. No request of it may be on its way.
    pub(super) fn note_ownership(&mut self, found: &Ownership) {
        let owner = &self.step.owner;
        self.deed = found.deed_of(owner).filter(|deed| self.session.has_added(&deed.entry));
        let hold = found.hold_of(owner).filter(|_| self.deed.is_some());
        self.entries = hold.into_iter().map(|(entry, _)| entry.clone()).collect();
        self.is_unresolved = false;
    }
}
