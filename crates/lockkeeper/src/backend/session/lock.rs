//! Acquires a lock: add an entry to the queue, and wait until no entry ahead of it is in the way.
//!
//! Mutexes, read-write locks, elections and job locks all work like this.

use std::sync::Arc;

use super::contender::{Contender, Standing};
use super::record;
use super::snapshot::{Entry, Role, Snapshot, TokenBlock};
use super::store::{NameChange, NewEntry};
use crate::base::lease::whole_milliseconds;
use crate::base::owner::Owner;
use crate::engine::{Busy, Cause, Release, StepError};

/// The most transactions for one step. Only a multi mutex that keeps losing races needs more than three.
const MAX_ROUNDS: usize = 8;

/// The pause after that many transactions, in milliseconds.
const PAUSE_AFTER_ROUNDS_MS: u64 = 10;

impl Contender {
    /// Acquires all names, or waits in the queue of one that is busy.
    ///
    /// Unless it has a [reservation](super::reservation), a multi mutex has no entry under its other names while it
    /// waits, so it blocks no name that is free.
    pub(super) async fn enqueue(&mut self) -> Result<Standing, StepError> {
        let (all, owner) = (0..self.step.target.parts().len(), self.step.owner.clone());
        let mut queued_at = self.queued_at();
        let mut members = queued_at.map_or(all.clone(), |member| member..member + 1);
        if self.reservation.until.is_some() {
            (queued_at, members) = (None, all.clone());
        }
        for _ in 0..MAX_ROUNDS {
            if self.reservation.expire(self.engine.now()) {
                self.leave().await?;
            }
            let is_reserving = self.reservation.until.is_some();
            let will_wait = self.step.waiting.is_some() && (members.len() == 1 || is_reserving);
            let has_all = is_reserving && !self.entries.is_empty();
            let change = |member| self.change(member, queued_at != Some(member) && !has_all, will_wait);
            let changes: Vec<_> = members.clone().map(change).collect();
            let snapshots = self.commit(&changes).await?.snapshots;
            let now = self.session.unix_time();
            if let Some(expired) = snapshots.iter().find(|snapshot| record::has_expired(snapshot, now)) {
                self.leave().await?;
                record::purge(&*self.session, expired.clone()).await?;
                (queued_at, members) = (None, all.clone());
                continue;
            }
            let found = || members.clone().zip(&snapshots);
            found().try_for_each(|(member, snapshot)| self.check_kind(member, snapshot))?;
            let blocked = found().find(|(_, snapshot)| snapshot.blockers(snapshot.entry_of(&owner)).next().is_some());
            if blocked.is_none() && self.entries.len() == all.len() {
                return Ok(self.holding(&snapshots));
            }

            let (member, snapshot) = blocked.unwrap_or((members.start, &snapshots[0]));
            let own = snapshot.entry_of(&owner);
            let has_lost_turn = blocked.is_some() && queued_at.is_some_and(|first| first != member);
            if has_lost_turn && self.reservation.starts_after_lost_turn(self.engine.now()) {
                self.leave().await?;
                queued_at = None;
                continue;
            }
            if !is_reserving || self.entries.len() < all.len() {
                self.reservation.until = None;
                let is_elsewhere = |entry: &&Entry| own.is_none_or(|own| own.key != entry.key);
                self.remove(self.entries.iter().filter(is_elsewhere).cloned().collect())
                    .await?;
            }
            queued_at = own.map(|_| member).filter(|_| self.reservation.until.is_none());
            members = all.clone();
            let blockers: Vec<_> = snapshot.blockers(own).collect();
            let Some(&last) = blockers.last() else { continue };
            let cooldown = blockers.iter().copied().find(|entry| entry.role == Role::Cooldown);
            // A cooldown with this owner id is left from a grant that was lost before it reached the caller.
            if let Some(ended) = cooldown.filter(|cooldown| cooldown.has_expired() || cooldown.owner == owner) {
                self.session.remove(std::slice::from_ref(ended)).await?;
                continue;
            }
            // No event marks the end of a cooldown, so its waiters need a timer.
            let time_left = cooldown.and_then(|cooldown| cooldown.time_left).map(whole_milliseconds);
            let busy = Busy {
                member,
                ..Busy::until(time_left)
            };
            if self.step.waiting.is_none() {
                return self.give_up(busy).await;
            }
            if let Some(own) = own {
                let watched = vec![last.clone(), own.clone()];
                let watch = Arc::clone(&self.session).watch(snapshot, watched);
                self.watch = Some(self.reservation.limit(watch, self.engine.now()));
                // A blocker with another role may be replaced, as in a downgrade or a cooldown.
                let is_next =
                    blockers.len() == 1 && all.len() == 1 && matches!(last.role, Role::Mutex | Role::Candidate);
                return Ok(Standing::Waiting { busy, is_next });
            }
            members = member..member + 1;
        }
        self.give_up_for_now().await
    }

