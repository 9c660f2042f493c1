//! Tells daemons from background work, among the processes that a successful command has left behind.
//!
//! `run` keeps the lock for work, as after `sh -c 'work &'`. It lets a daemon go, with all that is below it. A process
//! counts as one if it has prepared to outlive the terminal, which it may do a while after the command's end.

use super::moment::Moment;
use super::process::{Identity, Process, named};
use crate::output::print_error;
use nix::sys::signal::Signal;
use nix::unistd::getsid;
use std::collections::HashSet;
use std::time::Duration;

/// The time from the end of the main process until the user learns why the CLI is still running.
const EXPLAIN_AFTER: Duration = Duration::from_millis(500);

/// The pause between two looks is a tenth of the time waited so far, within these bounds.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What `run` does about the processes that are left.
pub(super) enum Leftovers {
    /// All are daemons, so the lock may be released.
    LetGo,
    /// Look again at this moment.
    Awaited(Moment),
}

/// Watches the adopted processes after the main process has exited with 0.
pub(super) struct Daemons {
    /// If the CLI ignores SIGHUP, every process has inherited that, so it is no sign of a daemon.
    is_sighup_inherited: bool,
    /// A program under `nohup` stays a daemon if it later installs a handler.
    known: HashSet<Identity>,
    main_ended_at: Option<Moment>,
    has_explained: bool,
}

impl Daemons {
    pub(super) fn new(is_sighup_inherited: bool) -> Self {
        Self {
            is_sighup_inherited,
            known: HashSet::new(),
            main_ended_at: None,
            has_explained: false,
        }
    }

    /// Whether [`look_at`](Self::look_at) has found this process to be a daemon.
    pub(super) fn contains(&self, process: &Process) -> bool {
        self.known.contains(&process.identity)
    }

    /// Decides whether the lock is still needed. If no process is left, the guardian's exit ends the wait.
    pub(super) fn look_at(&mut self, adopted: &[Process], now: Moment) -> Leftovers {
        let (daemons, work): (Vec<_>, Vec<_>) = adopted.iter().partition(|process| self.is_daemon(process));
        self.known = daemons.iter().map(|daemon| daemon.identity).collect();
        if work.is_empty() && !daemons.is_empty() {
            return Leftovers::LetGo;
        }

        let waited = self.main_ended_at.get_or_insert(now).until(now);
        if waited >= EXPLAIN_AFTER
            && !self.has_explained
            && let Some(processes) = named(work.into_iter())
        {
            self.has_explained = true;
            print_error(format_args!(
                "COMMAND has exited; holding the lock until its background work has exited too: {processes}; to leave \
                 a daemon running, start it with setsid -f and redirect its output"
            ));
        }
        Leftovers::Awaited(now.after((waited / 10).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)))
    }

    fn is_daemon(&self, process: &Process) -> bool {
        let has_left_session = || getsid(Some(process.identity.id)).is_ok_and(|session| Ok(session) != getsid(None));
        let outlives_hangup = !self.is_sighup_inherited && process.ignores(Signal::SIGHUP);
        // A zombie's children may have been adopted after the list was read.
        !process.is_zombie() && (self.contains(process) || outlives_hangup || has_left_session())
    }
}
