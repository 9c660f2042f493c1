//! The two helper processes of a run: the child that will execute the command, and the guardian.
//!
//! They can be started while the CLI still waits for the lock, so that their startup does not add to the time for which
//! the lock is held.

use super::descendants::Strangers;
use super::guardian::Guardian;
use super::launch::Launch;
use super::signals::Signals;
use nix::unistd::Pid;
use std::ffi::OsString;
use std::io;

/// A process that waits to execute the command, and its guardian.
#[derive(Debug)]
pub(super) struct Standby {
    pub(super) launch: Launch,
    pub(super) guardian: Guardian,
    pub(super) strangers: Strangers,
}

impl Standby {
    pub(super) fn start(words: &[OsString], signals: &Signals) -> io::Result<Self> {
        let strangers = Strangers::find();
        let launch = Launch::start(words, signals)?;
        match Guardian::start(launch.identity()) {
            Ok(guardian) => Ok(Self {
                launch,
                guardian,
                strangers,
            }),
            Err(problem) => launch.abandon().and(Err(problem)),
        }
    }

    /// Replaces the processes if one of them was killed or stopped during the wait.
    pub(super) fn repaired(mut self, words: &[OsString], signals: &Signals) -> io::Result<Self> {
        if self.launch.is_waiting()? && self.guardian.check()? {
            return Ok(self);
        }
        self.discard()?;
        Self::start(words, signals)
    }

    /// The ids of the two processes.
    pub(super) fn ids(&self) -> Vec<Pid> {
        self.guardian
            .id()
            .into_iter()
            .chain([self.launch.identity().id])
            .collect()
    }

    pub(super) fn discard(self) -> io::Result<()> {
        self.guardian.dismiss()?;
        self.launch.abandon()
    }
}
