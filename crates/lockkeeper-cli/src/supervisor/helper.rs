//! Re-executes this program, as a helper process or to hide a password.

use super::{child, guardian};
use crate::arguments::{CleanCommandLine, inheritable};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

pub(super) const CHILD: &str = "__child";
pub(super) const GUARDIAN: &str = "__guardian";

/// A command that runs this executable, even if its file has been replaced.
fn current_program() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("lockkeeper");
    command
}

/// A command that runs this program as the helper `name`, without the server's password in its environment.
pub(super) fn command(name: &str) -> Command {
    let mut command = current_program();
    command.arg(name);
    for (variable, value) in inheritable() {
        match value {
            Some(value) => command.env(variable, value),
            None => command.env_remove(variable),
        };
    }
    command
}

/// Runs as a helper process if the command line asks for it. Call this first in `main`.
#[must_use]
pub fn helper() -> Option<ExitCode> {
    let mut words = std::env::args_os().skip(1);
    let part = words.next()?;
    let words: Vec<OsString> = words.collect();
    if part == OsStr::new(CHILD) {
        Some(child::become_command(&words))
    } else if part == OsStr::new(GUARDIAN) {
        Some(guardian::main(&words))
    } else {
        None
    }
}

/// Re-executes the program with the cleaned arguments, and the passwords in its environment. Returns only on failure.
#[must_use]
pub fn re_execute((words, secrets): &CleanCommandLine) -> io::Error {
    let mut command = current_program();
    if let Some((name, rest)) = words.split_first() {
        command.arg0(name).args(rest);
    }
    command.envs(secrets.iter().map(|(name, secret)| (name, secret))).exec()
}
