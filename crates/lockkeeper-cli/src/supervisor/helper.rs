//! Starts the CLI's own executable as one of the supervisor's two helper processes.
//!
//! The first argument selects the helper: the child that becomes the command (`child.rs`), or the guardian
//! (`guardian.rs`).

use crate::arguments::inheritable;
use crate::executable::current_program;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::Command;

pub(super) const CHILD: &str = "__child";
pub(super) const GUARDIAN: &str = "__guardian";

/// The guardian's process name. It lacks "lockkeeper", so that the guardian outlives `pkill -9 lockkeeper`.
const GUARDIAN_NAME: &str = "guardian";

/// A command that runs the CLI as the guardian, without the server's password in its environment.
pub(super) fn guardian_command() -> Command {
    let mut command = current_program();
    command.arg0(GUARDIAN_NAME).arg(GUARDIAN);
    for (variable, value) in inheritable() {
        match value {
            Some(value) => command.env(variable, value),
            None => command.env_remove(variable),
        };
    }
    command
}

/// Parses a helper's numeric argument.
pub(super) fn number(word: &OsStr) -> io::Result<i32> {
    let number = word.to_str().and_then(|text| text.parse().ok());
    number.ok_or_else(|| io::Error::from(ErrorKind::InvalidInput))
}
