//! The supervisor's event loop, which runs from the start of the command to the end of its last process.
//!
//! The loop sleeps until a signal arrives, a timer fires, or the holder thread reports a lost lock. It forwards signals
//! to the command, keeps the guardian's deadline up to date, and stops the command if the lock is lost. The *main
//! process* is the one that executes the command. When it has exited, the loop deals with any descendants that remain.

mod job_control;

use super::alarm;
use super::descendants::{self, Descendants, Strangers};
use super::ended::{CommandEnd, Termination};
use super::guardian::Guardian;
use super::hold::{Hold, HoldStatus, next_check};
use super::launch::Launch;
use super::moment::Moment;
use super::process::{Process, named};
use super::standby::Standby;
use super::terminal::Terminal;
use super::{Daemons, Supervisor};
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

/// How long the supervisor waits for the descendants of an exited main process before it tells the user why.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);

/// The time between SIGTERM and SIGKILL for the descendants of a main process that has ended by itself.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// How often SIGKILL is sent again. A process that was forked during one round survives until the next.
const KILL_INTERVAL: Duration = Duration::from_millis(50);

/// A running command and the state of its supervision.
pub(super) struct EventLoop<'a, H> {
    supervisor: &'a Supervisor,
    terminal: Option<Terminal>,
    guardian: Guardian,
    launch: Launch,
    strangers: Strangers,
    hold: &'a H,
    /// Whether the command is currently suspended, as by Ctrl-Z.
    stopped: bool,
    /// The processes that were stopped together with the supervisor.
    suspended: Vec<Process>,
    /// Whether the lock was lost, so that the command is being terminated.
    lost: bool,
    /// Whether the user has been warned of a process that keeps running without the lock.
    reported: bool,
    /// Whether the supervisor has received a terminating signal, and forwarded it.
    asked_to_end: bool,
    /// The status of the main process, once it has been reaped.
    reaped: Option<WaitIdStatus>,
    /// When to tell the user that the supervisor is waiting for the main process's descendants.
    explain_at: Option<Moment>,
    /// When all processes next get SIGKILL.
    kill_at: Option<Moment>,
}

impl<'a, H: Hold> EventLoop<'a, H> {
    pub(super) fn new(supervisor: &'a Supervisor, standby: Standby, hold: &'a H) -> Self {
        Self {
            supervisor,
            terminal: Terminal::controlling(),
            guardian: standby.guardian,
            launch: standby.launch,
            strangers: standby.strangers,
            hold,
            stopped: false,
            suspended: Vec::new(),
            lost: false,
            reported: false,
            asked_to_end: false,
            reaped: None,
            explain_at: None,
            kill_at: None,
        }
    }

    pub(super) fn run(mut self, environment: &[(OsString, OsString)], daemons: Daemons) -> io::Result<CommandEnd> {
        let watched = self.watch(environment, daemons);
        // If supervision has failed, kill the command, because it must not run unsupervised.
        while watched.is_err() && !self.descendants().have_ended() {
            self.descendants().signal(Signal::SIGKILL);
            std::thread::sleep(KILL_INTERVAL);
            descendants::reap(self.guardian.id().as_slice());
        }
        let ended = self.finish();
        watched.and(ended)
    }

    /// Starts the command, and supervises it until the lock may be released.
    fn watch(&mut self, environment: &[(OsString, OsString)], daemons: Daemons) -> io::Result<()> {
        self.follow_hold()?;
        self.lend_terminal();
        self.launch.open_gate(environment)?;
        self.supervise_until(Self::has_exited)?;
        self.reaped = wait(self.launch.leader(), WaitIdOptions::EXITED)?;
        let has_succeeded = self.reaped.as_ref().and_then(WaitIdStatus::exit_status) == Some(0);
        let may_leave_daemons = daemons == Daemons::Allowed && has_succeeded && !self.asked_to_end && !self.lost;
        if may_leave_daemons || self.descendants().have_ended() {
            return Ok(());
        }
        self.stop_remaining();
        self.supervise_until(|this| Ok(this.descendants().have_ended()))
    }

