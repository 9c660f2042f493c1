//! Reads all of Lockkeeper's tables with `COPY`, which runs no code that the schema's owner has written.
//!
//! Normally even a read calls one of the schema's procedures. Two kinds of login use this module instead to list or
//! inspect locks (`schema.rs` recognizes them):
//!
//! - A login that may only read the tables, and so cannot call the procedures.
//! - A login with special rights, such as a superuser, if another role can change the procedures. A procedure runs with
//!   its caller's rights, so that role could put code there which abuses them.
//!
//! A plain `SELECT` would not protect the second kind, because it can run the code of a view, a row policy or an index.
//! Checking for those first would race with the owner, who could add one after the check. `COPY` of a table has no
//! query plan, fails on a view, and needs only the right to read.
//!
//! The price is that every copy transfers the rows of all names. So concurrent inspections share one copy.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio_postgres::binary_copy::BinaryCopyOutRow;
use tokio_postgres::types::{FromSql, Type};

use super::connection::PostgresConnection;
use super::error::malformed_reply;
use super::rows::{EntryRow, SnapshotRow, StoredRecordRow, session_label};
use super::schema::SchemaFacts;
use crate::base::lease::whole_milliseconds;
use crate::base::random::HashMap;
use crate::engine::{Cause, SessionAges, StepError};
use crate::error::Refusal;

/// The state of every name at one instant, by name. The names are percent-encoded, as they are in the tables.
///
/// A snapshot normally has a revision, a number that rises when its name changes. These have none, because it comes
/// from the table `counter`, which is not copied.
pub(super) type TableCopy = BTreeMap<String, SnapshotRow>;

static SESSION: [(&str, Type); 3] = [
    ("id", Type::INT8),
    ("timeout", Type::INTERVAL),
    ("expires_at", Type::TIMESTAMPTZ),
];

static RECORD: [(&str, Type); 3] = [("name", Type::TEXT), ("version", Type::INT8), ("text", Type::TEXT)];

static ENTRY: [(&str, Type); 12] = [
    ("name", Type::TEXT),
    ("session", Type::INT8),
    ("id", Type::INT8),
    ("owner", Type::TEXT),
    ("role", Type::TEXT),
    ("position", Type::INT8),
    ("token", Type::INT8),
    ("tokens", Type::INT4),
    ("text", Type::TEXT),
    ("expires_at", Type::TIMESTAMPTZ),
    ("granted_at", Type::TIMESTAMPTZ),
    ("since", Type::TIMESTAMPTZ),
];

const PGPOOL_ADVICE: &str = "this role cannot read the locks through Pgpool-II; use the primary's own address";

/// Whether this is the error with which `copy_tables` rejects a connection through the pooler Pgpool-II.
pub(super) fn is_pgpool_refusal(error: &StepError) -> bool {
    matches!(&error.cause, Cause::Refused(_, detail) if detail.ends_with(PGPOOL_ADVICE))
}

/// Copies the sessions, and each name's record and entries, in one transaction. The copy is empty if the schema is not
/// installed.
///
/// After an error, the connection may still be in that transaction, so it must not be used again.
pub(super) async fn copy_tables(connection: &PostgresConnection) -> Result<TableCopy, StepError> {
    let mut names = TableCopy::new();
    if SchemaFacts::read(connection).await?.versions.is_empty() {
        return Ok(names);
    }

    let now = begin_copy(connection).await?;
    let ms = |from, to: SystemTime| whole_milliseconds(to.duration_since(from).unwrap_or_default());

    let mut ends = HashMap::<i64, SystemTime>::default();
    for row in CopiedRow::all(connection, "session", &SESSION).await? {
        ends.insert(row.get("id")?, row.get("expires_at")?);
    }

    for row in CopiedRow::all(connection, "record", &RECORD).await? {
        names.entry(row.get("name")?).or_default().record = Some(StoredRecordRow {
            version: row.get::<i64>("version")?.cast_unsigned(),
            escaped_text: row.get("text")?,
        });
    }

    for row in CopiedRow::all(connection, "entry", &ENTRY).await? {
        let session = row.get("session")?;
        // Only a job's mark has an expiry of its own.
        let end = row
            .get::<Option<_>>("expires_at")?
            .or_else(|| ends.get(&session).copied());
        let start = row.get::<Option<_>>("granted_at")?.unwrap_or(row.get("since")?);
        names.entry(row.get("name")?).or_default().entries.push(EntryRow {
            session,
            id: row.get("id")?,
            owner: row.get("owner")?,
            role: row.get("role")?,
            position: row.get("position")?,
            token: row.get::<Option<_>>("token")?.map(i64::cast_unsigned),
            tokens: row.get::<Option<_>>("tokens")?.map(i32::cast_unsigned),
            text: row.get("text")?,
            ms_left: Some(end.map_or(0, |end| ms(now, end))),
            age_ms: Some(ms(start, now)),
        });
    }

    connection.execute("ROLLBACK").await?;
    Ok(names)
}

