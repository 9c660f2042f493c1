//! The implementation of the subcommands. [`dispatch`] calls the right one for a parsed command line.
//!
//! Most subcommands have their own file, and `server.rs` connects for all of them. Those that lock also share these:
//!
//! - `request.rs` describes the locks to acquire.
//! - `holder.rs` is the thread that holds them for `run` and `elect`, and `acquisition.rs` makes its library calls.
//! - `waiting.rs` limits the wait, `contention.rs` explains why a lock is busy, and `warnings.rs` prints the library's warnings.
//! - `timeouts.rs` and `login.rs` retry after errors, and `outage.rs` tracks when those have ended.

#[cfg(target_os = "linux")]
mod acquisition;
mod completions;
#[cfg(feature = "console")]
mod console;
mod contention;
mod detached;
mod doctor;
#[cfg(target_os = "linux")]
mod elect;
#[cfg(target_os = "linux")]
mod holder;
mod listing;
mod login;
mod manual;
mod outage;
mod request;
#[cfg(target_os = "linux")]
mod run;
mod schema;
mod scripts;
mod server;
mod show;
mod timeouts;
mod unlock;
mod waiting;
mod warnings;
mod watch;

use crate::arguments::{Command, Verbosity};
use crate::exit::Exit;
use crate::output::print_error;

/// Runs a subcommand.
#[must_use]
pub(crate) fn dispatch(command: &Command) -> Exit {
    match command {
        Command::Completions(arguments) => completions::print(arguments.shell),
        Command::Man => manual::print(),
        #[cfg(target_os = "linux")]
        Command::Run(arguments) => run::run(arguments),
        #[cfg(target_os = "linux")]
        Command::Elect(arguments) => elect::elect(arguments),
        #[cfg(not(target_os = "linux"))]
        Command::Run(_) | Command::Elect(_) => {
            print_error("run and elect need Linux to stop a command whose lock is lost; use a container");
            Exit::Usage
        }
        Command::Acquire(arguments) => detached::acquire(arguments),
        Command::Extend(arguments) => detached::extend(arguments),
        Command::Release(arguments) => detached::release(arguments),
        Command::Doctor(arguments) => doctor::doctor(arguments),
        Command::Scripts(arguments) => scripts::scripts(arguments),
        Command::Schema(arguments) => schema::print(&arguments.name),
        Command::Show(arguments) => show::show(arguments),
        Command::Ls(arguments) => listing::list(arguments),
        Command::Watch(arguments) => watch::watch(arguments),
        #[cfg(feature = "console")]
        Command::Console(arguments) => console::console(arguments),
        Command::Unlock(arguments) => unlock::unlock(arguments),
    }
}

/// Prints a message to standard error if `--verbose` is set.
fn print_verbose(verbosity: Verbosity, message: impl std::fmt::Display) {
    if verbosity.verbose {
        print_error(message);
    }
}

/// The exit code after printing. A broken pipe, as with `| head`, counts as success.
fn exit_for_output(outcome: std::io::Result<()>) -> Exit {
    match outcome {
        Err(problem) if problem.kind() != std::io::ErrorKind::BrokenPipe => {
            print_error(problem);
            Exit::Failure
        }
        _ => Exit::Success,
    }
}

/// Prints a whole document to standard output.
fn print_document(bytes: &[u8]) -> Exit {
    use std::io::{self, Write};
    let mut out = io::stdout().lock();
    exit_for_output(out.write_all(bytes).and_then(|()| out.flush()))
}
