//! How a contender acquires a mutex, a read-write lock or the leadership of an election.
//!
//! The contender adds an entry to the name's queue, and reads the queue in the same transaction. The entries ahead that
//! conflict with its own are its *blockers*. Without blockers, it holds the lock. Otherwise it watches the last
//! blocker, or removes its entry again if the caller will not wait.

use std::sync::Arc;

use super::contender::{Contender, Standing};
use super::record;
use super::snapshot::{Entry, Role, Snapshot, TokenBlock};
use super::store::{NameChange, NewEntry};
use crate::base::owner::Owner;
use crate::engine::{Busy, Cause, Release, StepError};

/// The most transactions for one acquire step.
///
/// A step normally needs one, and a few more if it must first clean up under the name. More than three are needed only
/// if other clients keep changing the name between the transactions.
const MAX_ROUNDS: usize = 8;

/// How long a waiter pauses before it retries, after a step has used up its transactions. In milliseconds.
const PAUSE_AFTER_ROUNDS_MS: u64 = 10;

impl Contender {
    /// Acquires the lock, or waits in its queue.
    pub(super) async fn enqueue(&mut self) -> Result<Standing, StepError> {
        let owner = self.step.owner.clone();
        let mut is_queued = self.is_queued();

        for _ in 0..MAX_ROUNDS {
            let change = if is_queued {
                self.checking_position()
            } else {
                self.joining()
            };
            let snapshot = self.commit(&change).await?.into_snapshot();

            // The name may have been used for another object before, such as a semaphore, whose state is still in the
            // name's record. If that record has expired, delete it and start again. Otherwise the check of the kind
            // would reject the lock because of an object that no longer exists.
            if record::has_expired(&snapshot, self.session.unix_time()) {
                self.leave().await?;
                record::purge(&*self.session, snapshot).await?;
                is_queued = false;
                continue;
            }
            snapshot.check_kind(Role::of(self.step.target.spec).kind())?;

            let own = snapshot.entry_of(&owner);
            let blockers: Vec<_> = snapshot.blockers(own).collect();
            if let ([], [entry]) = (&blockers[..], &self.entries[..]) {
                return Ok(self.holding(entry, &snapshot));
            }

            // `own` is the first entry of this owner id. One entry is all that it needs, so remove any others.
            let surplus = self
                .entries
                .iter()
                .filter(|entry| own.is_none_or(|own| own.key != entry.key));
            self.remove(surplus.cloned().collect()).await?;
            is_queued = own.is_some();

            // No blockers, and yet no grant above: the owner id had either no entry or several. Go round again, to add
            // the missing entry or to read the queue without the surplus ones.
            let Some(&last) = blockers.last() else { continue };
            let busy = Busy::until(None);
            if self.step.if_busy.entry.is_none() {
                return self.give_up(busy).await;
            }

            if let Some(own) = own {
                self.watch = Some(self.session.watch(&snapshot, vec![last.clone(), own.clone()]));

                // With `is_next`, the contender takes the removal of the watched blocker as its grant, and saves a
                // read. That must be the only blocker, and nothing may take its place. Nothing replaces the entry of a
                // mutex or of an election's candidate. But a writer that downgrades, for example, leaves a reader's
                // entry at its position, which may still block this contender.
                let is_next = blockers.len() == 1 && matches!(last.role, Role::Mutex | Role::Candidate);
                return Ok(Standing::Waiting { busy, is_next });
            }
        }

        self.give_up_for_now().await
    }

    /// Leaves the queue after too many lost races. A waiter retries soon.
    pub(super) async fn give_up_for_now(&mut self) -> Result<Standing, StepError> {
        let retry_after_ms = Some(PAUSE_AFTER_ROUNDS_MS);
        self.give_up(Busy {
            retry_after_ms,
            ..Busy::until(None)
        })
        .await
    }