    /// Forwards signals and monitors the lock until `is_done` returns `true`.
    fn supervise_until(&mut self, is_done: fn(&Self) -> io::Result<bool>) -> io::Result<()> {
        let Supervisor {
            signals, waker, alarm, ..
        } = self.supervisor;
        loop {
            // Checked first, so that every signal that was sent before the end is still handled.
            let is_done = is_done(self)?;
            let signal = signals.next()?;
            if let Some(signal) = signal {
                self.handle_signal(signal)?;
            }
            // Handle only one signal in each round. Exiting orphans can cause an endless stream of SIGCHLD, so waiting
            // until no signal is pending could delay the check of the lock forever. Returning after a SIGCHLD misses no
            // terminating signal, because the kernel delivers those first.
            waker.clear();
            self.follow_hold()?;
            if is_done && matches!(signal, None | Some(Signal::SIGCHLD)) {
                return Ok(());
            }
            if signal.is_none() {
                self.reclaim_unused_terminal();
                alarm::sleep(&[signals, waker, alarm])?;
            }
        }
    }

    /// Begins to stop the processes that have outlived the main one.
    fn stop_remaining(&mut self) {
        let now = Moment::now();
        if self.lost {
            return self.kill_by(now);
        }
        self.explain_at = Some(now.after(EXPLAIN_AFTER));
        if self.asked_to_end {
            // The remaining processes have already got the user's signal, and may take as long as they need.
            return;
        }
        let has_terminal = self.terminal.as_ref().is_some_and(Terminal::is_lent);
        if let Some(signal) = self.keyboard_signal().filter(|_| has_terminal) {
            self.reclaim_unused_terminal();
            // The terminal has sent the signal of Ctrl-C or Ctrl-\ only to the command's group. Send it to the rest.
            let processes = self.descendants().list();
            let outside = processes.iter().filter(|process| process.group != self.group());
            outside.for_each(|process| process.signal(signal));
        } else {
            self.ask_to_end(Signal::SIGTERM);
            self.kill_by(now.after(GRACE_PERIOD));
        }
    }

    /// Checks the lock, and acts on the result.
    ///
    /// While the lock is held, this updates the guardian's deadline. Once it is lost, this begins to stop the command.
    /// It also sends SIGKILL or explains the wait if that is due, and sets the timer for the next check.
    fn follow_hold(&mut self) -> io::Result<()> {
        let (now, mut check_at) = (Moment::now(), None);
        if !self.lost {
            match self.hold.status() {
                HoldStatus::Held { stop_at, kill_at } if now < stop_at => {
                    self.guardian.set_deadline(kill_at);
                    check_at = Some(next_check(now, stop_at));
                }
                HoldStatus::Held { kill_at, .. } | HoldStatus::Lost { kill_at } => self.begin_stopping(kill_at),
            }
        }
        if self.kill_at.is_some_and(|due| due <= now) {
            let processes = self.descendants().signal(Signal::SIGKILL);
            self.report_unstoppable(&processes);
            self.kill_at = Some(Moment::now().after(KILL_INTERVAL));
        }
        if self.explain_at.take_if(|due| *due <= now).is_some() {
            self.explain_wait();
        }
        let timers = [check_at, self.kill_at, self.explain_at];
        self.supervisor.alarm.set(timers.into_iter().flatten().min())
    }

    /// Stops the command because the hold was lost.
    fn begin_stopping(&mut self, kill_at: Moment) {
        (self.lost, self.explain_at) = (true, None);
        self.guardian.set_deadline(kill_at);
        self.kill_by(kill_at);
        let processes = self.descendants().signal(Signal::SIGTERM);
        self.continue_stopped(&processes);
        self.report_unstoppable(&processes);
    }

    fn kill_by(&mut self, moment: Moment) {
        self.kill_at = Some(self.kill_at.map_or(moment, |earlier| earlier.min(moment)));
    }

    fn handle_signal(&mut self, signal: Signal) -> io::Result<()> {
        match signal {
            Signal::SIGCHLD => self.check_children()?,
            Signal::SIGCONT => self.resume()?,
            Signal::SIGTSTP if self.stopped => self.suspend(Signal::SIGTSTP)?,
            Signal::SIGTTOU => {}
            stop if TERMINATING.contains(&stop) => {
                self.asked_to_end = true;
                self.ask_to_end(stop);
            }
            other => self.forward_to_group(other),
        }
        Ok(())
    }

    /// Sends a stop signal to all processes.
    fn ask_to_end(&mut self, signal: Signal) {
        let processes = self.descendants().signal(signal);
        if !self.lost {
            self.continue_stopped(&processes);
        }
        if let Some(processes) = self.descendants().unsignallable(&processes) {
            print_error(format_args!(
                "cannot send {signal} to {processes}: it runs as another user; waiting for it to exit"
            ));
        }
    }

