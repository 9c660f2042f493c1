//! The semaphore on a store with sessions.
//!
//! The name's record stores the semaphore's total number of permits. There is also one entry for each held permit. A
//! caller that waits is an *applicant*, with one entry in a queue.
//!
//! The first half of this file acquires permits. The second half has the operations, such as setting the total. They
//! are applied to a [draft](super::draft).
//!
//! A caller first adds its permits, and then reads the name. With a total of N, it holds its permits only if they are
//! all among the N oldest. Otherwise it removes them again. For example, if A and B both see the last free permit and
//! add an entry, the one whose entry is second finds N older permits, and withdraws.
//!
//! This rule alone keeps the limit. To see why, take the holder with the newest permit. All other held permits were
//! stored before that holder's read. So it has counted them all, and has still found at most N, including its own.
//! Curator, the Java library for ZooKeeper, follows the same rule, so both can share a semaphore.
//!
//! The queue of applicants only decides which waiter tries next. It plays no part in keeping the limit, so it need not
//! be read at the same instant as the permits.

use std::time::Duration;

use super::contender::{Contender, Standing};
use super::draft::DraftProgress::{Done, RunAgain};
use super::draft::{DraftOutcome, RecordDraft};
use super::permit_group::MergedReply;
use super::record::{self, RecordFields};
use super::snapshot::{Entry, Role, SHORT_QUEUE, Snapshot, TokenBlock, malformed};
use super::store::{MAX_ENTRIES_PER_COMMIT, NameChange, NewEntry, RecordWrite};
use crate::backend::recipes::semaphore::permits::OUT_OF_RANGE;
use crate::backend::recipes::store::signed;
use crate::base::kind::ObjectKind;
use crate::base::owner::Owner;
use crate::base::token::Token;
use crate::engine::{Action, Busy, Inspection, Operation, Outcome, StepError};
use crate::error::{Effect, Refusal};

/// The most rounds of the loop in `apply_for_permits`, each of which is one transaction.
///
/// A transaction adds at most 100 entries, so a hold of 1,000 permits needs ten. Three times as many leave room for
/// rounds in which another caller was faster.
const MAX_ROUNDS: usize = 3 * 1_000 / MAX_ENTRIES_PER_COMMIT;

/// A field of the record that protects a *drain*, the operation that removes all available permits.
///
/// A drain counts the held permits, and lowers the total to that count with a compare-and-set on the record. But a
/// grant usually leaves the record unchanged. With a total of 5, this could happen:
///
/// 1. The drain counts 3 held permits.
/// 2. A grant takes a fourth.
/// 3. The drain sets the total to 3, and reports 2 permits as drained, although one of them is held.
///
/// So a drain first sets this field, and only then counts. A grant that finds the field must remove it, which changes
/// the record and makes the compare-and-set in step 3 fail.
const COUNTING: &str = "counting";

impl Contender {
    /// Acquires all permits of the owner id, or waits in the queue without any.
    pub(super) async fn acquire_permits(&mut self) -> Result<Standing, StepError> {
        let standing = self.apply_for_permits().await;
        // After an error, some of the permits may be stored. Becoming idle makes the contender remove them, so that
        // they do not block other callers.
        if standing.is_err() && !self.own_permits().is_empty() {
            self.set_standing(Standing::Idle);
        }
        standing
    }

