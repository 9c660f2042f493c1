//! Removes what has ended under names that no caller uses again: cooldowns, records and empty containers.
//!
//! Keepers do not coordinate this. Each visits the names in a random order, one at a time, and stops early if it finds
//! little to remove. So its cost follows the amount of leftovers, apart from the listing.

use std::mem::take;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::snapshot::Entry;
use super::store::{NameChange, Session};
use super::{SessionEngine, record};
use crate::base::name::Name;
use crate::engine::{Cursor, StepError};

/// The pause between two sweeps, in session timeouts. The first sweep starts after one.
const TIMEOUTS_PER_SWEEP: u32 = 10;

/// A sweep ends after this many pages and names that had nothing to remove.
const MAX_FRUITLESS_VISITS: usize = 100;

const PAUSE_PER_NAME: Duration = Duration::from_millis(10);

impl SessionEngine {
    /// Runs until the session has ended.
    pub(super) async fn keep_sweeping(self: Arc<Self>, session: Weak<dyn Session>, session_timeout: Duration) {
        let (mut pause, mut cursor) = (session_timeout, Cursor::default());
        while timeout(pause, self.closed.wait()).await.is_err() {
            let Some(session) = session.upgrade().filter(|session| self.is_in_use(&**session)) else {
                return;
            };
            if self.has_stored.load(Ordering::Relaxed) {
                pause = session_timeout.saturating_mul(TIMEOUTS_PER_SWEEP);
                if let Err(error) = self.sweep(&*session, &mut cursor).await {
                    tracing::debug!(?error, "cannot remove what has ended");
                }
            }
        }
    }

    /// Visits the names from `cursor` on, and leaves it at the page for the next sweep.
    async fn sweep(&self, session: &dyn Session, cursor: &mut Cursor) -> Result<(), StepError> {
        let mut fruitless = 0;
        while fruitless < MAX_FRUITLESS_VISITS {
            let (mut names, next) = session.list("", take(cursor)).await?;
            let is_last = next.is_none();
            *cursor = next.unwrap_or_default();
            fastrand::shuffle(&mut names);
            for name in names {
                let Ok(name) = Name::new(&name) else { continue };
                sleep(PAUSE_PER_NAME).await;
                if fruitless == MAX_FRUITLESS_VISITS || !self.is_in_use(session) {
                    return Ok(());
                }
                match remove_ended(session, &name).await {
                    Ok(true) => {}
                    Err(error) if error.is_transient() => return Err(error),
                    // A name that refuses this user must not hide the others.
                    Ok(false) | Err(_) => fruitless += 1,
                }
            }
            if is_last {
                break;
            }
            fruitless += 1;
        }
        Ok(())
    }
}

/// Returns whether it removed anything. A name with a holder, a waiter or a running cooldown is left to those.
async fn remove_ended(session: &dyn Session, name: &Name) -> Result<bool, StepError> {
    if session.is_crowded(name).await? {
        return Ok(false);
    }
    // An old state is harmless: no key is used twice, and a record is deleted only in the version that was read.
    let read = NameChange {
        may_lag: true,
        ..NameChange::of(name)
    };
    let snapshot = session.commit_one(read).await?;
    if !snapshot.entries.iter().all(Entry::has_expired) {
        return Ok(false);
    }
    let mut has_removed = !snapshot.entries.is_empty() && session.remove(&snapshot.entries).await? > 0;
    if record::has_expired(&snapshot, session.unix_time()) {
        has_removed |= record::purge(session, snapshot).await?.record.is_none();
    }
    Ok(session.delete_empty_parents(name).await? || has_removed)
}
