//! Lockkeeper's schema for PostgreSQL, and fencing inside your own transactions.
//!
//! [`FENCE`] makes a paused holder harmless without a column in your tables. It serves locks on every store and works
//! with every driver, so this module needs no cargo feature. See the [guide](crate::guide::postgres#fencing).
//!
//! ```no_run
//! # async fn sell(keeper: lockkeeper::Keeper, mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let guard = keeper.mutex("stock:42").lock().await?;
//! let transaction = client.transaction().await?;
//! transaction.execute(lockkeeper::postgres::FENCE, &[&"stock:42", &i64::from(guard.token())]).await?;
//! transaction.execute("UPDATE stock SET left_over = left_over - 1 WHERE id = 42", &[]).await?;
//! transaction.commit().await?;
//! # Ok(()) }
//! ```

use crate::error::Error;

/// The schema that a keeper uses unless its URL has `?schema=`.
pub const DEFAULT_SCHEMA: &str = "lockkeeper";

/// The statement to run first in a transaction, with the lock's name (`text`) and its token (`bigint`).
///
/// Fenced transactions of one name never overlap, and commit in the order of their tokens. The statement waits for an
/// open one, and fails if one with a higher token has committed. [`is_stale`] recognises that error.
///
/// The server ends a fenced transaction that is idle for 30 seconds, so that a frozen holder cannot block the next one.
/// A third argument sets another limit, in milliseconds. For another schema than the default, write its name instead.
///
/// ```
/// assert_eq!(lockkeeper::postgres::FENCE, "SELECT lockkeeper.fence($1, $2)");
/// ```
pub const FENCE: &str = "SELECT lockkeeper.fence($1, $2)";

/// Whether an error code means that [`FENCE`] has rejected a former holder.
///
/// ```
/// assert!(lockkeeper::postgres::is_stale("LK001"));
/// ```
#[must_use]
pub fn is_stale(sqlstate: &str) -> bool {
    sqlstate == "LK001"
}

/// Returns one SQL statement that creates Lockkeeper's tables and functions in the schema `name`.
///
/// It changes nothing if they exist, and several processes may run it at once. A keeper on PostgreSQL runs it by itself.
/// So you need it only for a role that may not create a schema, or to fence locks that are on another store.
///
/// # Errors
///
/// [`Error::Invalid`] unless `name` has 1 to 63 characters from `a-z`, `0-9` and `_`.
///
/// ```
/// use lockkeeper::postgres::{DEFAULT_SCHEMA, schema};
/// assert!(schema(DEFAULT_SCHEMA)?.contains("CREATE TABLE lockkeeper.entry"));
/// # Ok::<(), lockkeeper::Error>(())
/// ```
pub fn schema(name: &str) -> Result<String, Error> {
    let quoted = identifier(name)?;
    let (tables, queues, steps) = (
        include_str!("tables.sql"),
        include_str!("queues.sql"),
        include_str!("steps.sql"),
    );
    let objects = [tables, queues, steps].join("\n");
    let (objects, grants) = (
        objects.replace("lockkeeper.", &format!("{quoted}.")),
        grants(&quoted, "app"),
    );
    Ok(format!(
        "-- Lockkeeper's schema. If the application has another role than the one that runs this, it also needs:
-- {grants}
DO $install$ BEGIN
PERFORM pg_advisory_xact_lock(hashtextextended('lockkeeper: installing {name}', 0));
IF EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
    WHERE n.nspname = '{name}' AND p.proname = 'version' AND p.pronargs = 0) THEN
    RETURN;
END IF;
IF EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = '{name}') THEN
    RAISE duplicate_table USING MESSAGE = 'the schema {name} has the tables of another application';
END IF;
-- IF NOT EXISTS would need the right to create a schema even if it exists.
IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = '{name}') THEN
    CREATE SCHEMA {quoted};
END IF;

{objects}
END $install$;
"
    ))
}

/// Checks the name of a schema, and quotes it in case it is a keyword.
pub(crate) fn identifier(name: &str) -> Result<String, Error> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    match name {
        DEFAULT_SCHEMA => Ok(name.to_owned()),
        _ if (1..=63).contains(&name.len()) && name.bytes().all(is_allowed) => Ok(format!("\"{name}\"")),
        _ => Err(Error::invalid(
            "schema",
            "it must have 1 to 63 characters from a-z, 0-9 and _",
        )),
    }
}

/// The statements that let a role use a schema that it does not own.
pub(crate) fn grants(schema: &str, role: &str) -> String {
    format!(
        "GRANT USAGE ON SCHEMA {schema} TO {role}; GRANT EXECUTE ON ALL ROUTINES IN SCHEMA {schema} TO {role}; \
         GRANT SELECT, INSERT, UPDATE, DELETE ON {schema}.session, {schema}.entry, {schema}.record, {schema}.counter \
         TO {role}; GRANT SELECT ON {schema}.holders TO {role};"
    )
}
