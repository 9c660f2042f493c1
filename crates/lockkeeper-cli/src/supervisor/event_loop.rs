//! The supervisor's event loop, from the start of the command to its exit.

use super::alarm::{self, Alarm};
use super::ended::{CommandEnd, Termination};
use super::guardian::Guardian;
use super::hold::{Hold, HoldStatus, next_check};
use super::launch::Launch;
use super::moment::Moment;
use super::orphans;
use super::permission::unsignallable;
use super::signals::Signals;
use super::terminal::Terminal;
use super::waker::Waker;
use crate::output::print_error;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use rustix::io::Errno;
use rustix::process::{WaitId, WaitIdOptions, WaitIdStatus, waitid};
use std::ffi::OsString;
use std::io;

/// The signals that ask a program to terminate.
const TERMINATING: [Signal; 4] = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM];

/// A running command and the state of its supervision.
pub(super) struct EventLoop<'a, H> {
    signals: &'a Signals,
    waker: &'a Waker,
    alarm: &'a Alarm,
    terminal: Option<Terminal>,
    guardian: Guardian,
    guarded: bool,
    launch: Launch,
    hold: &'a H,
    stopped: bool,
    loss: Option<Loss>,
    /// Whether a process that cannot be stopped was reported.
    reported: bool,
    asked_to_end: bool,
}

/// A hold that was lost.
#[derive(Clone, Copy)]
struct Loss {
    kill_at: Moment,
    killed: bool,
}

impl<'a, H: Hold> EventLoop<'a, H> {
    pub(super) fn new(
        signals: &'a Signals,
        waker: &'a Waker,
        alarm: &'a Alarm,
        terminal: Option<Terminal>,
        guardian: Guardian,
        launch: Launch,
        hold: &'a H,
    ) -> Self {
        Self {
            signals,
            waker,
            alarm,
            terminal,
            guardian,
            guarded: true,
            launch,
            hold,
            stopped: false,
            loss: None,
            reported: false,
            asked_to_end: false,
        }
    }

    pub(super) fn run(mut self, environment: &[(OsString, OsString)]) -> io::Result<CommandEnd> {
        let watched = self.watch(environment);
        if watched.is_err() {
            // The command must not run unsupervised. SIGKILL cannot be caught, so the wait below returns.
            self.signal_group(Signal::SIGKILL);
            waitid(self.leader(), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)?;
        }
        let ended = self.finish();
        watched.and(ended)
    }

    fn watch(&mut self, environment: &[(OsString, OsString)]) -> io::Result<()> {
        self.follow_hold()?;
        self.lend_terminal();
        self.launch.open_gate(environment)?;
        loop {
            let signal = self.signals.next()?;
            if self.has_ended()? {
                // The signal arrived too late for the command. Leave it for the supervisor's next wait.
                self.signals.put_back(signal);
                return Ok(());
            }
            if let Some(signal) = signal {
                self.handle_signal(signal)?;
                continue;
            }
            self.waker.clear();
            self.follow_hold()?;
            alarm::sleep(&[self.signals, self.waker, self.alarm])?;
        }
    }

    /// Queries the hold, then either extends the timers or stops the command.
    fn follow_hold(&mut self) -> io::Result<()> {
        let now = Moment::now();
        if self.loss.is_none() {
            match self.hold.status() {
                HoldStatus::Held { stop_at, kill_at } if now < stop_at => {
                    self.guardian.limit(kill_at);
                    return self.alarm.set(Some(next_check(now, stop_at)));
                }
                HoldStatus::Held { kill_at, .. } | HoldStatus::Lost { kill_at } => {
                    self.begin_stopping(kill_at);
                }
            }
        }
        if let Some(loss) = self.loss.as_mut().filter(|loss| !loss.killed) {
            if now < loss.kill_at {
                return self.alarm.set(Some(loss.kill_at));
            }
            loss.killed = true;
            self.stop(Signal::SIGKILL);
        }
        self.alarm.set(None)
    }

    fn begin_stopping(&mut self, kill_at: Moment) {
        self.loss = Some(Loss { kill_at, killed: false });
        self.guardian.limit(kill_at);
        self.stop(Signal::SIGTERM);
        if Moment::now() < kill_at {
            // A stopped command must be continued to handle SIGTERM. After `kill_at` it must not run again.
            self.continue_command();
        }
    }

    fn handle_signal(&mut self, signal: Signal) -> io::Result<()> {
        match signal {
            Signal::SIGCHLD => self.check_children(),
            Signal::SIGCONT => self.resume(),
            Signal::SIGTSTP if self.stopped => self.suspend(Signal::SIGTSTP),
            Signal::SIGTTOU => Ok(()),
            other => {
                self.asked_to_end |= TERMINATING.contains(&other);
                self.signal_group(other);
                if other != Signal::SIGWINCH
                    && let Some(processes) = unsignallable(self.group())
                {
                    print_error(format_args!(
                        "cannot forward {other} to {processes}: it runs as another user"
                    ));
                }
                Ok(())
            }
        }
    }

