//! Stops the processes that outlive the command's main process.
//!
//! A service must stop its own workers: Celery, for example, loses a task whose worker gets SIGTERM. So a process gets
//! a signal only once its parent is gone and the guardian has *adopted* it. It gets only one, because many programs
//! take a second as an order to abort.

use super::moment::Moment;
use super::process::{Identity, Process, named};
use super::signals::Received;
use crate::output::print_error;
use nix::sys::signal::Signal;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// The time before an adopted process gets its signal. It lets `tee` write its last lines, and a service that is just
/// starting install its handlers.
const SIGNAL_DELAY: Duration = Duration::from_millis(500);

/// How often to look for adopted processes. The kernel does not announce an adoption.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time from the end of the main process until the user learns why the CLI is still running.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);

/// The time from the end of the main process to SIGKILL, if no stop was requested.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Decides which adopted process gets which signal, and when.
#[derive(Default)]
pub(super) struct Adopted {
    /// The signal of the latest stop request.
    requested: Option<Signal>,
    /// The processes that have had their signal since that request.
    signalled: HashSet<Identity>,
    first_seen: HashMap<Identity, Moment>,
    main_ended_at: Option<Moment>,
    has_explained: bool,
}

impl Adopted {
    /// Notes a stop request, and which of the command's `processes` have got it from the keyboard.
    pub(super) fn request(&mut self, request: Received, processes: &[Process]) {
        self.requested = Some(request.signal);
        self.signalled = processes
            .iter()
            .filter(|process| request.has_reached(process) && !process.ignores(request.signal))
            .map(|process| process.identity)
            .collect();
    }

    /// Sends the signals that are due. Call this when the main process has ended, and again at the returned moment.
    pub(super) fn stop(&mut self, adopted: &[Process], now: Moment) -> Moment {
        let mut due = Vec::new();
        for process in adopted {
            let first_seen = self.first_seen.entry(process.identity).or_insert(now);
            if first_seen.until(now) >= SIGNAL_DELAY && self.signalled.insert(process.identity) {
                due.push(process);
            }
        }

        for process in &due {
            let requested = self.requested.filter(|signal| !process.ignores(*signal));
            process.signal_or_warn(requested.unwrap_or(Signal::SIGTERM));
            process.resume_if_suspended();
        }
        if self.requested.is_none()
            && let Some(processes) = named(due.into_iter())
        {
            print_error(format_args!("stopping {processes}, which COMMAND has left behind"));
        }

        if self.main_ended_at.get_or_insert(now).until(now) >= EXPLAIN_AFTER
            && !self.has_explained
            && let Some(processes) = named(adopted.iter())
        {
            self.has_explained = true;
            print_error(format_args!(
                "COMMAND has exited; holding the lock until its descendants have exited too: {processes}"
            ));
        }

        now.after(POLL_INTERVAL)
    }

    /// Whether all remaining processes must be killed.
    pub(super) fn is_overdue(&self, now: Moment) -> bool {
        self.requested.is_none() && self.main_ended_at.is_some_and(|end| end.until(now) >= GRACE_PERIOD)
    }
}