    /// Upgrades a read hold to a write hold, or downgrades a write hold. `from` is the owner id of the existing hold.
    ///
    /// The new entry is added at the position of the old one, and only then is the old one removed. So no waiter can
    /// get the lock in between.
    ///
    /// An upgrade finds the lock busy if there is any other reader, even one that waits. That is checked before the
    /// write entry is added, and again in the snapshot of the transaction that adds it. A reader that arrives meanwhile
    /// is therefore safe in either order:
    ///
    /// - If it comes before that transaction, the second check sees it, and the upgrade gives up.
    /// - If it comes afterwards, it finds the write entry ahead of its own, and waits.
    pub(super) async fn convert(&mut self, from: &Owner) -> Result<Standing, StepError> {
        let target = Arc::clone(&self.step.target);
        let owner = self.step.owner.clone();
        let role = Role::of(target.spec);
        let mut change = NameChange::of(&target.name);

        // The first pass only reads, and prepares the new entry. The second adds it, and releases the old hold.
        for _ in 0..2 {
            let snapshot = self.commit(&change).await?.into_snapshot();
            let Some(old) = snapshot.entry_of(from) else { break };
            let is_other_reader = |entry: &Entry| entry.role == Role::Reader && entry.key != old.key;
            if role == Role::Writer && snapshot.entries.iter().any(is_other_reader) {
                return self.give_up(Busy::until(None)).await;
            }

            // `self.entries` has the entries of the new owner id, so this is the pass after the new entry was added.
            if let Some(entry) = self.entries.first() {
                let standing = self.holding(entry, &snapshot);

                // The old hold has its own contender. If this release fails, that contender keeps retrying the removal,
                // so the error can be ignored.
                drop(self.engine.release(Release::new(&target, from)).await);
                return Ok(standing);
            }

            change.add = vec![NewEntry {
                position: Some(old.position),
                ..NewEntry::new(&owner, role)
            }];
        }
        Err(StepError::none(Cause::NotHeld))
    }

    /// The change that reads the queue for a waiter.
    ///
    /// It may miss the latest writes. A waiter's blockers only disappear over time, so an old state shows too many of
    /// them at worst, and never grants too early. The waiter's watch then reports the changes that the read has missed.
    fn checking_position(&self) -> NameChange {
        NameChange {
            may_lag: true,
            ..NameChange::for_owner(&self.step.target.name, &self.step.owner)
        }
    }

    /// The change that adds an entry, and reads the queue.
    fn joining(&self) -> NameChange {
        let role = Role::of(self.step.target.spec);
        let mut change = NameChange::for_owner(&self.step.target.name, &self.step.owner);

        // A try adds its entry only if nothing is stored under the name. Otherwise it would need a second request to
        // remove that entry from a busy lock. A reader cannot use this condition, because it may get the lock although
        // other readers have entries.
        change.if_empty = self.step.if_busy.entry.is_none() && role != Role::Reader;
        change.add.push(NewEntry {
            text: self.step.candidate.clone(),
            ..NewEntry::new(&self.step.owner, role)
        });
        change
    }

    /// The standing of a holder, with its fencing tokens. `snapshot` is the read which has shown that `entry` holds the
    /// lock.
    fn holding(&self, entry: &Entry, snapshot: &Snapshot) -> Standing {
        Standing::Holding(match entry.role {
            Role::Reader => TokenBlock::NONE,
            // A writer's tokens come from the name's revision (its counter of changes) at the time of the grant. They
            // cannot be fixed when the writer joins the queue. Suppose that writer W waits, and a reader ahead of it
            // then upgrades. W holds the lock after that upgrade, but would have the older, lower tokens.
            Role::Writer => self.session.tokens_at(snapshot.revision),
            // A mutex or a candidate is never overtaken. So it uses the tokens that its entry got when it was added, if
            // the store assigns any then.
            _ => entry.token.unwrap_or_else(|| self.session.tokens_at(snapshot.revision)),
        })
    }

    /// Leaves the queue, and reports the object as busy.
    pub(super) async fn give_up(&mut self, busy: Busy) -> Result<Standing, StepError> {
        self.leave().await?;
        Ok(Standing::Waiting { busy, is_next: false })
    }
}
