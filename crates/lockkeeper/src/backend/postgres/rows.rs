//! Converts between the engine's entries and snapshots, and the rows that the stored procedures send as JSON.
//!
//! Names and texts are stored percent-encoded, so that a database of any encoding can hold them. In that form they are
//! called *escaped*.
//!
//! The engine identifies an entry by one string, `Entry::key`. On PostgreSQL that string is a `RowKey`, with its four
//! parts on separate lines: the session, the entry's id, the owner id and the escaped name. The id is a number that the
//! session gives each of its entries.

use std::borrow::Cow;
use std::time::Duration;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use crate::backend::session::snapshot::{Entry, ObjectRecord, Role, Snapshot, TokenBlock};
use crate::base::name::Name;
use crate::base::owner::Owner;

/// The stored role of a caller that waits for a semaphore. The row's text is the number of permits that it wants.
pub(super) const APPLICANT: &str = "applicant";

/// The text of a mutex's entry that has moved has this, and then the milliseconds for which it was held before.
const HELD_BEFORE: &str = "held ";

/// Percent-encodes a text. The result is printable ASCII, which a database of any encoding can store.
pub(super) fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    Cow::from(utf8_percent_encode(text, ESCAPED)).into_owned()
}

pub(super) fn unescape(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Identifies an entry among those of one name. The server sends it as a JSON array.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize)]
pub(super) struct EntryNumbers {
    pub(super) session: i64,
    pub(super) id: i64,
}

/// The primary key of an entry's row, and its escaped name.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct RowKey {
    pub(super) session: i64,
    pub(super) id: i64,
    pub(super) owner: String,
    #[serde(skip)]
    pub(super) name: String,
}

impl RowKey {
    pub(super) fn of(entry: &Entry) -> Self {
        let mut parts = entry.key.splitn(4, '\n');
        let mut next = || parts.next().unwrap_or_default();
        Self {
            session: next().parse().unwrap_or_default(),
            id: next().parse().unwrap_or_default(),
            owner: next().to_owned(),
            name: next().to_owned(),
        }
    }

    /// The [`numbers`](Self::numbers) of an entry, without parsing its whole key.
    pub(super) fn numbers_of(entry: &Entry) -> EntryNumbers {
        let mut numbers = entry.key.split('\n').map(|part| part.parse().unwrap_or_default());
        EntryNumbers {
            session: numbers.next().unwrap_or_default(),
            id: numbers.next().unwrap_or_default(),
        }
    }

    pub(super) const fn numbers(&self) -> EntryNumbers {
        EntryNumbers {
            session: self.session,
            id: self.id,
        }
    }
}

/// An entry as the server sends it: a JSON array, whose order must match the SQL function `describe`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct EntryRow {
    pub(super) session: i64,
    pub(super) id: i64,
    pub(super) owner: String,
    pub(super) role: String,
    pub(super) position: i64,
    /// The first fencing token, if it was fixed when the entry was added.
    pub(super) token: Option<u64>,
    /// How many consecutive tokens belong to the entry.
    pub(super) tokens: Option<u32>,
    pub(super) text: Option<String>,
    /// The milliseconds until the entry's session expires. For a job's mark, which has no session, until the mark does.
    ///
    /// `None` if the entry belongs to the session that has sent the request.
    pub(super) ms_left: Option<u64>,
    /// The milliseconds since the entry was granted. If the server has stored no time of a grant, they count from when
    /// the entry was added.
    ///
    /// `None` unless the request was sent without a session, as an inspection is.
    pub(super) age_ms: Option<u64>,
}

impl EntryRow {
    /// The milliseconds since the grant, including those in other sessions.
    fn held_ms(&self) -> Option<u64> {
        let text = self.text.as_deref().filter(|_| self.role == Role::Mutex.word());
        let before = text.and_then(|text| text.strip_prefix(HELD_BEFORE)?.parse().ok());
        Some(self.age_ms?.saturating_add(before.unwrap_or(0)))
    }

    pub(super) fn age_as_text(&self) -> Option<String> {
        Some(format!("{HELD_BEFORE}{}", self.held_ms()?))
    }

    pub(super) fn into_entry(self, escaped_name: &str) -> Entry {
        let role = match &*self.role {
            APPLICANT => self
                .text
                .as_ref()
                .and_then(|text| text.parse().ok())
                .map(Role::Applicant),
            word => Role::from_word(word),
        };

        Entry {
            key: format!("{}\n{}\n{}\n{escaped_name}", self.session, self.id, self.owner),
            owner: Owner::from_text(&self.owner),
            is_foreign: false,
            may_be_data: false,
            // A newer client may store a role that this one does not know. Such an entry must not be ignored, because
            // it may be a holder. So it gets the role `Process`, as a stand-in that belongs to no kind of lock. This
            // client's callers then wait behind the entry, or fail because the name is of the wrong kind.
            role: role.unwrap_or(Role::Process),
            position: self.position,
            token: (self.token.zip(self.tokens)).map(|(first, size)| TokenBlock { first, size }),
            text: self.text.as_deref().map(unescape),
            session: self.ms_left.map(|_| session_label(self.session)),
            time_left: self.ms_left.map(Duration::from_millis),
            // The schema does not store when a waiting reader of a read-write lock gets the lock. The age of its entry
            // would include the wait, so it is not reported.
            held_for: self
                .held_ms()
                .filter(|_| role != Some(Role::Reader))
                .map(Duration::from_millis),
        }
    }
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct StoredRecordRow {
    pub(super) version: u64,
    pub(super) escaped_text: String,
}

/// A snapshot as the server sends it: a JSON array, whose order must match the SQL function `snapshots`.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct SnapshotRow {
    pub(super) revision: Option<u64>,
    pub(super) record: Option<StoredRecordRow>,
    pub(super) entries: Vec<EntryRow>,
    /// How many permits of a semaphore the server has left out of `entries`. A caller that acquires permits needs only
    /// the number of those that are older than its own, so the server counts them instead of listing them.
    pub(super) older_permits: usize,
}

impl SnapshotRow {
    pub(super) fn into_snapshot(self, name: &Name) -> Snapshot {
        let escaped = escape(name.as_str());
        let rows = self.entries.into_iter();
        let mut entries: Vec<_> = rows.map(|row| row.into_entry(&escaped)).collect();
        entries.sort_by(|one, other| (one.position, &one.key).cmp(&(other.position, &other.key)));

        // Of a long queue, the server sends only selections, such as the first entries and the caller's own. An entry
        // may be in more than one of them.
        entries.dedup_by(|one, other| one.key == other.key);

        Snapshot {
            name: name.clone(),
            revision: self.revision.unwrap_or(0),
            entries,
            older_permits: self.older_permits,
            record: self.record.map(|row| ObjectRecord {
                text: unescape(&row.escaped_text),
                version: row.version,
            }),
        }
    }
}

/// How an inspection names a session.
pub(super) fn session_label(id: i64) -> String {
    format!("session {id}")
}

/// Whether the entry's session has run out of time, or does not exist any more.
///
/// The server deletes nothing by itself, so such an entry still blocks others until a keeper deletes it. A job's mark
/// is never overdue, because it has no session: its `time_left` is its own TTL.
pub(super) fn is_overdue(entry: &Entry) -> bool {
    entry.role != Role::Mark && entry.time_left == Some(Duration::ZERO)
}