    /// Forwards a signal whose meaning is up to the command, such as SIGUSR1.
    ///
    /// Only the command's group gets it. Descendants in other groups may not expect the signal, and would die of it.
    fn forward_to_group(&self, signal: Signal) {
        self.signal_group(signal);
        if signal != Signal::SIGWINCH {
            let mut members = self.descendants().list();
            members.retain(|process| process.group == self.group());
            if let Some(processes) = self.descendants().unsignallable(&members) {
                print_error(format_args!(
                    "cannot send {signal} to {processes}: it runs as another user"
                ));
            }
        }
    }

    /// Continues the suspended ones among `processes`, so that they can handle the terminating signal that they were
    /// sent.
    ///
    /// After `kill_at` they stay suspended, because they must not run again.
    fn continue_stopped(&mut self, processes: &[Process]) {
        if self.kill_at.is_none_or(|due| Moment::now() < due) {
            let stopped = processes.iter().rev().filter(|process| process.is_stopped());
            stopped.for_each(|process| process.signal(Signal::SIGCONT));
            self.stopped = false;
        }
    }

    /// Signals the command's group, unless its id may have been reused.
    fn signal_group(&self, signal: Signal) {
        if self.has_group() {
            let _ = killpg(self.group(), signal);
        }
    }

    /// Warns once if one of the `processes` runs on after the hold was lost.
    fn report_unstoppable(&mut self, processes: &[Process]) {
        if self.lost
            && !self.reported
            && let Some(processes) = self.descendants().unsignallable(processes)
        {
            self.reported = true;
            print_error(format_args!(
                "the lock was lost, but {processes} cannot be stopped: it runs as another user, and continues without the lock"
            ));
        }
    }

    /// Tells the user why the CLI is still running although the main process has exited.
    fn explain_wait(&self) {
        let processes = self.descendants().list();
        let running = named(processes.iter().filter(|process| !process.is_zombie()));
        print_error(format_args!(
            "COMMAND has exited; holding the lock until its descendants have exited too{}",
            running.map(|running| format!(": {running}")).unwrap_or_default()
        ));
    }

    /// Handles SIGCHLD: restarts a dead guardian, reaps exited orphans, and checks whether the command was suspended.
    fn check_children(&mut self) -> io::Result<()> {
        if self.guardian.id().is_some() && !self.guardian.check()? {
            print_error(
                "the guardian process was killed too often; if lockkeeper is killed, COMMAND's children may survive",
            );
        }
        let main = self.reaped.is_none().then(|| self.group());
        descendants::reap(&Vec::from_iter(main.into_iter().chain(self.guardian.id())));
        self.follow_stops()
    }

    /// Whether the main process has exited. This does not reap the process, so its id cannot be reused yet.
    fn has_exited(&self) -> io::Result<bool> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(wait(self.launch.leader(), options)?.is_some())
    }

    /// The signal of Ctrl-C or Ctrl-\, if the main process has died of it.
    fn keyboard_signal(&self) -> Option<Signal> {
        let cause = Signal::try_from(self.reaped?.terminating_signal()?).ok()?;
        matches!(cause, Signal::SIGINT | Signal::SIGQUIT).then_some(cause)
    }

    /// Cleans up after the command has ended.
    fn finish(mut self) -> io::Result<CommandEnd> {
        let asked_to_end = self.asked_to_end || self.keyboard_signal().is_some();
        self.guardian.dismiss()?;
        let termination = termination(self.launch.exec_error(), self.reaped);
        if let Some(terminal) = &mut self.terminal {
            terminal.take_back();
            if !matches!(termination, Termination::Exited(_)) {
                terminal.restore_modes();
            }
        }
        self.supervisor.alarm.set(None)?;
        Ok(CommandEnd {
            termination,
            lost: self.lost,
            asked_to_end,
        })
    }

    fn descendants(&self) -> Descendants<'_> {
        Descendants {
            strangers: &self.strangers,
            guardian: self.guardian.id(),
        }
    }

    /// The id of the main process and of its group.
    fn group(&self) -> Pid {
        self.launch.identity().id
    }

    /// Whether the id of the command's group is certain to still mean that group.
    ///
    /// The kernel cannot reuse the id while the group has a member that the supervisor has not reaped.
    fn has_group(&self) -> bool {
        self.reaped.is_none() || self.descendants().groups().contains(&self.group())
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
