//! Lends the controlling terminal to the command and takes it back.
//!
//! Only the terminal's foreground process group may read from it, and only that group gets the signal of Ctrl-C. The
//! command runs in a group of its own. So the supervisor *lends* it the terminal, by making that group the foreground
//! one.

use nix::sys::termios::{SetArg, Termios, tcgetattr, tcsetattr};
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};
use std::fs::File;
use std::io;

/// The controlling terminal.
#[derive(Debug)]
pub(super) struct Terminal {
    device: File,
    /// The supervisor's own process group.
    ours: Pid,
    lent: bool,
    /// Whether the command should get the terminal whenever the supervisor is in the foreground.
    wanted: bool,
    /// The terminal's modes before it was first lent.
    modes: Option<Termios>,
}

impl Terminal {
    /// The terminal, if there is one.
    pub(super) fn controlling() -> Option<Self> {
        let device = File::options().read(true).write(true).open("/dev/tty").ok()?;
        // If standard input is not the terminal, as in a pipeline, the pipeline keeps the terminal until the command
        // accesses it.
        let wanted = tcgetpgrp(io::stdin()).is_ok();
        Some(Self {
            device,
            ours: getpgrp(),
            lent: false,
            wanted,
            modes: None,
        })
    }

    /// Whether the supervisor's group is in the foreground, and so may lend the terminal.
    pub(super) fn is_ours(&self) -> bool {
        tcgetpgrp(&self.device).is_ok_and(|group| group == self.ours)
    }

    /// Whether the command's group has the terminal, and so gets the signals of keys such as Ctrl-C.
    pub(super) fn is_lent(&self) -> bool {
        self.lent
    }

    /// Notes that the command needs the terminal: it was stopped for accessing it from the background.
    pub(super) fn want(&mut self) {
        self.wanted = true;
    }

    /// Moves `group` to the foreground, if it needs the terminal and the supervisor has it.
    pub(super) fn lend(&mut self, group: Pid) {
        if !self.wanted || !self.is_ours() {
            return;
        }
        if self.modes.is_none() {
            self.modes = tcgetattr(&self.device).ok();
        }
        self.lent = tcsetpgrp(&self.device, group).is_ok();
    }

    /// Reclaims the terminal if it was lent. This works from the background because SIGTTOU is blocked.
    pub(super) fn take_back(&mut self) {
        if std::mem::take(&mut self.lent) {
            // Fails only when the terminal is gone.
            let _ = tcsetpgrp(&self.device, self.ours);
        }
    }

    /// Restores the terminal's modes, which a killed command could not do itself.
    pub(super) fn restore_modes(&self) {
        if let Some(modes) = &self.modes
            && self.is_ours()
        {
            let _ = tcsetattr(&self.device, SetArg::TCSANOW, modes);
        }
    }
}
