//! Tells daemons from background work, among the processes that a successful command has left behind.
//!
//! `run` keeps the lock for work, as after `sh -c 'work &'`. It lets a daemon go, with all that is below it. A process
//! counts as one if it has prepared to outlive the terminal, which it may do a while after the command's end. It stays
//! one, even if it later installs a handler for SIGHUP, or the lock is lost.

use super::launch::Launch;
use super::moment::Moment;
use super::process::{Process, named};
use crate::output::print_error;
use nix::sys::signal::Signal;
use nix::unistd::getsid;
use std::time::Duration;

/// The time from the end of the main process until the user learns why the CLI is still running.
const EXPLAIN_AFTER: Duration = Duration::from_millis(500);

/// The pause between two looks is a tenth of the time waited so far, within these bounds.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Watches the adopted processes after the main process has exited with 0.
pub(super) struct Daemons {
    /// If the CLI ignores SIGHUP, every process has inherited that, so it is no sign of a daemon.
    is_sighup_inherited: bool,
    main_ended_at: Option<Moment>,
    has_explained: bool,
}

impl Daemons {
    pub(super) fn new(is_sighup_inherited: bool) -> Self {
        Self {
            is_sighup_inherited,
            main_ended_at: None,
            has_explained: false,
        }
    }

    /// Lets go of the adopted processes that have become daemons. Returns when to look again.
    pub(super) fn let_go(&mut self, launch: &mut Launch, now: Moment) -> Moment {
        let (daemons, work): (Vec<_>, Vec<_>) = (launch.roots().into_iter()).partition(|root| self.is_daemon(root));
        for daemon in &daemons {
            launch.let_go(daemon);
        }

        let waited = self.main_ended_at.get_or_insert(now).until(now);
        if waited >= EXPLAIN_AFTER
            && !self.has_explained
            && let Some(processes) = named(work.iter())
        {
            self.has_explained = true;
            print_error(format_args!(
                "COMMAND has exited; holding the lock until its background work has exited too: {processes}; to leave \
                 a daemon running, start it with setsid -f and redirect its output; if a tool such as git or ssh \
                 starts it, put setsid -w before COMMAND, but then work after & also runs on without the lock"
            ));
        }
        now.after((waited / 10).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL))
    }

    fn is_daemon(&self, process: &Process) -> bool {
        let has_left_session = || getsid(Some(process.identity.id)).is_ok_and(|session| Ok(session) != getsid(None));
        let outlives_hangup = !self.is_sighup_inherited && process.ignores(Signal::SIGHUP);
        !process.is_zombie() && (outlives_hangup || has_left_session())
    }
}
