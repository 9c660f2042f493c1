//! Reads all of Lockkeeper's tables with `COPY`, which runs no code that the schema's owner has written.
//!
//! Normally even a read calls one of the schema's procedures. Two kinds of login cannot do that to list or inspect
//! locks: one that may only read the tables, and one with special rights, such as a superuser. A procedure runs with
//! its caller's rights, so a role that can change the procedure could abuse them. `schema.rs` recognizes both kinds of
//! login, and they then use this module.
//!
//! A plain `SELECT` would not be safe, because it can run a view, a row policy or the function of an index. Checking
//! for those first would race with the owner, who could add one after the check. `COPY` of a table has no query plan,
//! fails on a view, and needs only the right to read. It cannot filter rows, so concurrent calls share one copy.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio_postgres::binary_copy::BinaryCopyOutRow;
use tokio_postgres::types::{FromSql, Type};

use super::connection::PostgresConnection;
use super::error::malformed_reply;
use super::rows::{EntryRow, SnapshotRow};
use super::schema::SchemaFacts;
use crate::base::lease::whole_milliseconds;
use crate::base::random::HashMap;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// The state of every name at one instant. The keys are the names as they are stored, which is percent-encoded.
///
/// The snapshots lack their revisions (the counters of changes), because the table `counter` is not copied.
pub(super) type TableCopy = BTreeMap<String, SnapshotRow>;

// The columns to copy from each table. `field` reads them by their index in these lists.
const SESSION: [(&str, Type); 2] = [("id", Type::INT8), ("expires_at", Type::TIMESTAMPTZ)];

const RECORD: [(&str, Type); 3] = [("name", Type::TEXT), ("version", Type::INT8), ("text", Type::TEXT)];

const ENTRY: [(&str, Type); 12] = [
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

pub(super) fn is_pgpool_refusal(error: &StepError) -> bool {
    matches!(&error.cause, Cause::Refused(_, detail) if detail.ends_with(PGPOOL_ADVICE))
}

/// Copies the sessions, records and entries in one transaction. The copy is empty if the schema is not installed.
///
/// After an error, the connection may still be in that transaction, so it must not be used again.
pub(super) async fn copy_tables(connection: &PostgresConnection) -> Result<TableCopy, StepError> {
    let mut names = TableCopy::new();
    if SchemaFacts::read(connection).await?.versions.is_empty() {
        return Ok(names);
    }
    // The driver sends COPY as a prepared statement, which crashes the serving process of the pooler Pgpool-II 4.3.
    if connection.is_pgpool().await? {
        let detail = format!("{}: {PGPOOL_ADVICE}", connection.server);
        return Err(StepError::refused(Refusal::Unsupported, detail));
    }
    connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
    // `row_security = off` bypasses no policy. It makes the server fail instead of hiding rows, such as a holder's. The
    // timeouts keep a frozen client from leaving the transaction open, and a locked table from blocking it.
    let start = "SET LOCAL row_security = off; SET LOCAL idle_in_transaction_session_timeout = '10s'; \
        SET LOCAL lock_timeout = '1500ms'; SELECT (date_part('epoch', now()) * 1000000)::int8";
    let now = UNIX_EPOCH + Duration::from_micros(connection.query(start).await?);
    let ms = |from, to: SystemTime| whole_milliseconds(to.duration_since(from).unwrap_or_default());
    let mut ends = HashMap::<i64, SystemTime>::default();
    for row in connection.copy("session", &SESSION).await? {
        ends.insert(field(&row, 0)?, field(&row, 1)?);
    }
    for row in connection.copy("record", &RECORD).await? {
        let record = (field::<i64>(&row, 1)?.cast_unsigned(), field(&row, 2)?);
        names.entry(field(&row, 0)?).or_default().record = Some(record);
    }
    for row in connection.copy("entry", &ENTRY).await? {
        let session = field(&row, 1)?;
        // Only a job's mark has an `expires_at` of its own. Any other entry ends with its session, and has no time left
        // if that is missing.
        let end = field::<Option<_>>(&row, 9)?.or_else(|| ends.get(&session).copied());
        // The age counts from `granted_at`, or else from `since`, when the entry was added.
        let start = field::<Option<_>>(&row, 10)?.unwrap_or(field(&row, 11)?);
        names.entry(field(&row, 0)?).or_default().entries.push(EntryRow {
            session,
            id: field(&row, 2)?,
            owner: field(&row, 3)?,
            role: field(&row, 4)?,
            position: field(&row, 5)?,
            token: field::<Option<_>>(&row, 6)?.map(i64::cast_unsigned),
            tokens: field::<Option<_>>(&row, 7)?.map(i32::cast_unsigned),
            text: field(&row, 8)?,
            ms_left: Some(end.map_or(0, |end| ms(now, end))),
            age_ms: Some(ms(start, now)),
        });
    }
    connection.execute("ROLLBACK").await?;
    Ok(names)
}

fn field<'a, T: FromSql<'a>>(row: &'a BinaryCopyOutRow, index: usize) -> Result<T, StepError> {
    row.try_get(index).map_err(malformed_reply)
}
