//! The options and the help text of `lockkeeper schema`, which prints the SQL that sets up PostgreSQL.

use clap::Args;
use lockkeeper::postgres::DEFAULT_SCHEMA;

/// The notes in `lockkeeper schema --help` and in the manual.
pub const SCHEMA_NOTES: &str = "\
Lockkeeper creates its schema on first use. You need this SQL only if the application's role is not allowed to create \
it, if the database uses logical replication, or to call lockkeeper.fence with locks that are on another store. The \
SQL creates or upgrades the schema, and changes nothing if it is up to date. Its first lines list the grants for a \
role that does not own the schema.";

/// `lockkeeper schema`.
#[derive(Debug, Args)]
#[command(after_help = SCHEMA_NOTES)]
pub struct SchemaArguments {
    /// The schema's name, as in the URL's ?lockkeeper-schema=NAME
    #[arg(default_value = DEFAULT_SCHEMA)]
    pub name: String,
}
