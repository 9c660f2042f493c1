//! Tests the supervisor with real commands under a simulated lock, without a server.
//!
//! The supervisor starts helpers by re-executing the current program. So the first argument selects what this binary
//! runs: a helper, a stand-in for `lockkeeper run`, the leader of a terminal session, or the tests.

mod background;
mod descendants;
mod exit;
mod guardian;
mod launcher;
mod loss;
mod password;
mod pausing;
mod processes;
mod reloading;
mod screen;
mod scripts;
mod signals;
mod stand_in;
mod terminal;
mod transparency;

use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

pub(crate) fn main() -> ExitCode {
    if let Some(code) = lockkeeper_cli::supervisor::helper() {
        return code;
    }

    let words: Vec<_> = std::env::args_os().skip(1).collect();
    match words.split_first() {
        Some((part, rest)) if part == stand_in::SUBCOMMAND => return stand_in::main(rest).finish(),
        Some((part, rest)) if part == screen::SUBCOMMAND => return screen::open_session(rest),
        Some((part, _)) if part == password::SUBCOMMAND => return password::show_ourselves(),
        _ => {}
    }

    handle_interrupts().expect("the signal handlers are installed");
    lockkeeper_testkit::lanes::main()
}

/// Installs handlers for SIGINT and SIGQUIT, so that child processes start with the default action for both.
///
/// A shell starts background jobs with these signals ignored, and the commands under test would inherit that.
fn handle_interrupts() -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut interrupts, mut quits) = {
        let _inside = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::quit())?)
    };

    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupts.recv() => {}
                _ = quits.recv() => {}
            }
        });
        std::process::exit(exit::BY_SIGINT)
    });
    Ok(())
}
