//! The period of a job lock: a cooldown entry beside the run's own, which outlives the session.
//!
//! It is stored before the caller gets its grant. So a release only has to remove entries, and a crash needs nothing.

use std::time::Duration;

use tokio::time::sleep;

use super::SessionEngine;
use super::contender::{Contender, Standing};
use super::snapshot::Role;
use super::store::{Session, SessionFuture};
use crate::base::lease::whole_milliseconds;
use crate::base::task;
use crate::engine::{Release, Released, StepError};

impl Contender {
    /// Stores the period of a granted job lock. If the entry is gone by now, so is the grant.
    pub(super) async fn store_period(&mut self) -> Result<(), StepError> {
        let ([entry], 1..) = (&self.entries[..], self.step.period) else {
            return Ok(());
        };
        let period = Duration::from_millis(self.step.period);
        match self.session.add_cooldown(entry, period).await {
            Ok(true) => self.engine.note_lasting_write(&self.step.target.name),
            Ok(false) => self.set_standing(Standing::Idle),
            Err(error) => {
                // Even after a plain refusal, the entry holds the name.
                self.step.requests.undo();
                return Err(StepError::possible(error.cause));
            }
        }
        Ok(())
    }
}

impl SessionEngine {
    /// Releases a job lock. Its period stays if the step has a cooldown that has not ended.
    pub(super) fn release_job(&self, step: Release) -> SessionFuture<'static, Released> {
        let left_ms = step.cooldown.map_or(0, |cooldown| {
            let end = cooldown.arrived.plus(Duration::from_millis(cooldown.period));
            whole_milliseconds(end.since(self.now()))
        });
        let released = self.release(step.clone());
        if step.cooldown.is_some_and(|cooldown| cooldown.period == 0) {
            return released;
        }
        self.start(async move |engine| {
            let released = released.await?;
            if left_ms == 0 {
                let removed = async { remove_period(&*engine.any_session().await?, &step).await }.await;
                removed.map_err(|error| StepError::possible(error.cause))?;
                return Ok(released);
            }
            // The cooldown would also end without this process, but less exactly. That is not worth a new session.
            task::spawn(&engine.runtime.clone(), async move {
                sleep(Duration::from_millis(left_ms)).await;
                if let Some(session) = engine.open_sessions().pop() {
                    drop(remove_period(&*session, &step).await);
                }
            });
            Ok(match released {
                Released::Freed { .. } => Released::Cooldown {
                    time_left: Some(left_ms),
                },
                other => other,
            })
        })
    }
}

/// Removes the cooldown of an owner id for good, whichever session has stored it.
async fn remove_period(session: &dyn Session, step: &Release) -> Result<(), StepError> {
    // While a lost session still has the run's entry, a late request can add a cooldown. A second read finds that.
    for _ in 0..2 {
        let mut entries = session.read(&step.target.name).await?.entries;
        entries.retain(|entry| entry.owner == step.owner);
        if !entries.is_empty() {
            session.remove(&entries).await?;
        }
        if entries.iter().all(|entry| entry.role == Role::Cooldown) {
            break;
        }
    }
    Ok(())
}
