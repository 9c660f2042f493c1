//! Adds the marks of several jobs with one request and one flush.
//!
//! The procedure of schema version 1 takes only one mark, and many roles may not upgrade the schema. So this is a plain
//! `INSERT`. It needs no procedure, because it reads nothing, locks no slot, and works at any isolation level.
//!
//! The server locks the table as soon as it parses the `INSERT`, so an earlier statement of the same transaction must
//! set `lock_timeout`. Behind a pooler, only statements without parameters can be sent together.

use std::time::Duration;

use postgres_protocol::escape::escape_literal;

use super::pool::random_id;
use super::procedure::ProcedureCall;
use super::rows::escape;
use crate::base::name::Name;

/// The most marks in one request.
pub(super) const MAX_MARKS: usize = 128;

#[derive(Debug)]
pub(super) struct MarkRow {
    name: String,
    start: i64,
    ttl: Duration,
}

impl MarkRow {
    pub(super) fn new(name: &Name, start: i64, ttl: Duration) -> Self {
        let name = escape(name.as_str());
        Self { name, start, ttl }
    }
}

pub(super) fn add_marks(marks: Vec<MarkRow>) -> ProcedureCall {
    let row = |MarkRow { name, start, ttl }| {
        format!(
            "({}, {}, {start}, {})",
            random_id(),
            escape_literal(&name),
            ttl.as_secs_f64()
        )
    };
    let rows: Vec<_> = marks.into_iter().map(row).collect();

    ProcedureCall::after_enter(statement, rows.join(", "))
}

fn statement(schema: &str, rows: &str) -> String {
    format!(
        "INSERT INTO {schema}.entry (session, id, owner, name, role, is_shared, position, expires_at) \
         SELECT {schema}.no_session(), id, name, name, 'mark', false, start, \
             clock_timestamp() + make_interval(secs => seconds) \
         FROM {schema}.flush_at_commit(), (VALUES {rows}) AS mark (id, name, start, seconds)"
    )
}
