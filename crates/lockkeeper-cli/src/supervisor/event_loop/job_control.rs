//! Job control: makes Ctrl-Z, `fg` and `bg` work as if the shell had started the command directly.
//!
//! The shell knows only the supervisor, but Ctrl-Z stops the command, which has the terminal. So the supervisor then
//! stops itself too, and continues the command when the shell continues the supervisor. In this file, *stopped* means
//! suspended by a signal, not terminated.

use super::{EventLoop, wait};
use crate::supervisor::hold::Hold;
use crate::supervisor::terminal::Terminal;
use nix::sys::signal::Signal;
use rustix::process::WaitIdOptions;
use std::io;

impl<H: Hold> EventLoop<'_, H> {
    /// Checks whether the command was stopped or continued, and handles each stop.
    ///
    /// This watches the main process, or after its exit the other members of its group.
    pub(super) fn follow_stops(&mut self) -> io::Result<()> {
        let changes = WaitIdOptions::STOPPED | WaitIdOptions::CONTINUED | WaitIdOptions::NOHANG;
        let supervised = self.reaped.map_or(self.launch.leader(), |_| self.launch.members());
        while let Some(change) = wait(supervised.clone(), changes)? {
            self.stopped = change.stopped();
            let signal = change
                .stopping_signal()
                .and_then(|number| Signal::try_from(number).ok());
            if let Some(signal) = signal
                && !self.lost
            {
                self.suspend(signal)?;
            }
        }
        Ok(())
    }

    /// Handles a stop of the command.
    ///
    /// With a terminal, the supervisor stops too, so that the shell sees a stopped job. Without one, no shell would
    /// continue the supervisor, so it keeps running and holds the lock.
    pub(super) fn suspend(&mut self, signal: Signal) -> io::Result<()> {
        let Some(terminal) = &mut self.terminal else {
            return Ok(());
        };
        // The kernel sends these two signals to a process that uses the terminal from the background.
        let asks_for_terminal = matches!(signal, Signal::SIGTTIN | Signal::SIGTTOU);
        if asks_for_terminal {
            terminal.want();
            if terminal.is_ours() {
                self.continue_command();
                return Ok(());
            }
        }
        terminal.take_back();
        // The lock is not renewed while the supervisor is stopped, so all processes must stop.
        let processes = self.descendants().signal(Signal::SIGSTOP);
        self.suspended
            .extend(processes.into_iter().filter(|process| !process.is_stopped()));
        if self.supervisor.signals.stop_ourselves()? {
            self.resume()
        } else {
            // The kernel ignored the supervisor's stop, because no shell would continue it. So undo a Ctrl-Z for the
            // command too.
            if signal == Signal::SIGTSTP {
                self.resume()?;
            }
            Ok(())
        }
    }

    /// Continues the command after the supervisor got SIGCONT, unless the lock is lost.
    ///
    /// The lock was not renewed while the supervisor was stopped, so it may have expired.
    pub(super) fn resume(&mut self) -> io::Result<()> {
        self.follow_hold()?;
        if !self.lost {
            self.continue_command();
        }
        Ok(())
    }

    pub(super) fn lend_terminal(&mut self) {
        let (group, has_group) = (self.group(), self.has_group());
        if let Some(terminal) = self.terminal.as_mut().filter(|_| has_group) {
            terminal.lend(group);
        }
    }

    /// Takes the terminal back once the command's group is empty. Otherwise Ctrl-C would reach no process.
    pub(super) fn reclaim_unused_terminal(&mut self) {
        if self.terminal.as_ref().is_some_and(Terminal::is_lent) && !self.has_group() {
            self.terminal.iter_mut().for_each(Terminal::take_back);
        }
    }

    fn continue_command(&mut self) {
        self.lend_terminal();
        // Children go first, because a parent such as `su` stops again if it finds its child stopped.
        let (group, suspended) = (self.group(), std::mem::take(&mut self.suspended));
        let outside = suspended.iter().rev().filter(|process| process.group != group);
        outside.for_each(|process| process.signal(Signal::SIGCONT));
        self.signal_group(Signal::SIGCONT);
        self.stopped = false;
    }
}
