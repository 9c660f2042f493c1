//! The syntax of the command line. `commands/` implements the commands.
//!
//! The types here are parsed by clap, so the doc comments on their options and subcommands are the help that users see.

#[cfg(feature = "console")]
mod console;
mod detached;
mod doctor;
mod elect;
mod examples;
mod help;
mod layout;
mod leaks;
mod listing;
mod lock;
mod name;
mod run;
mod schedule;
mod schema;
mod scripts;
mod secret;
mod server;
mod tips;
mod usage;
mod work;

#[cfg(feature = "console")]
pub use console::{CONSOLE_NOTES, CONSOLE_PASSWORD_VARIABLE, CONSOLE_TOKEN_VARIABLE, ConsoleArguments};
pub use detached::{ACQUIRE_NOTES, AcquireArguments, ExtendArguments, HoldArguments, MutexArguments, ReleaseArguments};
pub use doctor::DoctorArguments;
pub use elect::{ELECT_NOTES, ElectArguments};
pub use examples::examples;
pub use layout::Layout;
pub(crate) use leaks::{has_password, split_program};
pub use listing::{FilterArguments, LISTING_NOTES, ListArguments, WatchArguments};
pub use lock::{ShowArguments, UnlockArguments};
pub(crate) use name::slip_in_name;
pub use run::{Kind, RUN_NOTES, RunArguments};
pub use schedule::Schedule;
pub use schema::{SCHEMA_NOTES, SchemaArguments};
pub use scripts::{ScriptsArguments, ScriptsTask};
pub use secret::Secret;
pub use server::{
    CleanCommandLine, HIDDEN_URL_VARIABLE, PASSWORD_VARIABLE, Server, ServerArguments, ServerError, hide_passwords,
    inheritable,
};
pub use usage::{UsageError, command, parse};
pub use work::{Verbosity, WorkArguments};

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(
    name = "lockkeeper",
    version,
    about = "Run commands under a distributed lock on Redis, Valkey, PostgreSQL, etcd or ZooKeeper, and inspect locks",
    after_help = crate::exit::TABLE,
    max_term_width = 100
)]
pub struct Arguments {
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a command while holding a lock
    Run(Box<RunArguments>),
    /// Campaign in a leader election, and run a command during each term
    Elect(Box<ElectArguments>),
    /// Acquire a lock that outlives this command, and print the text that stands for it
    Acquire(AcquireArguments),
    /// Keep a lock from acquire for longer
    Extend(ExtendArguments),
    /// Release a lock from acquire
    Release(ReleaseArguments),
    /// Show who holds a lock
    Show(ShowArguments),
    /// List locks and synchronizers
    Ls(ListArguments),
    /// List locks and synchronizers, and keep the list up to date
    Watch(WatchArguments),
    /// Serve a web page that shows locks live and can force-unlock them
    #[cfg(feature = "console")]
    Console(Box<ConsoleArguments>),
    /// Force-unlock a lock, regardless of its holder
    ///
    /// The holder may keep working alongside the next one until it notices. On Redis and Kubernetes, that is at its
    /// next renewal, or at the deadline of a fixed lease.
    ///
    /// This releases all holds that the command finds when it starts. Later holds are not affected, unless they have
    /// the same owner id, or the lock has a binary value, as rslock's has. With --foreign, it deletes a key that looks
    /// like a lock, even if that is your data.
    Unlock(UnlockArguments),
    /// Test locking on this server, and report anything that weakens its guarantees
    Doctor(DoctorArguments),
    /// List the Lua scripts for Redis, or load them for users who are not allowed to
    Scripts(ScriptsArguments),
    /// Print the SQL that creates the tables and functions on PostgreSQL, for a migration
    Schema(SchemaArguments),
    /// Print completions for a shell
    Completions(CompletionsArguments),
    /// Print the manual page in roff (try: lockkeeper man | man -l -)
    Man,
}

/// `lockkeeper completions`.
#[derive(Debug, Args)]
pub struct CompletionsArguments {
    /// The shell to generate completions for
    #[arg(value_enum)]
    pub shell: Shell,
}
