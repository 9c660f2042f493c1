//! The format of Lockkeeper's keys on etcd: builds the keys and values of new entries, and parses those that are read.
//!
//! *Go's client* is etcd's official Go client, whose `concurrency` package shares these locks.
//!
//! The entries and the record of a name lie under the name's *prefix* `NAME/`. If the URL has a path, that path and a
//! slash come first. For example, with the URL `etcd://host/locks`, a holder of the mutex `order` has a key such as
//! `/locks/order/9f3c-0`.
//!
//! | what | key | value | attached to the lease of |
//! |---|---|---|---|
//! | most entries | `NAME/KEEPER-SLOT` | the description | the session |
//! | a candidate or a process | `NAME/DESCRIPTION` | its text | the session |
//! | a job's mark | `NAME:lockkeeper_mark/0-0-mark-` | the mark | the mark itself |
//! | the name's record | `NAME/lockkeeper_record` | its text | none; the session for a vacant barrier |
//! | a session's fence (`fence.rs`) | `lockkeeper_session:LEASE` | empty | the session |
//!
//! The text of a candidate is what the observers of its election see.
//!
//! The *description* of an entry is `LEASE-NUMBER-ROLE-OWNER`. No two entries have the same description.
//!
//! - `LEASE` identifies the session that has added the entry, by that session's first lease. The key may be attached to
//!   another lease later, because a session replaces its lease when etcd elects a new leader, and because an entry can
//!   move to another session.
//! - `NUMBER` is unique in that session.
//! - `ROLE` is a word such as `mutex` or `reader`.
//! - `OWNER` is the owner id.
//!
//! A key that ends with `KEEPER-SLOT` is a *slot*. `KEEPER` is a random id of the keeper, and `SLOT` is a small number.
//! The keeper [reuses these keys](super::slots) for later entries. Two details follow:
//!
//! - The engine needs a different [`Entry::key`] for each entry. So for an entry in a slot, that field is `KEY=VALUE`,
//!   where the value is the unique description.
//! - A candidate cannot use a slot, because its value must be its text, which Go's client shows as the leader.
//!
//! An entry's position in the queue is the revision at which its key was created, as in Go's client. An upgrade or
//! downgrade of a read-write lock replaces an entry with a new one, which must keep the old position. The new
//! description therefore has `ROLE@POSITION` in place of `ROLE`.
//!
//! Readers and writers lie in the *folders* `NAME/read/` and `NAME/write/`, like those of the experimental `RWMutex` of
//! Go's client. Even so, that `RWMutex` cannot share a name with Lockkeeper. It orders keys by their last write, and
//! attaching a key to a new lease counts as a write. The two libraries could thus disagree about the order.

use super::messages::KeyValue;
use super::txn::NO_LEASE;
use crate::backend::session::path::{escape, unescape};
use crate::backend::session::snapshot::{Entry, ObjectRecord, Role, TokenBlock};
use crate::backend::session::store::NewEntry;
use crate::base::name::Name;
use crate::base::owner::Owner;

const RECORD: &str = "lockkeeper_record";
const READERS: &str = "read/";
const WRITERS: &str = "write/";

/// The role of a semaphore's waiter in a description. The number of permits follows it, as in `applicant3`.
const APPLICANT: &str = "applicant";

/// Separates the key from the value in the [`Entry::key`] of an entry in a slot.
const VALUE_SEPARATOR: char = '=';

/// Where an entry is stored on the server.
#[derive(Clone, Copy)]
pub(super) struct StoredKey<'a> {
    pub(super) key: &'a str,
    /// The value that distinguishes the entry from others that use the same key. `None` if the key is not a slot.
    pub(super) value: Option<&'a str>,
}

impl<'a> StoredKey<'a> {
    /// Splits the engine's `Entry::key` into the key on the server and, for a slot, the value.
    pub(super) fn of(entry: &'a Entry) -> Self {
        let in_slot = entry.key.rsplit_once(VALUE_SEPARATOR);
        match in_slot.filter(|(key, value)| !entry.is_foreign && is_slot(last_part(key)) && !value.contains('/')) {
            Some((key, value)) => Self {
                key,
                value: Some(value),
            },
            None => Self {
                key: &entry.key,
                value: None,
            },
        }
    }
}

/// The start of all keys: the URL's path and a slash, or nothing if the URL has no path.
#[derive(Debug)]
pub(super) struct KeyRoot(String);

impl KeyRoot {
    pub(super) fn new(path: &str) -> Self {
        Self(if path.is_empty() {
            String::new()
        } else {
            format!("{path}/")
        })
    }

    /// The start of all keys of a name.
    pub(super) fn prefix(&self, name: &Name) -> String {
        [&self.0, &escape(name.as_str()), "/"].concat()
    }

