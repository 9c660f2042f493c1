//! What is stored under a name, in the same form for all stores, and the rules for which entries are its holders.
//!
//! Every read of a store returns a `Snapshot`. It has two parts:
//!
//! - The *entries* form a queue, with one entry for each holder and each waiter. An entry is removed when its session
//!   ends, at the latest. Process records, receipts and the marks of jobs are stored as entries too (see `Role`). Only
//!   a mark belongs to no session.
//! - The name's *record* is a short text with the state of a semaphore, a latch or a barrier. Locks have no record.
//!
//! An entry is *foreign* if another library has written it, such as Curator or etcd's Go client.

use std::time::Duration;

use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{Cause, Holder, ObjectSpec, READER, StepError, all_specs};

/// The most entries that a *short* queue has. A keeper reads such a queue in full each time.
///
/// For a longer queue on etcd or ZooKeeper, the keeper lists the entries once, and keeps that copy current with a
/// watch.
pub(crate) const SHORT_QUEUE: usize = 16;

/// On etcd, an inspection reports the time left of at most this many entries, because each one costs a request.
#[cfg(any(feature = "etcd", feature = "__simulation"))]
pub(crate) const MAX_TIMED_ENTRIES: usize = 16;

/// The state of one name, as a read has found it.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) name: Name,
    /// A number that rises with every change of the entries. It does not restart after the name has been unused.
    pub(crate) revision: u64,
    /// Ordered by position.
    pub(crate) entries: Vec<Entry>,
    /// How many permits of a semaphore the store has only counted, and left out of `entries`.
    ///
    /// Each permit is an entry, so there can be many. A caller that acquires permits needs only the number of those
    /// that are ahead of its own. So if a read is made for such a caller (`NameChange::excerpt_for`), the store may
    /// count them instead of listing them.
    pub(crate) older_permits: usize,
    pub(crate) record: Option<ObjectRecord>,
}

/// A name's record: the lasting state of a semaphore, a latch or a barrier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObjectRecord {
    /// Starts with the name of the object's kind, followed by a space.
    pub(crate) text: String,
    /// Rises with every write. It does not restart after the record has been deleted.
    pub(crate) version: u64,
}

/// A holder or a waiter: a key on etcd, an ephemeral node on ZooKeeper, a row on PostgreSQL.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// Identifies the entry, and is never used for another one. Each store has its own format, such as the node's path
    /// on ZooKeeper.
    pub(crate) key: String,
    /// The owner id. For an entry of another library, this is the last part of its key.
    pub(crate) owner: Owner,
    /// Whether another library wrote the entry.
    pub(crate) is_foreign: bool,
    /// Whether it is a foreign key on etcd that does not look like a lock's, such as the registration of a service.
    ///
    /// It keeps its place in the queue, because Go's client waits for it too.
    pub(crate) may_be_data: bool,
    pub(crate) role: Role,
    /// The position in the queue. The entry of an upgrade or a downgrade has the same position as the entry that it
    /// replaces.
    pub(crate) position: i64,
    /// The fencing tokens, if the store fixed them when it added the entry. Otherwise they are computed from the name's
    /// revision at the time of the grant.
    ///
    /// An ordinary read may leave this `None`. Only an inspection, and the reply to the write that adds the entry,
    /// report it reliably.
    pub(crate) token: Option<TokenBlock>,
    /// The stored text, such as a candidate's description. Only an inspection reports it reliably.
    pub(crate) text: Option<String>,
    /// The entry's session (on etcd, its lease), as the store's own tools print it. Only an inspection reports it
    /// reliably.
    pub(crate) session: Option<String>,
    /// The time until the entry expires, if the store has reported it.
    ///
    /// A job's mark has zero here only if it has certainly expired (see `has_expired`).
    pub(crate) time_left: Option<Duration>,
    /// The time since the grant, if the entry holds the name. Only an inspection on PostgreSQL reports it.
    pub(crate) held_for: Option<Duration>,
}

/// Consecutive fencing tokens that belong to one grant. Each local hand-off takes the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TokenBlock {
    pub(crate) first: u64,
    pub(crate) size: u32,
}

impl TokenBlock {
    /// The placeholder for a read hold or for permits, whose grants have no fencing token.
    pub(super) const NONE: Self = Self { first: 0, size: 1 };

    /// The tokens for the transaction with this number: a revision on etcd, or a transaction id (zxid) on ZooKeeper.
    ///
    /// Each transaction has 64 tokens, so transaction 10 has those from 640 to 703. That size must never shrink. With
    /// 32, transaction 11 would start at 352, below the tokens of an earlier holder.
    #[cfg(any(feature = "etcd", feature = "zookeeper", feature = "__simulation"))]
    pub(crate) const fn of_transaction(number: u64) -> Self {
        const SIZE: u32 = 64;
        Self {
            first: number.saturating_mul(SIZE as u64),
            size: SIZE,
        }
    }
}

