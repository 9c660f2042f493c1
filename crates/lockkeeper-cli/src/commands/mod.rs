//! One file per command.

mod acquisition;
mod completions;
#[cfg(feature = "console")]
mod console;
mod doctor;
mod elect;
mod holder;
mod listing;
mod manual;
mod run;
mod scripts;
pub(crate) mod server;
pub(crate) mod show;
mod timeouts;
mod unlock;
mod watch;

use crate::arguments::Command;
use crate::exit::Exit;
use crate::output::sanitized;

/// Runs a subcommand.
#[must_use]
pub fn dispatch(command: &Command) -> Exit {
    match command {
        Command::Completions(arguments) => completions::print(arguments.shell),
        Command::Man => manual::print(),
        Command::Run(arguments) => run::run(arguments),
        Command::Elect(arguments) => elect::elect(arguments),
        Command::Doctor(arguments) => doctor::doctor(arguments),
        Command::Scripts(arguments) => scripts::scripts(arguments),
        Command::Show(arguments) => show::show(arguments),
        Command::Ls(arguments) => listing::list(arguments),
        Command::Watch(arguments) => watch::watch(arguments),
        #[cfg(feature = "console")]
        Command::Console(arguments) => console::console(arguments),
        Command::Unlock(arguments) => unlock::unlock(arguments),
        Command::Demo(arguments) => crate::demo::run(arguments),
    }
}

/// Prints an error or a warning to standard error.
pub(crate) fn print_error(problem: impl std::fmt::Display) {
    use std::io::Write;
    // A closed standard error must not turn one failure into another.
    let _ = writeln!(std::io::stderr(), "lockkeeper: {}", sanitized(problem));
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
