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

    lockkeeper_testkit::lanes::main()
}