/// What an entry stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// A caller of any kind of mutex.
    Mutex,
    /// The [mark](super::mark) of a job. It is stored under a separate name, and belongs to no session.
    Mark,
    /// A candidate of an election.
    Candidate,
    Reader,
    Writer,
    /// A caller that waits for this many permits of a semaphore. Curator's callers always wait for one.
    Applicant(u32),
    /// One permit of a semaphore.
    Permit,
    /// A participant of a barrier, or a process that waits for a latch.
    Participant,
    /// An entry that neither holds nor awaits anything. It is one of these:
    ///
    /// - a keeper's process record, with its host, program and pid;
    /// - a receipt, from which a keeper learns the result of its write if the reply is lost;
    /// - the [deed](super::deed) of a hold that was detached.
    Process,
}

/// The word for each role in a key or a path. An applicant is stored with its number of permits instead.
pub(crate) const ROLE_WORDS: [(&str, Role); 8] = [
    ("mutex", Role::Mutex),
    ("mark", Role::Mark),
    ("candidate", Role::Candidate),
    ("reader", Role::Reader),
    ("writer", Role::Writer),
    ("permit", Role::Permit),
    ("participant", Role::Participant),
    ("process", Role::Process),
];

impl Role {
    pub(crate) fn from_word(word: &str) -> Option<Self> {
        ROLE_WORDS.iter().find(|row| row.0 == word).map(|row| row.1)
    }

    /// The role's word in [`ROLE_WORDS`]. It is empty for an applicant.
    pub(crate) fn word(self) -> &'static str {
        ROLE_WORDS.iter().find(|row| row.1 == self).map_or("", |row| row.0)
    }

    /// The role of a caller that acquires this object.
    pub(super) fn of(spec: &ObjectSpec) -> Self {
        match spec.kind {
            ObjectKind::RwLock if *spec == READER => Self::Reader,
            ObjectKind::RwLock => Self::Writer,
            ObjectKind::Election => Self::Candidate,
            ObjectKind::Semaphore => Self::Permit,
            _ => Self::Mutex,
        }
    }

    pub(crate) const fn kind(self) -> ObjectKind {
        match self {
            Self::Mutex => ObjectKind::Mutex,
            Self::Mark => ObjectKind::Job,
            Self::Candidate => ObjectKind::Election,
            Self::Reader | Self::Writer => ObjectKind::RwLock,
            Self::Applicant(_) | Self::Permit => ObjectKind::Semaphore,
            Self::Participant => ObjectKind::Barrier,
            Self::Process => ObjectKind::Other("process"),
        }
    }
}

impl Entry {
    /// Whether the entry belongs to this owner id.
    ///
    /// A semaphore is a special case. Its caller's owner id consists of several permit ids, and each of the caller's
    /// entries stores just one of them as its `owner`.
    pub(super) fn belongs_to(&self, owner: &Owner) -> bool {
        match self.role {
            Role::Applicant(_) | Role::Permit if !self.is_foreign => {
                owner.permits().any(|id| id == self.owner.as_str())
            }
            _ => self.owner == *owner,
        }
    }

    /// What an inspection reports about every holder and waiter.
    pub(super) fn to_holder(&self) -> Holder {
        Holder {
            time_left: self.time_left,
            ..Holder::queued(&self.owner)
        }
    }

    /// Whether this is a mark that has expired. It stays stored until the job's next mark or a sweep removes it.
    pub(super) fn has_expired(&self) -> bool {
        self.role == Role::Mark && self.time_left == Some(Duration::ZERO)
    }
}

impl Snapshot {
    pub(in crate::backend) fn entry_of(&self, owner: &Owner) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.owner == *owner)
    }

    pub(crate) fn with_role(&self, role: Role) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |entry| entry.role == role)
    }

    /// The entries ahead of `own` that it must wait for. A reader does not wait for other readers.
    ///
    /// `own` is `None` for a caller that has no entry yet. The result is then all entries, as for a new exclusive entry
    /// at the end of the queue.
    pub(super) fn blockers<'a>(&'a self, own: Option<&'a Entry>) -> impl Iterator<Item = &'a Entry> {
        let is_reader = own.is_some_and(|own| own.role == Role::Reader);
        self.entries
            .iter()
            .take_while(move |other| own.is_none_or(|own| other.position < own.position))
            .filter(move |other| !(is_reader && other.role == Role::Reader))
    }

    /// Returns a function that says whether an entry is a holder, and not a waiter.
    ///
    /// A semaphore may briefly have more stored permits than its total allows. The function does not know the total,
    /// so it counts every stored permit as held.
    pub(in crate::backend) fn holder_test(&self) -> impl Fn(&Entry) -> bool {
        let first = self.entries.first();
        let first_exclusive = self.entries.iter().find(|entry| entry.role != Role::Reader);
        move |entry| match entry.role {
            Role::Permit => true,
            Role::Applicant(_) | Role::Participant | Role::Process => false,
            Role::Reader => first_exclusive.is_none_or(|other| entry.position <= other.position),
            _ => first.is_none_or(|other| entry.position <= other.position),
        }
    }

    /// Fails if the name is in use for another kind of object. The record determines the name's kind. Without a record,
    /// the oldest entry does.
    pub(super) fn check_kind(&self, wanted: ObjectKind) -> Result<(), StepError> {
        let is_exclusive = |kind| matches!(kind, ObjectKind::Mutex | ObjectKind::Election);
        let found = match (&self.record, self.entries.first()) {
            (Some(record), _) => record.text.split(' ').next().unwrap_or_default(),
            // Other libraries store a mutex and an election alike, so a foreign entry fits both. The first of
            // Lockkeeper's own entries then decides.
            //
            // Lockkeeper's mutexes and elections must not share a name, because they compute their fencing tokens
            // differently. A later holder could get a lower token than an earlier one.
            (_, Some(first)) if first.is_foreign && is_exclusive(first.role.kind()) && is_exclusive(wanted) => {
                let ours = self.entries.iter().filter(|entry| !entry.is_foreign);
                let mut kinds = ours.map(|entry| entry.role.kind());
                kinds.find(|kind| is_exclusive(*kind)).unwrap_or(wanted).name()
            }
            // The waiters of both barriers and latches have the role `Participant`. `Role::kind` calls that a barrier,
            // but it fits a latch too.
            (_, Some(first)) if first.role == Role::Participant && wanted == ObjectKind::Latch => wanted.name(),
            (_, Some(first)) => first.role.kind().name(),
            _ => wanted.name(),
        };
        if found == wanted.name() {
            return Ok(());
        }

        let known = all_specs().map(|spec| spec.kind).find(|kind| kind.name() == found);
        Err(known.map_or_else(malformed, |kind| StepError::none(Cause::WrongKind(kind))))
    }
}