    /// The start of the keys of all names that begin with `start`.
    pub(super) fn prefix_of_names(&self, start: &str) -> String {
        // Suppose that `start` is `.`. The name `.` is stored as `%2E`, but the name `.a` as it is, so their keys have
        // no common start. Dropping the trailing dots gives a shorter prefix that covers both.
        self.0.clone() + &escape(start.trim_end_matches('.'))
    }

    /// The key that a session writes to invalidate its unanswered transactions.
    pub(super) fn fence(&self, lease: i64) -> String {
        format!("{}lockkeeper_session:{lease:x}", self.0)
    }

    /// A key that never exists, but that every user of the locks may read.
    pub(super) fn probe_key(&self) -> String {
        self.fence(NO_LEASE)
    }

    /// Splits a key into the prefix of a name and the rest.
    pub(super) fn split<'a>(&self, key: &'a [u8]) -> Option<(&'a str, &'a str)> {
        let key = str::from_utf8(key).ok()?;
        Some(key.split_at(self.0.len() + key.strip_prefix(&self.0)?.find('/')? + 1))
    }

    /// The name that a key belongs to, if the key has the format of Lockkeeper or of Go's client.
    pub(super) fn name_of(&self, key: &[u8]) -> Option<String> {
        let (prefix, rest) = self.split(key)?;
        let last = without_folder(rest);
        // Go's client ends its keys with the id of its lease, in hexadecimal.
        let is_known =
            rest == RECORD || parse_own(last).is_some() || is_slot(last) || u64::from_str_radix(last, 16).is_ok();
        unescape(&prefix[self.0.len()..prefix.len() - 1]).filter(|_| is_known)
    }

    /// The entry that a key stands for, and its name.
    pub(super) fn entry_of(&self, stored: KeyValue) -> Option<(Name, Entry)> {
        let name = Name::new(&self.name_of(&stored.key)?).ok()?;
        let entry = parse(&self.prefix(&name), stored).into_entry()?;
        Some((name, entry))
    }
}

pub(super) fn record_key(prefix: &str) -> String {
    [prefix, RECORD].concat()
}

/// The key of a job's mark. It has the form of a description, with 0 for the lease and the number, and no owner id.
pub(super) fn mark_key(prefix: &str) -> String {
    format!("{prefix}0-0-{}-", Role::Mark.word())
}

/// The value of a mark's key. All marks have the same number of digits, so that the server can compare them as bytes.
pub(super) fn mark_value(start: i64) -> String {
    format!("{start:014}")
}

/// The start of the keys of a name's entries with this role.
pub(super) fn folder(prefix: &str, role: Role) -> String {
    let folder = match role {
        Role::Reader => READERS,
        Role::Writer => WRITERS,
        _ => "",
    };
    [prefix, folder].concat()
}

/// Whether entries with this role are stored in slots. A slot's value is the description, so roles that store a text or
/// a mark in their value cannot use one.
pub(super) const fn uses_slots(role: Role) -> bool {
    !matches!(role, Role::Candidate | Role::Process | Role::Mark)
}

/// The description of a new entry, which becomes its value or the end of its key. `number` must be unique in the
/// session.
pub(super) fn description(lease: i64, number: u64, entry: &NewEntry) -> String {
    let mut role = match entry.role {
        Role::Applicant(permits) => format!("{APPLICANT}{permits}"),
        role => role.word().to_owned(),
    };
    if let Some(position) = entry.position {
        role = format!("{role}@{position}");
    }
    format!("{lease:x}-{number}-{role}-{}", entry.owner.as_str())
}

/// The first lease of the session that has added an entry. `None` for an entry of another library.
pub(super) fn lease_of(entry: &Entry) -> Option<i64> {
    lease_in(description_of(entry)?)
}

/// The number in an entry's [`description`].
pub(super) fn number_of(entry: &Entry) -> Option<u64> {
    description_of(entry)?.split('-').nth(1)?.parse().ok()
}

fn description_of(entry: &Entry) -> Option<&str> {
    let StoredKey { key, value } = StoredKey::of(entry);
    (!entry.is_foreign).then(|| value.unwrap_or_else(|| last_part(key)))
}

/// The lease in a [`description`].
pub(super) fn lease_in(description: &str) -> Option<i64> {
    i64::from_str_radix(description.split_once('-')?.0, 16).ok()
}

