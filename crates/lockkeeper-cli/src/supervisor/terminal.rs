//! Notices that the terminal has closed, and repairs its modes after a command was killed.

use nix::sys::termios::{SetArg, Termios, tcgetattr, tcsetattr};
use nix::unistd::{getpgrp, tcgetpgrp};
use std::fs::File;
use std::io::stdout;

/// Whether this process has a controlling terminal that has not closed.
pub(super) fn is_open() -> bool {
    File::open("/dev/tty").is_ok()
}

/// The terminal's modes, such as its echo, before the command started.
pub(super) struct Modes(Termios);

impl Modes {
    /// Returns `None` if the modes belong to another program: the foreground job, or a pager that reads the output.
    pub(super) fn save() -> Option<Self> {
        tcgetattr(stdout()).ok().filter(|_| is_in_foreground()).map(Self)
    }

    pub(super) fn restore(&self) {
        if is_in_foreground() {
            let _ = tcsetattr(stdout(), SetArg::TCSANOW, &self.0);
        }
    }
}

fn is_in_foreground() -> bool {
    tcgetpgrp(stdout()) == Ok(getpgrp())
}
