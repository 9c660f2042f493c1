//! The supervisor's event loop, from the start of the command to its end.

use super::alarm::{self, Alarm};
use super::ended::{CommandEnd, Termination};
use super::guardian::Guardian;
use super::hold::{Hold, HoldStatus, next_check};
use super::launch::Launch;
use super::moment::Moment;
use super::orphans;
use super::permission::unsignallable;
use super::signals::{FORWARDED, Signals};
use super::terminal::Terminal;
use super::waker::Waker;
use crate::output::print_error;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use rustix::io::Errno;
use rustix::process::{WaitId, WaitIdOptions, WaitIdStatus, waitid};
use std::ffi::OsString;
use std::io;
use std::time::Duration;

/// The signals that ask a program to terminate.
const TERMINATING: [Signal; 4] = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM];

/// How long the wait for the rest of the command's group lasts before it is reported.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);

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
    /// The status of the command, if it was reaped so that the rest of its group can be awaited.
    reaped: Option<WaitIdStatus>,
    /// When that wait is reported.
    explain_at: Option<Moment>,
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
            reaped: None,
            explain_at: None,
        }
    }

    pub(super) fn run(mut self, environment: &[(OsString, OsString)]) -> io::Result<CommandEnd> {
        let watched = self.watch(environment);
        if watched.is_err() {
            // The command must not run unsupervised. SIGKILL cannot be caught, so the wait for its exit returns.
            self.signal_group(Signal::SIGKILL);
        }
        let ended = self.finish();
        watched.and(ended)
    }

    fn watch(&mut self, environment: &[(OsString, OsString)]) -> io::Result<()> {
        self.follow_hold()?;
        self.lend_terminal();
        self.launch.open_gate(environment)?;
        self.supervise_until(Self::has_exited)?;
        if self.loss.is_none() && self.was_signalled()? {
            // A shell dies of a signal at once, while the program that it has started may still be working.
            self.reaped = wait(self.leader(), WaitIdOptions::EXITED)?;
            self.explain_at = Some(Moment::now().after(EXPLAIN_AFTER));
            self.supervise_until(Self::is_group_empty)?;
        }
        Ok(())
    }

    /// Forwards signals and follows the hold until `is_done`.
    fn supervise_until(&mut self, is_done: fn(&Self) -> io::Result<bool>) -> io::Result<()> {
        loop {
            // Checked first, so that every signal that was sent before the end is still handled.
            let is_done = is_done(self)?;
            if let Some(signal) = self.signals.next()? {
                self.handle_signal(signal)?;
                continue;
            }
            if is_done {
                return Ok(());
            }
            self.explain_wait();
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
                    let check = next_check(now, stop_at);
                    return self
                        .alarm
                        .set(Some(self.explain_at.map_or(check, |due| due.min(check))));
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

    /// Says why the program has outlived its command, once that is due.
    fn explain_wait(&mut self) {
        if self.explain_at.take_if(|due| *due <= Moment::now()).is_some() {
            let group = self.group();
            print_error(format_args!(
                "COMMAND has exited; holding the lock until the rest of its process group {group} has exited too"
            ));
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
        let supervised = self.reaped.map_or(self.leader(), |_| self.members());
        while let Some(change) = wait(supervised.clone(), changes)? {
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

    /// The command's status, if it has exited. It stays a zombie.
    fn exit_status(&self) -> io::Result<Option<WaitIdStatus>> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        wait(self.leader(), options)
    }

    fn has_exited(&self) -> io::Result<bool> {
        Ok(self.exit_status()?.is_some())
    }

    /// Whether the command was asked to end, or has died of a signal such as Ctrl-C. Otherwise it has ended by itself.
    fn was_signalled(&self) -> io::Result<bool> {
        let cause = self.exit_status()?.as_ref().and_then(WaitIdStatus::terminating_signal);
        Ok(self.asked_to_end || FORWARDED.iter().any(|signal| Some(*signal as i32) == cause))
    }

    /// Reaps the members of the group that have exited, and returns whether none is left.
    ///
    /// The supervisor adopts orphans, so each member is its child or descends from one.
    fn is_group_empty(&self) -> io::Result<bool> {
        loop {
            match waitid(self.members(), WaitIdOptions::EXITED | WaitIdOptions::NOHANG) {
                Ok(Some(_)) => {}
                Ok(None) => return Ok(false),
                Err(Errno::CHILD) => return Ok(true),
                Err(problem) => return Err(problem.into()),
            }
        }
    }

    /// Cleans up after the command has ended. Reaps it late, so that its group id cannot be reused meanwhile.
    fn finish(mut self) -> io::Result<CommandEnd> {
        // The guardian may have killed the command before the supervisor noticed the loss.
        let held = matches!(self.hold.status(), HoldStatus::Held { stop_at, .. } if Moment::now() < stop_at);
        let lost = self.loss.is_some() || !held;
        if lost {
            self.stop(Signal::SIGKILL);
        }
        let leader = self.leader();
        self.guardian.dismiss()?;
        let status = match self.reaped {
            None => wait(leader, WaitIdOptions::EXITED)?,
            reaped => reaped,
        };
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

    fn members(&self) -> WaitId<'static> {
        WaitId::Pgid(Some(self.launch.group()))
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

fn wait(children: WaitId<'static>, options: WaitIdOptions) -> io::Result<Option<WaitIdStatus>> {
    loop {
        match waitid(children.clone(), options) {
            Err(Errno::INTR) => {}
            // A process that has exited has no stops to report.
            Err(Errno::CHILD) if !options.contains(WaitIdOptions::EXITED) => return Ok(None),
            other => return Ok(other?),
        }
    }
}
