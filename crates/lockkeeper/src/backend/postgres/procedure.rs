//! Builds and runs one `CALL` of a stored procedure.
//!
//! The procedures are in `sql/v1/procedures.sql`. `perform_v1` is the general one, and takes the name of a *step*, such
//! as `heartbeat` or `list`, and a JSON request. `add_v1` and `remove_v1` are faster special cases (see
//! `transaction/typed.rs`). All reply with JSON.
//!
//! A few requests are plain statements, because version 1 of the schema has no step for them.

use tokio_postgres::types::{ToSql, Type};

use super::connection::{ON_PRIMARY, PostgresConnection};
use super::error::{SETTLED, session_gone};
use super::schema::SchemaUse;
use crate::engine::StepError;

/// The steps that run in the background, and do not count as round trips.
const UNCOUNTED_STEPS: [&str; 4] = ["heartbeat", "entries", "missing", "poll"];

#[derive(Debug)]
enum Statement {
    /// The procedure with this name. Its last parameter is `INOUT`, and returns the reply.
    Call(&'static str),
    /// The function makes the text from the quoted name of the schema.
    ///
    /// It is parsed before `enter` sets the search path and `lock_timeout`. So it must qualify every name and operator,
    /// and must name no table.
    Plain(fn(&str) -> String),
    /// The function makes the text from the quoted name of the schema, and these literals. It follows `enter` as a
    /// statement of its own, so it can take no parameters.
    AfterEnter(fn(&str, &str) -> String, String),
}

#[derive(Debug)]
pub(super) struct ProcedureCall {
    statement: Statement,
    /// The arguments from the second on. `run` adds `flush_lock` before them.
    arguments: Vec<(Box<dyn ToSql + Send + Sync>, Type)>,
    pub(super) purpose: SchemaUse,
    /// Whether the call counts as a round trip in the keeper's statistics.
    pub(super) is_counted: bool,
}

impl ProcedureCall {
    pub(super) fn new(procedure: &'static str, session: Option<i64>) -> Self {
        Self::of(Statement::Call(procedure)).with(session, Type::INT8)
    }

    /// A statement that takes the place of a procedure. `text` gets the quoted name of the schema.
    pub(super) fn of_statement(text: fn(&str) -> String) -> Self {
        Self::of(Statement::Plain(text))
    }

    /// A statement on a table. `text` gets the quoted name of the schema, and the `literals`.
    pub(super) fn after_enter(text: fn(&str, &str) -> String, literals: String) -> Self {
        Self::of(Statement::AfterEnter(text, literals))
    }

    fn of(statement: Statement) -> Self {
        Self {
            statement,
            arguments: Vec::new(),
            purpose: SchemaUse::Change,
            is_counted: true,
        }
    }

    /// A step of the general procedure, with its request in JSON.
    pub(super) fn step(session: Option<i64>, step: &'static str, request: String) -> Self {
        Self {
            purpose: match step {
                "open" => SchemaUse::Install,
                "list" if session.is_none() => SchemaUse::Look,
                _ => SchemaUse::Change,
            },
            is_counted: !UNCOUNTED_STEPS.contains(&step),
            ..Self::new("perform_v1", session)
                .with(step, Type::TEXT)
                .with(request, Type::TEXT)
        }
    }

    pub(super) fn with(mut self, argument: impl ToSql + Send + Sync + 'static, its_type: Type) -> Self {
        self.arguments.push((Box::new(argument), its_type));
        self
    }

    /// Calls the procedure, and returns its JSON reply.
    pub(super) async fn run(
        &self,
        connection: &PostgresConnection,
        flush_lock: Option<i64>,
    ) -> Result<String, StepError> {
        let mut values: Vec<(&(dyn ToSql + Sync), _)> = vec![(&flush_lock, Type::INT8)];
        values.extend(
            self.arguments
                .iter()
                .map(|(value, its_type)| (&**value as _, its_type.clone())),
        );
        let schema = &connection.config.quoted_schema;
        let statement = match &self.statement {
            Statement::Call(procedure) => {
                let places: String = (1..=values.len()).map(|number| format!("${number}, ")).collect();
                format!("CALL {schema}.{procedure}({places}NULL)")
            }
            Statement::Plain(text) => format!("{ON_PRIMARY} {}", text(schema)),
            Statement::AfterEnter(text, literals) => {
                let route = flush_lock.map_or_else(|| "NULL".to_owned(), |key| format!("'{key}'"));
                let enter = format!("{ON_PRIMARY} SELECT {schema}.enter({route}::pg_catalog.int8)");
                connection
                    .commit(&format!("{enter}; {}", text(schema, literals)))
                    .await?;
                return Ok("null".to_owned());
            }
        };

        let reply = connection.call(&statement, &values).await?;
        match reply.as_deref() {
            Some("\"gone\"") => Err(session_gone()),
            Some("\"settled\"") => Err(SETTLED),
            _ => Ok(reply.unwrap_or_else(|| "null".to_owned())),
        }
    }
}