    /// Commits one change after another, until the caller holds its permits, waits with a watch, or gives up.
    ///
    /// Each round looks at the latest snapshot, and chooses the next change.
    async fn apply_for_permits(&mut self) -> Result<Standing, StepError> {
        let ids: Vec<_> = self.step.owner.permits().map(Owner::from_text).collect();
        let mut declared = self.step.total().map(i64::from);
        let will_wait = self.step.if_busy.entry.is_some();
        let mut change = NameChange::of(&self.step.target.name);

        // A caller may *declare* the semaphore's total along with its acquire. If it finds the semaphore busy, only its
        // first attempt overwrites a different total. If each retry did, two waiters with different totals would
        // overwrite the record in turn, and wake each other forever. A caller that has no entry yet is on its first
        // attempt.
        let mut must_declare = self.entries.is_empty();

        // A caller *respects the queue* if it will wait, or if it lets waiters go first (`yields`). The first read of
        // such a caller may be out of date (`may_lag`). That does no harm:
        //
        // - If the read shows too many free permits, the caller adds its own, but a fresh read decides whether it holds
        //   them.
        // - If the read misses a release and the caller waits, the watch reports that release.
        change.may_lag = will_wait || self.step.if_busy.yields;

        let mut free = 0;
        for _ in 0..MAX_ROUNDS {
            // The permits that are older than the caller's matter only by their number. This lets the store leave them
            // out of the snapshot's entries, and report their count in `snapshot.older_permits`.
            change.excerpt_for = Some(self.step.owner.clone());
            let MergedReply { is_applied, snapshots } = self.commit_for_permits(&change, free).await?;
            must_declare &= !(is_applied && change.record.is_some());
            let snapshot = &snapshots[0];
            let may_be_stale = change.may_lag;
            change = NameChange::of(&snapshot.name);

            if record::has_expired(snapshot, self.session.unix_time()) {
                record::purge(&*self.session, snapshot.clone()).await?;
                continue;
            }

            let kind = snapshot.check_kind(ObjectKind::Semaphore);
            let own = self.own_permits();

            // An outdated read may show entries that are gone: those of another kind of object that has used the name,
            // or permits that this owner id has already removed. So read again before reporting a wrong kind, or before
            // relying on such permits.
            if may_be_stale && (kind.is_err() || !own.is_empty()) {
                continue;
            }
            kind?;

            // A caller that has added its permits has left the queue. A lowered total would now cost it its place.
            if own.is_empty() {
                declared = self.step.total().map(i64::from);
            }

            let stored = RecordFields::of(snapshot)?;
            let stored_total = total_of(stored.as_ref())?;
            let total = declared.or(stored_total).unwrap_or(0);
            let busy = declared.or(stored_total).map_or(Busy::UNSET, |_| Busy::until(None));

            let applicant = self.entries.iter().find(|entry| entry.role != Role::Permit).cloned();
            let missing = ids.len().saturating_sub(own.len());
            let ahead = applicants_ahead(snapshot, applicant.as_ref(), total);
            let wanted_ahead: i64 = ahead.iter().map(|(_, wanted)| wanted).sum();
            let permits = snapshot.with_role(Role::Permit);

            // How large the total must be for this caller to hold its permits:
            //
            // - If all its permits are stored, they and the older ones must fit. Newer permits do not count.
            // - If none is stored and the caller respects the queue, all stored permits must fit, and its own, and
            //   those that the applicants ahead want.
            // - Otherwise, all stored permits and its missing ones must fit.
            let needed = match own.iter().map(rank).max() {
                Some(last) if missing == 0 => signed(permits.filter(|other| rank(other) <= last).count()),
                None if will_wait || self.step.if_busy.yields => {
                    signed(permits.count() + missing).saturating_add(wanted_ahead)
                }
                _ => signed(permits.count() + missing),
            };
            let needed = needed.saturating_add(signed(snapshot.older_permits));

            if needed <= total && missing == 0 {
                self.is_in_crowd = needed > signed(SHORT_QUEUE);
                return Ok(Standing::Holding(TokenBlock::NONE));
            } else if needed <= total {
                // There is room, so add the missing permits, as many as fit into one transaction.
                change = declaration(snapshot, stored.as_ref(), total);

                // Permits are added in the order of their ids, so the missing ones usually start at `own.len()`. The
                // search starts there, and goes through all ids only if that does not find enough.
                let next = ids[own.len()..]
                    .iter()
                    .chain(&ids)
                    .filter(|id| own.iter().all(|entry| entry.owner != **id));
                let next = next.take(missing.min(MAX_ENTRIES_PER_COMMIT));
                change.add = next.map(|id| NewEntry::new(id, Role::Permit)).collect();

                // The transaction that adds the last permits also takes the caller out of the queue.
                if change.add.len() == missing {
                    change.remove.extend(applicant);
                }
                free = usize::try_from(total - needed).unwrap_or(0) + change.add.len();
            } else if !own.is_empty() {
                // Other callers were faster, so this caller's permits exceed the total.
                self.remove(own).await?;
            } else if declared.is_some() && declared != stored_total && (must_declare || stored.is_none()) {
                // No permit is available, but the declared total must be stored anyway.
                change = declaration(snapshot, stored.as_ref(), total);
            } else if !will_wait {
                return self.give_up(busy).await;
            } else if let Some(applicant) = applicant {
                // The caller is in the queue, and must wait. Usually `watched` is empty, which watches the whole name,
                // so that any release wakes the caller.
                //
                // But if the applicants ahead want at least the total, no release can help until one of them has left
                // the queue. To avoid useless wake-ups, the caller then watches only two entries: its own, and the
                // `blocker`, which is the nearest applicant ahead that wants no more permits than the caller does. If
                // there is no such applicant, it still watches the whole name.
                let blocker = ahead.iter().rfind(|(_, wanted)| *wanted <= signed(missing));
                let blocker = blocker.filter(|_| wanted_ahead >= total);
                let watched = blocker.map_or_else(Vec::new, |(entry, _)| vec![(*entry).clone(), applicant]);
                self.watch = Some(self.session.watch(snapshot, watched));
                return Ok(Standing::Waiting { busy, is_next: false });
            } else {
                // Join the queue. The next round starts the watch.
                let role = Role::Applicant(missing.try_into().unwrap_or(u32::MAX));
                change.add.push(NewEntry::new(&ids[0], role));
            }
        }

        self.give_up_for_now().await
    }

