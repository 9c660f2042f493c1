//! The options of `lockkeeper show` and `lockkeeper unlock`, the two commands that act on one existing lock.

use super::name::parse_name;
use super::server::ServerArguments;
use crate::foreign::Foreign;
use clap::Args;

/// `lockkeeper show`.
#[derive(Debug, Args)]
pub struct ShowArguments {
    /// The server to connect to.
    #[command(flatten)]
    pub server: ServerArguments,

    /// Whether another program's string counts as a lock.
    #[command(flatten)]
    pub(crate) foreign: Foreign,

    /// Print one JSON object
    #[arg(long)]
    pub json: bool,

    /// The lock's name; put it after -- if it begins with a dash
    #[arg(value_name = "NAME", value_parser = parse_name)]
    pub name: String,
}

/// `lockkeeper unlock`.
#[derive(Debug, Args)]
pub struct UnlockArguments {
    /// The server to connect to.
    #[command(flatten)]
    pub server: ServerArguments,

    /// Required to release the lock: the holder loses it even if it is still working
    #[arg(long, required_unless_present = "mark")]
    pub force: bool,

    /// Free only this reader or permit, by the owner id that show prints, or by its hash in brackets
    #[arg(long, value_name = "ID")]
    pub holder: Option<String>,

    /// Free all readers or permits, if there are several
    #[arg(long, conflicts_with = "holder")]
    pub all: bool,

    /// Only clear a job's mark (its latest recorded run), which --force never does; a running job keeps its lock
    #[arg(long, conflicts_with_all = ["force", "reason", "holder", "all"])]
    pub mark: bool,

    /// The reason, which is included in the output
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,

    /// Whether another program's string counts as a lock.
    #[command(flatten)]
    pub(crate) foreign: Foreign,

    /// Print one JSON object
    #[arg(long)]
    pub json: bool,

    /// The lock's name; put it after -- if it begins with a dash or contains a password
    // Without `parse_name`: an operator must be able to free any name that a program has locked.
    #[arg(value_name = "NAME")]
    pub name: String,
}
