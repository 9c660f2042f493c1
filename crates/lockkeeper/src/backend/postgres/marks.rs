//! Adds the marks of several jobs with one request and one flush.
//!
//! The procedure of schema version 1 takes only one mark, and many roles may not upgrade the schema. So this is a plain
//! `INSERT`. It needs no procedure, because it reads nothing, locks no slot, and works at any isolation level.

use std::time::Duration;

use tokio_postgres::types::Type;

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
    let ids: Vec<_> = marks.iter().map(|_| random_id()).collect();
    let starts: Vec<_> = marks.iter().map(|mark| mark.start).collect();
    let seconds: Vec<_> = marks.iter().map(|mark| mark.ttl.as_secs_f64()).collect();
    let names: Vec<_> = marks.into_iter().map(|mark| mark.name).collect();

    ProcedureCall::of_statement(statement)
        .with(ids, Type::INT8_ARRAY)
        .with(names, Type::TEXT_ARRAY)
        .with(starts, Type::INT8_ARRAY)
        .with(seconds, Type::FLOAT8_ARRAY)
}

fn statement(schema: &str) -> String {
    format!(
        "INSERT INTO {schema}.entry (session, id, owner, name, role, is_shared, position, expires_at) \
         SELECT {schema}.no_session(), id, name, name, 'mark', false, start, \
             pg_catalog.clock_timestamp() OPERATOR(pg_catalog.+) pg_catalog.make_interval(secs => seconds) \
         FROM pg_catalog.concat({schema}.enter($1), {schema}.flush_at_commit()) AS settings, \
             ROWS FROM (pg_catalog.unnest($2), pg_catalog.unnest($3), pg_catalog.unnest($4), pg_catalog.unnest($5)) \
             AS mark (id, name, start, seconds) \
         RETURNING NULL::pg_catalog.text"
    )
}
