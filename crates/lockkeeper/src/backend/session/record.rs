//! Parses, writes and expires a name's *record*: the text that stores the state of a semaphore, a latch or a barrier.
//!
//! A record has the object's kind and a list of fields, as in `latch count=3, created=17`. The field `created` is the
//! version of the first write. If a waiter finds a different `created` than before, it knows that the object was
//! deleted and created again.
//!
//! The servers do not expire records, so the clients do. A record with a TTL has the field `expires`, a Unix time in
//! milliseconds by the clock of the client that wrote it. A call that only reads, such as an inspection, treats an
//! expired record as missing. Any other call deletes it with `purge`. In this file, `now` is always the time since the
//! Unix epoch.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::snapshot::{Role, Snapshot, malformed};
use super::store::{MAX_ENTRIES_PER_COMMIT, NameChange, RecordWrite, Session};
use crate::base::kind::ObjectKind;
use crate::engine::StepError;

const KINDS: [ObjectKind; 3] = [ObjectKind::Semaphore, ObjectKind::Latch, ObjectKind::Barrier];

/// A parsed record. It also keeps the fields that this code does not know, so that writing it back does not lose them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecordFields {
    pub(super) kind: ObjectKind,
    pub(super) fields: BTreeMap<String, String>,
}

impl RecordFields {
    pub(super) const fn new(kind: ObjectKind) -> Self {
        let fields = BTreeMap::new();
        Self { kind, fields }
    }

    /// Parses the record of a name, if it has one.
    pub(super) fn of(snapshot: &Snapshot) -> Result<Option<Self>, StepError> {
        let Some(record) = &snapshot.record else {
            return Ok(None);
        };
        let mut parsed = Self::parse(&record.text).ok_or_else(malformed)?;

        // A client learns the version of its write only afterwards, so the first write has no `created`. A record
        // without that field is thus still in its first version, and the next write stores the field.
        if !parsed.has("created") {
            parsed.set("created", record.version);
        }
        Ok(Some(parsed))
    }

    fn parse(text: &str) -> Option<Self> {
        let (kind, fields) = text.split_once(' ')?;
        Some(Self {
            kind: KINDS.into_iter().find(|known| known.name() == kind)?,
            fields: fields
                .split(", ")
                .map(|field| field.split_once('=').map(|(name, value)| (name.into(), value.into())))
                .collect::<Option<_>>()?,
        })
    }

    pub(super) fn has(&self, field: &str) -> bool {
        self.fields.contains_key(field)
    }

    pub(super) fn get<T: FromStr>(&self, field: &str) -> Result<T, StepError> {
        let value = self.fields.get(field);
        value.and_then(|value| value.parse().ok()).ok_or_else(malformed)
    }

    pub(super) fn set(&mut self, field: &str, value: impl fmt::Display) {
        self.fields.insert(field.to_owned(), format!("{value}"));
    }

    pub(super) fn remove(&mut self, field: &str) {
        self.fields.remove(field);
    }

    /// Sets the TTL.
    ///
    /// A TTL of zero must expire the record at once. It is stored as `expires=0`, because with `expires=<now>` the
    /// record would still look valid to a client whose clock is behind.
    pub(super) fn expire_after(&mut self, ttl: Duration, now: Duration) {
        let at = if ttl.is_zero() { ttl } else { now + ttl };
        self.set("expires", at.as_millis());
    }

    /// Removes the TTL.
    pub(super) fn persist(&mut self) {
        self.remove("expires");
    }

    pub(super) fn time_left(&self, now: Duration) -> Option<Duration> {
        Some(Duration::from_millis(self.get("expires").ok()?).saturating_sub(now))
    }
}

impl fmt::Display for RecordFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = self.fields.iter().map(|(name, value)| format!("{name}={value}"));
        write!(f, "{} {}", self.kind, fields.collect::<Vec<_>>().join(", "))
    }
}

/// The remaining TTL of a name's record, if it has one.
pub(super) fn time_left(snapshot: &Snapshot, now: Duration) -> Option<Duration> {
    RecordFields::of(snapshot).ok()??.time_left(now)
}

/// Whether the record is due for deletion: its TTL has run out, and the name has no participants.
///
/// A participant has yet to read the outcome of its wait from the record, for example that the count has reached zero.
/// So the record is kept until the participants have left.
pub(super) fn has_expired(snapshot: &Snapshot, now: Duration) -> bool {
    time_left(snapshot, now) == Some(Duration::ZERO) && snapshot.with_role(Role::Participant).next().is_none()
}

/// Deletes the name's record if it has expired, and for a semaphore also its permits. Returns the state after that.
pub(super) async fn purge(session: &dyn Session, mut snapshot: Snapshot) -> Result<Snapshot, StepError> {
    // A transaction can remove only so many entries. So the permits go first, in batches, and the record goes last. An
    // expired semaphore grants no new permits, so their number only falls, and the loop ends.
    while has_expired(&snapshot, session.unix_time()) {
        // The change applies only if the record is still the same. Either way, the commit returns the new state.
        let mut change = NameChange::based_on(&snapshot);
        let permits = snapshot.with_role(Role::Permit).take(MAX_ENTRIES_PER_COMMIT);
        change.remove = permits.cloned().collect();
        change.record = (change.remove.is_empty() && snapshot.older_permits == 0).then_some(RecordWrite::Delete);
        snapshot = session.commit_one(change).await?;
    }
    Ok(snapshot)
}