    /// Leaves the queue after too many lost races. A waiter retries soon.
    pub(super) async fn give_up_for_now(&mut self) -> Result<Standing, StepError> {
        let retry_after = Some(PAUSE_AFTER_ROUNDS_MS);
        self.give_up(Busy {
            retry_after,
            ..Busy::until(None)
        })
        .await
    }

    /// Upgrades or downgrades the hold of `from`. The new entry takes the same position before the old one is removed.
    ///
    /// An upgrade is refused if there is any other reader, even one that waits. A new reader either appears in the
    /// second snapshot, or finds the writer ahead of it.
    pub(super) async fn convert(&mut self, from: &Owner) -> Result<Standing, StepError> {
        let (target, owner) = (Arc::clone(&self.step.target), self.step.owner.clone());
        let role = Role::of(target.spec);
        let mut change = [NameChange::of(&target.name)];
        for _ in 0..2 {
            let snapshots = self.commit(&change).await?.snapshots;
            let Some(old) = snapshots[0].entry_of(from) else { break };
            let is_other_reader = |entry: &Entry| entry.role == Role::Reader && entry.key != old.key;
            if role == Role::Writer && snapshots[0].entries.iter().any(is_other_reader) {
                return self.give_up(Busy::until(None)).await;
            }
            if !self.entries.is_empty() {
                // If this fails, the contender of the old hold keeps trying.
                drop(self.engine.release(Release::new(&target, from)).await);
                return Ok(self.holding(&snapshots));
            }
            change[0].add = vec![NewEntry {
                position: Some(old.position),
                ..NewEntry::new(&owner, role)
            }];
        }
        Err(StepError::none(Cause::NotHeld))
    }

    /// The change that reads one member, after adding an entry if the owner id `needs_entry` there.
    fn change(&self, member: usize, needs_entry: bool, will_wait: bool) -> NameChange {
        let role = Role::of(self.step.target.spec);
        let mut change = NameChange::for_owner(self.step.target.name_of(member), &self.step.owner);
        // An older state of the queue never grants too early, and the watch reports what came after it.
        change.may_lag = !needs_entry;
        if needs_entry {
            change.if_empty = !will_wait && role != Role::Reader;
            change.add.push(NewEntry {
                text: self.step.candidate.clone(),
                ..NewEntry::new(&self.step.owner, role)
            });
        }
        change
    }

    fn check_kind(&self, member: usize, snapshot: &Snapshot) -> Result<(), StepError> {
        let spec = self.step.target.spec;
        let name_member = |error: StepError| match error.cause {
            Cause::WrongKind(found) if spec.member.is_some() => StepError::none(Cause::WrongMember(member, found)),
            _ => error,
        };
        snapshot.check_kind(Role::of(spec).kind()).map_err(name_member)
    }

    /// The grant that `snapshots` confirm. There is one entry for each of them.
    fn holding(&self, snapshots: &[Snapshot]) -> Standing {
        let token = |(entry, snapshot): (&Entry, &Snapshot)| match entry.role {
            Role::Reader => TokenBlock::NONE,
            // An upgrade overtakes waiting writers, so a token that was fixed earlier could be lower than the last.
            Role::Writer => self.session.tokens_at(snapshot.revision),
            _ => entry.token.unwrap_or_else(|| self.session.tokens_at(snapshot.revision)),
        };
        Standing::Holding(self.entries.iter().zip(snapshots).map(token).collect())
    }

    /// Leaves the queue, and reports the object as busy.
    pub(super) async fn give_up(&mut self, busy: Busy) -> Result<Standing, StepError> {
        self.leave().await?;
        Ok(Standing::Waiting { busy, is_next: false })
    }
}
