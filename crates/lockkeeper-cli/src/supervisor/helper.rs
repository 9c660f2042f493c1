//! Starts the CLI's own executable as one of the supervisor's two helper processes.
//!
//! The first argument selects the helper: the child that becomes the command (`child.rs`), or the guardian
//! (`guardian.rs`).

use crate::arguments::inheritable;
use crate::executable::current_program;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::process::Command;

pub(super) const CHILD: &str = "__child";
pub(super) const GUARDIAN: &str = "__guardian";

/// A command that runs the CLI as the helper `name`, without the server's password in its environment.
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

/// Parses a helper's numeric argument.
pub(super) fn number(word: &OsStr) -> io::Result<i32> {
    let number = word.to_str().and_then(|text| text.parse().ok());
    number.ok_or_else(|| io::Error::from(ErrorKind::InvalidInput))
}
