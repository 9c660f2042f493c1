//! The entry point, which parses the arguments and runs the service or a subcommand.

use clap::Parser;
use flash_sale::arguments::{Arguments, Command};
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;

fn main() -> ExitCode {
    let arguments = Arguments::parse();

    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn,flash_sale=info"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .init();

    if let Err(error) = flash_sale::open_files::raise_limit() {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }

    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("flash-sale: cannot start the runtime: {error}");
            return ExitCode::FAILURE;
        }
    };

    match arguments.command {
        None => runtime.block_on(flash_sale::service::run(arguments.serve)),
        Some(Command::Openapi) => flash_sale::app::print_description(),
    }
}
