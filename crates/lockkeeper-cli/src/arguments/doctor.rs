//! The options of `lockkeeper doctor`, which checks whether a server is fit for locks.

use clap::Args;

use super::ServerArguments;
use super::name::parse_name;

/// `lockkeeper doctor`.
#[derive(Debug, Args)]
#[command(after_help = crate::exit::TABLE)]
pub struct DoctorArguments {
    /// The server to connect to.
    #[command(flatten)]
    pub server: ServerArguments,

    /// A lock name that this user may use; the trials append a random suffix and clean up afterwards. On Kubernetes,
    /// the name of the election, which is left unchanged
    #[arg(long, value_name = "NAME", default_value = "lockkeeper", value_parser = parse_name)]
    pub name: String,

    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}
