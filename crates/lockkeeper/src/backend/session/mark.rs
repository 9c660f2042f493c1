//! Reads, raises and clears the mark of a scheduled job, on a store with sessions.
//!
//! The mark is the latest scheduled time whose run has succeeded, as a Unix time in milliseconds. It is stored as
//! an entry, although it is no holder or waiter. That entry belongs to no session, and expires by the servers' clock.
//! It is in no queue either, so its `position` field is used for the mark's value.
//!
//! The entry lies under a separate name: the job's name with `MARK_SUFFIX`. Under the job's own name, other libraries
//! that share the mutex would take the entry for a holder, and wait for it. Both names start alike, so a listing by
//! prefix finds both.
//!
//! A store may have several marks of one job, and then the highest one counts. So a write can simply add an entry
//! without a comparison, and a delayed write cannot lower the mark.

use std::time::Duration;

use tokio::time::timeout;

use super::SessionEngine;
use super::snapshot::{Entry, Role, Snapshot};
use super::store::NameChange;
use crate::base::name::Name;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::engine::{Action, Freshness, Operation, Outcome, StepError};

impl SessionEngine {
    pub(super) async fn operate_on_mark(&self, step: &Operation) -> Result<Outcome, StepError> {
        let name = step.target.name.with_mark_suffix();
        Ok(match step.action {
            Action::ReadMark(Freshness::MayLag) => Outcome::Mark(mark_in(&self.access().await?.read(&name).await?)),
            Action::ReadMark(Freshness::Current) => {
                // This read decides whether the job runs, so it must not come from an outdated server. After a
                // PostgreSQL failover, the old primary still serves plain reads, although it lacks the mark of the last
                // run. So the read is sent as a transaction without writes that must be durable, which the old primary
                // cannot finish.
                let read = NameChange {
                    must_be_durable: true,
                    ..NameChange::of(&name)
                };
                Outcome::Mark(mark_in(&self.any_session().await?.commit_one(read).await?))
            }
            Action::RaiseMark { start_ms, ttl_ms, .. } => {
                self.raise_mark(&name, start_ms, Duration::from_millis(ttl_ms)).await?;
                Outcome::Number(0)
            }
            _ => return Err(StepError::not_offered(&step.target)),
        })
    }

    /// Adds a mark, and then removes the lower and the expired ones.
    async fn raise_mark(&self, name: &Name, start: i64, ttl: Duration) -> Result<(), StepError> {
        let session = self.any_session().await?;
        session.add_mark(name, start, ttl).await?;

        // The mark outlasts the session, so a sweep must delete it once it has expired. A keeper sweeps only after such
        // writes, so count this one.
        self.note_lasting_write(name);

        // The new mark is stored, so removing the old ones is only clean-up. It runs as a task of its own, so that it
        // can continue after this function has returned. If it fails, the job's next write removes them.
        let name = name.clone();
        let cleaning = self.start(async move |_| {
            let Snapshot { mut entries, .. } = session.read(&name).await?;
            entries.retain(|entry| entry.role == Role::Mark && (entry.position < start || entry.has_expired()));
            if !entries.is_empty() {
                session.remove(&entries).await?;
            }
            Ok(())
        });

        // Give that task a short time to finish. Otherwise a process that exits right after its job would leave the old
        // marks behind.
        drop(timeout(NO_REPLY_AFTER, cleaning).await);
        Ok(())
    }

    /// Removes the mark of a job. Returns whether there was one.
    pub(super) async fn clear_mark(&self, job: &Name) -> Result<bool, StepError> {
        let access = self.access().await?;
        let snapshot = access.read(&job.with_mark_suffix()).await?;
        let entries: Vec<_> = snapshot.with_role(Role::Mark).cloned().collect();
        Ok(mark_in(&snapshot).is_some() && access.remove(&entries).await? > 0)
    }
}

/// The highest unexpired mark in the snapshot of a name with `MARK_SUFFIX`.
pub(super) fn mark_in(snapshot: &Snapshot) -> Option<i64> {
    let live = snapshot.with_role(Role::Mark).filter(|entry| !entry.has_expired());
    live.map(|entry: &Entry| entry.position).max()
}
