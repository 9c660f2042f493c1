//! The record of a semaphore, a latch or a barrier, such as `latch count=3, created=17`.
//!
//! The servers report no time and expire no record. A record that should end has the field `expires`, in Unix
//! milliseconds by its writer's clock. A call that only reads ignores an expired record, and any other deletes it.
//! Here `now` is always a Unix time.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::snapshot::{Role, Snapshot, malformed};
use super::store::{MAX_ENTRIES_PER_COMMIT, NameChange, Session};
use crate::base::kind::ObjectKind;
use crate::engine::StepError;

const KINDS: [ObjectKind; 3] = [ObjectKind::Semaphore, ObjectKind::Latch, ObjectKind::Barrier];

/// A parsed record. Unknown fields are kept.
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
        // The first writer cannot know the version that it creates, so the second one stores it.
        if !parsed.has("created") {
            parsed.set("created", record.version);
        }
        Ok(Some(parsed))
    }

    fn parse(text: &str) -> Option<Self> {
        let (kind, fields) = text.split_once(' ')?;
        let field = |field: &str| field.split_once('=').map(|(name, value)| (name.into(), value.into()));
        Some(Self {
            kind: KINDS.into_iter().find(|known| known.name() == kind)?,
            fields: fields.split(", ").map(field).collect::<Option<_>>()?,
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

    /// Sets the TTL. Zero expires the record whatever the reader's clock says.
    pub(super) fn expire_after(&mut self, ttl: Duration, now: Duration) {
        let at = if ttl.is_zero() { ttl } else { now + ttl };
        self.set("expires", at.as_millis());
    }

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

/// Whether the record is due for deletion. Participants keep it, because they have yet to read how their wait ended.
pub(super) fn has_expired(snapshot: &Snapshot, now: Duration) -> bool {
    time_left(snapshot, now) == Some(Duration::ZERO) && snapshot.with_role(Role::Participant).next().is_none()
}

/// Deletes the record and its permits if it has expired. Returns the state after that.
pub(super) async fn purge(session: &dyn Session, mut snapshot: Snapshot) -> Result<Snapshot, StepError> {
    // An expired semaphore grants nothing, so each round leaves less, whichever client wins it.
    while has_expired(&snapshot, session.unix_time()) {
        let mut change = NameChange::based_on(&snapshot);
        let permits = snapshot.with_role(Role::Permit).take(MAX_ENTRIES_PER_COMMIT);
        change.remove = permits.cloned().collect();
        change.record = (change.remove.is_empty() && snapshot.older_permits == 0).then_some(None);
        snapshot = session.commit_one(change).await?;
    }
    Ok(snapshot)
}