    /// Commits a change.
    ///
    /// The change shares a transaction with those of other local callers (`permit_group.rs`), unless it writes the
    /// record or adds an applicant.
    ///
    /// `free` is how many permits the caller has seen available. A shared transaction adds no more permits than that.
    async fn commit_for_permits(&mut self, change: &NameChange, free: usize) -> Result<MergedReply, StepError> {
        if change.record.is_some() || change.add.iter().any(|entry| entry.role != Role::Permit) {
            return self.commit(change).await.map(MergedReply::from);
        }

        let merged = self
            .engine
            .commit_merged(&self.session.session, change.clone(), free)
            .await;
        if let Err(error) = &merged {
            self.note_failure(change, error);
        }
        let reply = merged?;

        self.engine.note_reply();
        self.note_entries(&reply.snapshots[0]);
        Ok(reply)
    }

    /// Tries to remove the held permits in a transaction that is shared with other local callers.
    ///
    /// If the shared transaction is not used or not applied, the permits stay in `entries`, and this still returns
    /// `Ok`. The contender then removes them with a request of its own.
    pub(super) async fn release_permits(&mut self) -> Result<(), StepError> {
        self.set_standing(Standing::Idle);
        if self.entries.len() <= MAX_ENTRIES_PER_COMMIT {
            let mut change = NameChange::of(&self.step.target.name);
            change.remove.clone_from(&self.entries);
            let free = 0;
            match self.engine.commit_merged(&self.session.session, change, free).await {
                Ok(reply) if reply.is_applied => {
                    self.engine.note_reply();
                    self.entries.clear();
                }
                Err(error) if error.effect == Effect::Possible => return Err(error),
                // Nothing was removed, perhaps because of another caller's change in the same transaction.
                _ => {}
            }
        }
        Ok(())
    }

    fn own_permits(&self) -> Vec<Entry> {
        let permits = self.entries.iter().filter(|entry| entry.role == Role::Permit);
        permits.cloned().collect()
    }
}

/// Sorts permits from oldest to newest. On etcd, the permits of one transaction have the same position, so the name of
/// the entry's key breaks ties.
fn rank(permit: &Entry) -> (i64, &str) {
    (permit.position, &permit.key)
}

/// The applicants ahead of `own`, each with the number of permits that it wants.
///
/// An applicant that wants more than the total is left out. It cannot be served, and must not block the others.
fn applicants_ahead<'a>(snapshot: &'a Snapshot, own: Option<&Entry>, total: i64) -> Vec<(&'a Entry, i64)> {
    snapshot
        .entries
        .iter()
        .filter(|entry| own.is_none_or(|own| entry.position < own.position))
        .filter_map(|entry| match entry.role {
            Role::Applicant(wanted) if i64::from(wanted) <= total => Some((entry, wanted.into())),
            _ => None,
        })
        .collect()
}

/// A change that gives the semaphore this total.
///
/// If the record already has that total and no `COUNTING` field, the change only checks the record's version, and does
/// not write it. So concurrent grants do not make each other's compare-and-set fail.
fn declaration(snapshot: &Snapshot, stored: Option<&RecordFields>, total: i64) -> NameChange {
    let mut record = stored.cloned();
    let record = &*set_total(&mut record, total);
    NameChange {
        record: (Some(record) != stored).then(|| RecordWrite::Lasting(record.to_string())),
        ..NameChange::based_on(snapshot)
    }
}

fn set_total(record: &mut Option<RecordFields>, total: i64) -> &mut RecordFields {
    let record = record.get_or_insert(RecordFields::new(ObjectKind::Semaphore));
    record.set("total", total);
    record.remove(COUNTING);
    record
}

