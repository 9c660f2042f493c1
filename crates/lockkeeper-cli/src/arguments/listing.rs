//! The options and the help text of `lockkeeper ls` and `lockkeeper watch`, which list locks.

use super::name::parse_name;
use super::server::ServerArguments;
use crate::foreign::Foreign;
use clap::Args;
use lockkeeper::parse_duration;
use std::time::Duration;

/// Notes for `ls --help`, `watch --help` and the manual.
pub const LISTING_NOTES: &str = "\
On Redis, objects are recognized by their layout, so the list includes both Lockkeeper's and Redisson's. Keys are read \
with SCAN in small batches, on every master of a cluster. The user needs +scan, and access to every key that matches \
PATTERN and to its helper keys. The guide's security chapter lists the other commands and those keys. A key that \
exists during the whole scan is found. A key that is created or deleted meanwhile may be missed. A free lock has no \
key and is not listed.

A holder that uses Lockkeeper is shown with its program, host and pid, and the age of its hold where that is known. On \
Redis, the list also says whether it is still connected, which needs +client|list and +client|setname. A process that \
is not connected may keep working until its lease expires. The digits in brackets are the \"owner\" field in the \
holder's log. The table lists at most four holders and four waiters of a lock; show NAME prints more. On a terminal \
with fewer than 100 columns, it leaves out those digits and the token, and only counts the waiters.

Other strings are listed only with --foreign. A short string with an expiry may be an rslock or SET NX lock, or just a \
cache entry. An integer without an expiry may be an idle semaphore or a latch, or just a counter. So choose a PATTERN \
that excludes unrelated keys. The owner id of such a lock is never printed, only its hash.

On a quorum, the state of a lock is unknown if it depends on nodes that have not replied. It may then be held, \
although no holder is listed. show NAME prints those nodes.

On PostgreSQL, the list contains the names in the URL's schema. The time left is that of the holder's session. The \
view lockkeeper.holders also shows how long each caller has held or waited.

On etcd and ZooKeeper, the list contains the names directly below the URL's path, including locks created by etcdctl, \
Go, Curator and kazoo. Their holders are shown with their lease or session. The time left is that of the holder's \
lease on etcd. ZooKeeper does not report it, so the list says \"in session\". On both stores, the age of a hold is \
unknown.

On Kubernetes, ls lists a crashed leader with its whole lease left, until another candidate takes over.";

/// The options that select which locks are listed.
#[derive(Debug, Args)]
pub struct FilterArguments {
    /// A glob pattern for the names, as in SCAN MATCH: 'order:*' or '*'
    #[arg(value_name = "PATTERN", default_value = "*", value_parser = parse_name)]
    pub pattern: String,

    /// The maximum number of locks to list
    #[arg(long, value_name = "NUMBER", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub limit: u32,

    /// Whether other programs' strings are listed.
    #[command(flatten)]
    pub(crate) foreign: Foreign,
}

/// `lockkeeper ls`.
#[derive(Debug, Args)]
#[command(after_long_help = LISTING_NOTES)]
pub struct ListArguments {
    /// The server to connect to.
    #[command(flatten)]
    pub server: ServerArguments,

    /// Which locks to list.
    #[command(flatten)]
    pub filter: FilterArguments,

    /// Print one JSON object per line
    #[arg(long)]
    pub json: bool,
}

/// `lockkeeper watch`.
#[derive(Debug, Args)]
#[command(after_long_help = LISTING_NOTES)]
pub struct WatchArguments {
    /// The server to connect to.
    #[command(flatten)]
    pub server: ServerArguments,

    /// Which locks to list.
    #[command(flatten)]
    pub filter: FilterArguments,

    /// The time between refreshes; on a server with many keys, the scan for new names runs less often
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_interval)]
    pub every: Duration,

    /// Print one line of JSON per change; its "change" field is "added", "changed" or "removed"
    #[arg(long)]
    pub json: bool,
}

/// Parses the pause between two refreshes. The lower bound keeps refreshes from overloading the server.
///
/// # Errors
///
/// A message for the user.
pub(super) fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text).map_err(|error| error.to_string())?;
    if (Duration::from_millis(50)..=Duration::from_hours(1)).contains(&interval) {
        Ok(interval)
    } else {
        Err("it must be between 50ms and 1h".to_owned())
    }
}