/// Reads the time since the last heartbeat of each live session. The procedures report only the time that is left.
///
/// After an error, the connection must not be used again.
pub(super) async fn copy_session_ages(connection: &PostgresConnection) -> Result<SessionAges, StepError> {
    let now = begin_copy(connection).await?;
    let mut ages = SessionAges::default();
    for row in CopiedRow::all(connection, "session", &SESSION).await? {
        let (end, Interval(timeout)) = (row.get::<SystemTime>("expires_at")?, row.get("timeout")?);
        if let Ok(left) = end.duration_since(now) {
            ages.insert(session_label(row.get("id")?), timeout.saturating_sub(left));
        }
    }

    connection.execute("ROLLBACK").await?;
    Ok(ages)
}

/// Begins the transaction of a copy, and returns the server's time.
async fn begin_copy(connection: &PostgresConnection) -> Result<SystemTime, StepError> {
    // The client library sends `COPY` as a prepared statement. That crashes the process of the pooler Pgpool-II 4.3
    // that serves this connection, so fail before sending it.
    if connection.is_pgpool().await? {
        let detail = format!("{}: {PGPOOL_ADVICE}", connection.server);
        return Err(StepError::refused(Refusal::Unsupported, detail));
    }

    connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;

    // The settings guard against two things:
    //
    // - A row policy could hide a holder's row, and its lock would look free. `row_security = off` makes the copy fail
    //   in that case. It does not bypass the policy.
    // - A frozen client could leave the transaction open. The idle timeout ends it.
    //
    // The `lock_timeout` that `query` sets lasts for the whole transaction.
    //
    // The query returns the server's time in microseconds, from which the remaining times and ages are computed.
    let start = "SET LOCAL row_security = off; SET LOCAL idle_in_transaction_session_timeout = '10s'; \
        SELECT (date_part('epoch', now()) * 1000000)::int8";
    Ok(UNIX_EPOCH + Duration::from_micros(connection.query(start).await?))
}

/// A session's timeout. Keepers store it without days or months, so only its first field counts: the microseconds.
struct Interval(Duration);

impl FromSql<'_> for Interval {
    fn from_sql(_: &Type, raw: &[u8]) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let microseconds = raw.first_chunk().ok_or("the interval is too short")?;
        Ok(Self(Duration::from_micros(u64::from_be_bytes(*microseconds))))
    }

    fn accepts(kind: &Type) -> bool {
        *kind == Type::INTERVAL
    }
}

type Columns = &'static [(&'static str, Type)];

struct CopiedRow {
    columns: Columns,
    values: BinaryCopyOutRow,
}

impl CopiedRow {
    async fn all(connection: &PostgresConnection, table: &str, columns: Columns) -> Result<Vec<Self>, StepError> {
        let rows = connection.copy(table, columns).await?;
        Ok(rows.into_iter().map(|values| Self { columns, values }).collect())
    }

    fn get<'a, T: FromSql<'a>>(&'a self, column: &str) -> Result<T, StepError> {
        let index = self.columns.iter().position(|(name, _)| *name == column);
        let index = index.expect("the column was copied");
        self.values.try_get(index).map_err(malformed_reply)
    }
}