fn total_of(record: Option<&RecordFields>) -> Result<Option<i64>, StepError> {
    match record.map(|record| record.get::<i64>("total")).transpose()? {
        Some(total) if total.unsigned_abs() >= Token::LIMIT => Err(malformed()),
        total => Ok(total),
    }
}

/// The permits that are really held.
///
/// Curator's first waiter stores its permit before there is room for it, and keeps it while it waits. That permit is
/// not held, so the newest permit is left out if all of this is true:
///
/// - There are more permits than the total.
/// - The first applicant is *foreign*, which means written by another library.
/// - The newest permit is foreign too.
fn held(snapshot: &Snapshot, total: Option<i64>) -> Vec<&Entry> {
    let mut permits: Vec<_> = snapshot.with_role(Role::Permit).collect();
    let first_applicant = snapshot.entries.iter().find(|entry| entry.role != Role::Permit);
    if total.is_some_and(|total| signed(permits.len()) > total) && first_applicant.is_some_and(|first| first.is_foreign)
    {
        permits.pop_if(|last| last.is_foreign);
    }
    permits
}

/// Applies operations to the draft of a semaphore, and returns the outcome of each.
pub(super) fn operate(draft: &mut RecordDraft<'_>, operations: &[Operation]) -> Vec<DraftOutcome> {
    operations.iter().map(|step| apply(draft, step.action)).collect()
}

/// Applies one operation.
///
/// Unless the outcome is a count of permits, it is 1 if the operation took effect, and 0 if not.
fn apply(draft: &mut RecordDraft<'_>, action: Action) -> DraftOutcome {
    // `RemovePermits` deletes a semaphore by giving its record a TTL of zero (see below). If an earlier operation has
    // done that in this draft, wait for the next draft. Otherwise this operation could revive the record before the old
    // permits are deleted, and the new semaphore would start with them.
    let time_left = draft.record.as_ref().and_then(|record| record.time_left(draft.now));
    if time_left == Some(Duration::ZERO) && draft.has_changed_record() {
        return Ok(RunAgain);
    }

    let total = total_of(draft.record.as_ref())?;
    let acquired = signed(held(draft.snapshot, total).len());
    let available = total.map_or(0, |total| total - acquired);

    match (action, &mut draft.record) {
        (Action::CountPermits, _) => return Ok(Done(Outcome::Permits { available, acquired })),
        (Action::TrySetPermits { permits, life_ms }, record @ None) => {
            let record = set_total(record, signed(permits));
            if let Some(ttl_ms) = life_ms {
                record.expire_after(Duration::from_millis(ttl_ms), draft.now);
            }
        }
        (Action::SetPermits(total), record) => _ = set_total(record, signed(total)),
        (Action::DeclarePermits(total), record) => _ = set_total(record, total.into()),
        (Action::AddPermits { permits, if_there }, record) if total.is_some() || !if_there => {
            let total = total.unwrap_or(0) + permits;
            if total.unsigned_abs() >= Token::LIMIT {
                return Err(StepError::refused(Refusal::Other, OUT_OF_RANGE.to_owned()));
            }
            set_total(record, total);
        }
        (Action::DrainPermits, Some(record)) if available > 0 => {
            if !draft.stored_record.as_ref().is_some_and(|stored| stored.has(COUNTING)) {
                record.set(COUNTING, 1);
                return Ok(RunAgain);
            }
            set_total(&mut draft.record, acquired);
            return Ok(Done(Outcome::Number(available)));
        }
        // This deletes the whole semaphore. The record expires at once, and is then purged together with its permits,
        // like any expired record.
        (Action::RemovePermits, Some(record)) => record.expire_after(Duration::ZERO, draft.now),
        _ => return Ok(Done(Outcome::Number(0))),
    }
    Ok(Done(Outcome::Number(1)))
}

/// Adds the semaphore's counts to an inspection. If only Curator uses the semaphore, it has no record, so the total and
/// the available permits are unknown.
pub(super) fn inspect(
    record: Option<&RecordFields>,
    snapshot: &Snapshot,
    found: &mut Inspection,
) -> Result<(), StepError> {
    let total = total_of(record)?;
    let acquired = held(snapshot, total).len();
    found.holders.truncate(acquired);
    found.counts.acquired_permits = Some(signed(acquired));
    found.counts.available_permits = total.map(|total| total - signed(acquired));
    Ok(())
}