/// The error for a record that Lockkeeper did not write. It says that the name is in use for a `string`, as the error
/// for another application's value on Redis does.
pub(super) fn malformed() -> StepError {
    StepError::none(Cause::WrongKind(ObjectKind::Other("string")))
}

/// Picks the *excerpt* of a queue: the few entries that decide whether `owner` holds the lock, and what it waits for.
///
/// Each waiter of a long queue then handles a few entries instead of all. The excerpt has the entries of `owner`, and
/// these others:
///
/// - the first two of the queue, of which the first shows the name's kind and its holder;
/// - the last one ahead of each entry of `owner`, which is the entry that a waiter watches.
///
/// A reader does not wait for other readers. So those others are picked twice: among the readers, and among the rest.
///
/// For a semaphore the excerpt has all entries, because the caller must count them.
#[cfg(any(feature = "etcd", feature = "zookeeper", feature = "__simulation"))]
pub(crate) fn excerpt<'a>(entries: &(impl Iterator<Item = &'a Entry> + Clone), owner: &Owner) -> Vec<&'a Entry> {
    if entries.clone().any(|entry| entry.role.kind() == ObjectKind::Semaphore) {
        return entries.clone().collect();
    }

    let own: Vec<_> = entries.clone().filter(|entry| entry.belongs_to(owner)).collect();
    let mut kept = own.clone();
    let position = |entry: &&Entry| entry.position;
    for is_reader in [false, true] {
        let alike = || {
            entries
                .clone()
                .filter(move |entry| (entry.role == Role::Reader) == is_reader)
        };
        let first = alike().min_by_key(position);
        let others = alike().filter(|entry| first.is_none_or(|first| !std::ptr::eq(*entry, first)));
        kept.extend(first.into_iter().chain(others.min_by_key(position)));

        for own in &own {
            let ahead = alike().filter(|entry| entry.position < own.position);
            kept.extend(ahead.max_by_key(position));
        }
    }

    kept.sort_by_key(|entry| &entry.key);
    kept.dedup_by_key(|entry| &entry.key);
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The positions of the first entry, and of the first and the last blocker of an owner id.
    fn blockers_of<'a>(entries: impl Iterator<Item = &'a Entry>, owner: &Owner) -> Vec<i64> {
        let mut snapshot = Snapshot {
            name: Name::new("name").unwrap(),
            revision: 0,
            entries: entries.cloned().collect(),
            older_permits: 0,
            record: None,
        };
        snapshot.entries.sort_by_key(|entry| entry.position);

        let blockers: Vec<_> = snapshot.blockers(snapshot.entry_of(owner)).collect();
        let ends = [
            snapshot.entries.first(),
            blockers.first().copied(),
            blockers.last().copied(),
        ];
        ends.into_iter().flatten().map(|entry| entry.position).collect()
    }

    #[test]
    fn an_excerpt_has_the_same_blockers_as_the_whole_queue() {
        for readers in 0..256 {
            let entry = |position: i64| Entry {
                key: position.to_string(),
                owner: Owner::from_text(&position.to_string()),
                is_foreign: false,
                may_be_data: false,
                role: [Role::Writer, Role::Reader][usize::from(readers & (1 << position) != 0)],
                position,
                token: None,
                text: None,
                session: None,
                time_left: None,
                held_for: None,
            };
            let all = [5, 2, 7, 0, 3, 6, 1, 4].map(entry);

            for Entry { owner, .. } in &all {
                let some = excerpt(&all.iter(), owner);
                assert_eq!(blockers_of(some.into_iter(), owner), blockers_of(all.iter(), owner));
            }
        }
    }
}