fn last_part(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

/// Whether the last part of a key has the form `KEEPER-SLOT`.
fn is_slot(last: &str) -> bool {
    last.split_once('-')
        .is_some_and(|(keeper, slot)| u64::from_str_radix(keeper, 16).is_ok() && slot.parse::<usize>().is_ok())
}

/// What a key under the prefix of a name is.
pub(super) enum ParsedKey {
    Entry(Entry),
    Record(ObjectRecord),
    /// Data of another application, or the locks of a keeper whose URL has a longer path. It is neither waited for nor
    /// removed.
    Unrelated,
}

impl ParsedKey {
    pub(super) fn into_entry(self) -> Option<Entry> {
        match self {
            Self::Entry(entry) => Some(entry),
            _ => None,
        }
    }
}

/// Interprets a key that lies under the `prefix` of a name.
///
/// A key that has a lease but not Lockkeeper's format counts as an entry of another library. A key without a lease is
/// unrelated, unless it is the record.
pub(super) fn parse(prefix: &str, stored: KeyValue) -> ParsedKey {
    let key = String::from_utf8(stored.key).unwrap_or_default();
    let text = String::from_utf8_lossy(&stored.value).into_owned();
    let rest = match key.strip_prefix(prefix) {
        Some(RECORD) => {
            let version = stored.mod_revision.cast_unsigned();
            return ParsedKey::Record(ObjectRecord { text, version });
        }
        Some(rest) if stored.lease != NO_LEASE => rest,
        _ => return ParsedKey::Unrelated,
    };
    let last = without_folder(rest);

    // Lockkeeper's own entry has its description in the value if the key is a slot, and otherwise in the key.
    let in_slot = is_slot(last).then(|| parse_own(&text)).flatten();
    let own = in_slot.or_else(|| parse_own(last));

    // Two kinds of keys lie too deep below the prefix to be entries of this name:
    //
    // - a key with a further slash, other than that of `read/` or `write/`;
    // - Lockkeeper's own key in one of those two folders, if it is not a reader or a writer.
    //
    // Both may belong to a keeper whose URL has a longer path. For example, `/locks/order/read/9f3c-0` is also the key
    // of a mutex named `read` under the path `/locks/order`.
    let has_no_folder = own.is_some_and(|own| !matches!(own.role, Role::Reader | Role::Writer));
    if last.contains('/') || (has_no_folder && last != rest) {
        return ParsedKey::Unrelated;
    }

    let EntryDescription { role, position, owner } = own.unwrap_or_else(|| EntryDescription {
        role: foreign_role(rest, &text),
        position: None,
        owner: last,
    });

    // A job's mark is in no queue, so its `position` is free to carry the mark itself: a scheduled time.
    let position = if role == Role::Mark {
        text.parse().ok()
    } else {
        position
    };

    ParsedKey::Entry(Entry {
        held_for: None,
        owner: Owner::from_text(owner),
        is_foreign: own.is_none(),
        // Go's client and etcd's own lock service end a key with its lease, in hexadecimal.
        may_be_data: own.is_none() && i64::from_str_radix(last, 16) != Ok(stored.lease),
        role,
        position: position.unwrap_or(stored.create_revision),
        // A candidate's fencing tokens follow from the revision that created its key. Other entries have none yet:
        // theirs follow from the revision at their grant.
        token: (role == Role::Candidate).then_some(TokenBlock::of_transaction(stored.create_revision.cast_unsigned())),
        text: (in_slot.is_none() && !text.is_empty()).then(|| text.clone()),
        session: None,
        time_left: None,
        key: match in_slot {
            Some(_) => format!("{key}{VALUE_SEPARATOR}{text}"),
            None => key,
        },
    })
}

fn without_folder(rest: &str) -> &str {
    rest.strip_prefix(READERS)
        .or_else(|| rest.strip_prefix(WRITERS))
        .unwrap_or(rest)
}

/// A parsed [`description`].
#[derive(Clone, Copy)]
struct EntryDescription<'a> {
    role: Role,
    position: Option<i64>,
    owner: &'a str,
}

fn parse_own(description: &str) -> Option<EntryDescription<'_>> {
    let mut fields = description.splitn(4, '-');
    u64::from_str_radix(fields.next()?, 16).ok()?;
    let _number = fields.next()?;
    let role = fields.next()?;
    let owner = fields.next()?;

    let (role, position) = match role.split_once('@') {
        Some((role, position)) => (role, Some(position.parse().ok()?)),
        None => (role, None),
    };
    let role = match role.strip_prefix(APPLICANT) {
        Some(permits) => Role::Applicant(permits.parse().ok()?),
        None => Role::from_word(role)?,
    };
    Some(EntryDescription { role, position, owner })
}

/// Guesses the role of another library's entry. In Go's client, a mutex has an empty value, and a candidate has a text.
fn foreign_role(rest: &str, text: &str) -> Role {
    match text {
        _ if rest.starts_with(READERS) => Role::Reader,
        _ if rest.starts_with(WRITERS) => Role::Writer,
        "" => Role::Mutex,
        _ => Role::Candidate,
    }
}