    fn check_children(&mut self) -> io::Result<()> {
        if self.guarded && !self.guardian.check()? {
            self.guarded = false;
            print_error(
                "the guardian process was killed too often; if lockkeeper is killed, COMMAND's children may survive",
            );
        }
        orphans::reap(&[self.launch.group(), self.guardian.id()]);
        let changes = WaitIdOptions::STOPPED | WaitIdOptions::CONTINUED | WaitIdOptions::NOHANG;
        while let Some(change) = wait(self.leader(), changes)? {
            self.stopped = change.stopped();
            let signal = change
                .stopping_signal()
                .and_then(|number| Signal::try_from(number).ok());
            if let Some(signal) = signal
                && self.loss.is_none()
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
    fn suspend(&mut self, signal: Signal) -> io::Result<()> {
        let group = self.group();
        let Some(terminal) = &mut self.terminal else {
            return Ok(());
        };
        let asks_for_terminal = matches!(signal, Signal::SIGTTIN | Signal::SIGTTOU);
        if asks_for_terminal {
            terminal.want();
            if terminal.is_ours() {
                self.lend_terminal();
                self.continue_command();
                return Ok(());
            }
        }
        terminal.take_back();
        // The lock is not renewed while the supervisor is stopped, so the whole group must stop.
        let _ = killpg(group, Signal::SIGSTOP);
        if self.signals.stop_ourselves()? {
            self.resume()
        } else {
            // No shell would continue the supervisor. Ignore Ctrl-Z, as the kernel does in this case.
            if signal == Signal::SIGTSTP {
                self.resume()?;
            }
            Ok(())
        }
    }

    /// Handles SIGCONT. Checks the lock before it continues the command, because renewal was stopped too.
    fn resume(&mut self) -> io::Result<()> {
        self.follow_hold()?;
        if self.loss.is_none() {
            self.lend_terminal();
            self.continue_command();
        }
        Ok(())
    }

    fn lend_terminal(&mut self) {
        let group = self.group();
        if let Some(terminal) = &mut self.terminal {
            terminal.lend(group);
        }
    }

    fn continue_command(&mut self) {
        self.signal_group(Signal::SIGCONT);
        self.stopped = false;
    }

    /// Signals the whole group. Callers that must report a failure use [`unsignallable`].
    fn signal_group(&self, signal: Signal) {
        let _ = killpg(self.group(), signal);
    }

    /// Stops the group because the hold was lost.
    fn stop(&mut self, signal: Signal) {
        self.signal_group(signal);
        if !self.reported
            && let Some(processes) = unsignallable(self.group())
        {
            self.reported = true;
            print_error(format_args!(
                "the lock was lost, but {processes} cannot be stopped: it runs as another user, and continues without the lock"
            ));
        }
    }

    fn has_ended(&self) -> io::Result<bool> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(wait(self.leader(), options)?.is_some())
    }

    /// Cleans up after the command has exited. Reaps it late, so that its group id cannot be reused meanwhile.
    fn finish(mut self) -> io::Result<CommandEnd> {
        // The guardian may have killed the command before the supervisor noticed the loss.
        let held = matches!(self.hold.status(), HoldStatus::Held { stop_at, .. } if Moment::now() < stop_at);
        let lost = self.loss.is_some() || !held;
        if lost {
            self.stop(Signal::SIGKILL);
        }
        let leader = self.leader();
        self.guardian.dismiss()?;
        let status = wait(leader, WaitIdOptions::EXITED)?;
        let termination = termination(self.launch.exec_error(), status);
        if let Some(terminal) = &mut self.terminal {
            terminal.take_back();
            if !matches!(termination, Termination::Exited(_)) {
                terminal.restore_modes();
            }
        }
        self.alarm.set(None)?;
        let from_keyboard = [Signal::SIGINT, Signal::SIGQUIT].map(|signal| signal as i32);
        let asked_to_end = self.asked_to_end
            || matches!(&termination, Termination::Signalled(signal) if from_keyboard.contains(signal));
        Ok(CommandEnd {
            termination,
            lost,
            asked_to_end,
        })
    }

    fn group(&self) -> Pid {
        Pid::from_raw(self.launch.group().as_raw_nonzero().get())
    }

    fn leader(&self) -> WaitId<'static> {
        WaitId::Pid(self.launch.group())
    }
}

fn termination(exec_error: Option<io::Error>, status: Option<WaitIdStatus>) -> Termination {
    if let Some(problem) = exec_error {
        return Termination::NotStarted(problem);
    }
    let code = status.as_ref().and_then(WaitIdStatus::exit_status);
    match status.as_ref().and_then(WaitIdStatus::terminating_signal) {
        Some(signal) => Termination::Signalled(signal),
        None => Termination::Exited(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)),
    }
}

fn wait(leader: WaitId<'static>, options: WaitIdOptions) -> io::Result<Option<WaitIdStatus>> {
    loop {
        match waitid(leader.clone(), options) {
            Err(Errno::INTR) => {}
            // A process that has exited has no stops to report.
            Err(Errno::CHILD) if !options.contains(WaitIdOptions::EXITED) => return Ok(None),
            other => return Ok(other?),
        }
    }
}
