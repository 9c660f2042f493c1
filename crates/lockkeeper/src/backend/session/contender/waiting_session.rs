//! Lets a caller with a long lease wait in a session with a shorter timeout.
//!
//! Suppose that a process waits for a lock with a lease of one hour, and is killed. Its entry stays in the queue until
//! its session expires. In a session of one hour, the entry would block the free lock for up to that hour.
//!
//! A holder needs the long session, so that its hold survives an outage, but a waiter does not. So the caller waits in
//! a session of at most 30 seconds. When its turn comes, one transaction moves its entry to the session of its lease.
//!
//! There are two exceptions. ZooKeeper cannot move entries, and a caller may want more permits than one transaction can
//! move. Such callers wait in the session of their lease.

use std::slice::from_ref;
use std::time::Duration;

use tokio::time::sleep;

use super::{Contender, Standing, lease_of};
use crate::backend::session::snapshot::Entry;
use crate::backend::session::store::{Committed, MAX_ENTRIES_PER_COMMIT, NameChange, Session};
use crate::base::timeouts::Backoff;
use crate::engine::StepError;
use crate::error::Effect;

impl Contender {
    /// Like [`request`](Self::request), but a caller with a long lease waits in a shorter session.
    ///
    /// It first tries once in the session of its lease, without waiting, so that a free lock needs no move.
    pub(super) async fn request_in_short_session(&mut self) -> Result<Standing, StepError> {
        if let Some(timeout) = self.shorter_timeout() {
            // Without `waiting`, the step is a try.
            let waiting = self.step.waiting.take();
            let tried = self.request().await;
            self.step.waiting = waiting;
            if let granted @ Standing::Holding(_) = tried? {
                return Ok(granted);
            }
            self.session = self.engine.session(timeout).await?;
            self.must_move = true;
        }
        self.request().await
    }

    /// The timeout of the shorter session to wait in. `None` if the contender stays in its current session.
    fn shorter_timeout(&self) -> Option<Duration> {
        let fits_one_commit = self.step.permits as usize <= MAX_ENTRIES_PER_COMMIT;
        let may_change = self.step.waiting.is_some() && !self.must_move && fits_one_commit;
        let timeout = self.engine.ensemble.max_waiting_timeout()?;
        (may_change && timeout < lease_of(&self.step)).then_some(timeout)
    }

    /// Moves the entries of a grant to the session of the caller's lease. If one of them is gone, the grant is given
    /// up.
    pub(super) async fn move_to_lease_session(&mut self) -> Result<(), StepError> {
        let target = self.engine.session(lease_of(&self.step)).await?;
        let Committed { is_applied, snapshots } = self.commit_move(&*target).await?;
        self.engine.note_reply();
        // A retry of the move fails its condition if the first request has already moved the entries. The snapshot then
        // shows them in `target`.
        let is_moved = |entry: &Entry| entry.belongs_to(&self.step.owner) && target.has_added(entry);
        let has_moved = is_applied || snapshots[0].entries.iter().any(is_moved);
        let granted = self.entries.len();
        if has_moved {
            // If a failover undoes the move, the old session must remove the entries that come back.
            self.session.note_moved(&self.entries);
            self.session = target;
            self.must_move = false;
            self.watch = None;
            self.note_entries(&snapshots[0]);
        }
        // `Idle` gives up the grant. The contender then removes the entries that are left.
        if !has_moved || self.entries.len() < granted {
            self.set_standing(Standing::Idle);
        }
        Ok(())
    }

    /// Commits the move in the session `target`, and retries it until its outcome is known.
    ///
    /// If this returns an error, the entries cannot end up in a live `target`: the move was ruled out, or `target` is
    /// lost.
    async fn commit_move(&mut self, target: &dyn Session) -> Result<Committed, StepError> {
        let step = &self.step;
        let change = NameChange::moving(&step.target.name, &step.owner, &self.entries, step.candidate.as_ref());
        let mut result = target.commit(from_ref(&change)).await;
        // A reply, or an error without effect, leaves no doubt about the outcome.
        if !result.as_ref().is_err_and(|error| error.effect == Effect::Possible) {
            return result;
        }
        let mut backoff = Backoff::new();
        while let Err(error) = &result
            && self.engine.is_alive(target)
        {
            if !error.is_transient() {
                // Retrying may never succeed, for example on a server that is out of space. So give up the grant, and
                // remove the old entries. If they all still existed, the move has not run. It cannot run later either,
                // because it requires the old entries to exist.
                self.set_standing(Standing::Idle);
                if self.session.remove(&change.remove).await == Ok(change.remove.len()) {
                    break;
                }
            }
            sleep(backoff.next()).await;
            // `settle` makes sure that the earlier requests for the move can no longer run.
            result = match target.settle().await {
                Ok(()) => target.commit(from_ref(&change)).await,
                Err(error) => Err(error),
            };
        }
        // If the error remains because `target` is lost, a delayed move could still put the entries into that session,
        // where they would expire unnoticed. So they must never become a hold.
        result.inspect_err(|_| self.set_standing(Standing::Idle))
    }
}
