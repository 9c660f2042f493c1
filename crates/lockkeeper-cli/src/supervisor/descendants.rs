//! Finds and signals all processes of a command: its main process and every descendant, in any group or session.
//!
//! When a process exits, its children become orphans, which `init` would normally adopt. The supervisor registers as a
//! *subreaper*, so that it adopts them instead. Each process of the command is therefore a child of the supervisor, or
//! descends from one. All have ended once the supervisor has no such child left.

use super::process::{Identity, Process, named, trees};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgid, getpgrp, getpid};
use rustix::process::{WaitId, WaitIdOptions, set_child_subreaper, waitid};
use std::collections::HashSet;
use std::{fs, io};

/// Makes orphans the children of this process, which can then wait for them.
pub(super) fn adopt_orphans() -> io::Result<()> {
    Ok(set_child_subreaper(Some(rustix::process::getpid()))?)
}

/// Reaps every child that has exited, except the `supervised` ones, whose status and id are still needed.
pub(super) fn reap(supervised: &[Pid]) {
    let others = children().into_iter().filter(|child| !supervised.contains(child));
    for child in others.filter_map(|child| rustix::process::Pid::from_raw(child.as_raw())) {
        let _ = waitid(WaitId::Pid(child), WaitIdOptions::EXITED | WaitIdOptions::NOHANG);
    }
}

/// The children of this process, zombies included. Their ids cannot be reused until they are reaped.
fn children() -> Vec<Pid> {
    let own = getpid();
    // This file also lists children that the mount option `hidepid` hides in `/proc`. Some kernels lack the file.
    if let Ok(list) = fs::read_to_string(format!("/proc/{own}/task/{own}/children")) {
        let ids = list.split_ascii_whitespace().filter_map(|id| id.parse().ok());
        return ids.map(Pid::from_raw).collect();
    }
    let children = Process::all().into_iter().filter(|process| process.parent == own);
    children.map(|child| child.identity.id).collect()
}

/// The processes that descended from the supervisor before the command started, and so are not the command's.
///
/// For example, a start script may launch a reader for its log, and then end with `exec lockkeeper`. That reader is
/// then the supervisor's child, but the supervisor must neither signal it nor wait for it.
#[derive(Debug)]
pub(super) struct Strangers(HashSet<Identity>);

impl Strangers {
    pub(super) fn find() -> Self {
        let children = children();
        let processes = if children.is_empty() {
            Vec::new()
        } else {
            Process::all()
        };
        let found = trees(processes, |process| children.contains(&process.identity.id));
        Self(found.iter().map(|process| process.identity).collect())
    }

    fn contains(&self, id: Pid) -> bool {
        !self.0.is_empty() && Process::read(id).is_some_and(|process| self.0.contains(&process.identity))
    }
}

/// A view of the command's processes. Each call looks them up anew.
pub(super) struct Descendants<'a> {
    pub(super) strangers: &'a Strangers,
    pub(super) guardian: Option<Pid>,
}

impl Descendants<'_> {
    /// Whether all of the command's processes have exited and were reaped.
    ///
    /// This checks only the supervisor's own children. A search of `/proc` could miss a process that forks and exits
    /// during the search. Among the children, such a process stays visible as a zombie until it is reaped.
    pub(super) fn have_ended(&self) -> bool {
        self.roots().is_empty()
    }

    /// Lists the command's processes that are visible in `/proc`, with parents before their children.
    pub(super) fn list(&self) -> Vec<Process> {
        let processes = Process::all();
        // Read the roots last, so that they include the orphans that were adopted during the search.
        let roots = HashSet::<Pid>::from_iter(self.roots());
        trees(processes, |process| roots.contains(&process.identity.id))
    }

    /// Sends the signal once to each of the command's processes. Returns the visible ones, in their state before the
    /// signal.
    pub(super) fn signal(&self, signal: Signal) -> Vec<Process> {
        let processes = self.list();
        // Unlike a signal to each member, a signal to a group also reaches a child that is just being forked.
        let groups = self.groups();
        for group in &groups {
            let _ = killpg(*group, signal);
        }
        for process in &processes {
            if !getpgid(Some(process.identity.id)).is_ok_and(|group| groups.contains(&group)) {
                process.signal(signal);
            }
        }
        processes
    }

    /// The process groups of the command's main process and of the adopted orphans.
    ///
    /// These groups are safe to signal, because a group's id cannot be reused until the supervisor has reaped its
    /// member.
    pub(super) fn groups(&self) -> HashSet<Pid> {
        let groups = self.roots().into_iter().filter_map(|root| getpgid(Some(root)).ok());
        // The id is 0 for a group outside of this pid namespace.
        groups
            .filter(|group| *group != getpgrp() && group.as_raw() > 1)
            .collect()
    }

    /// Names those of the `processes` that run as another user, and so cannot be signalled.
    pub(super) fn unsignallable(&self, processes: &[Process]) -> Option<String> {
        named(processes.iter().filter(|process| process.is_unsignallable())).or_else(|| {
            let is_hidden = |root: &Pid| kill(*root, None) == Err(Errno::EPERM) && Process::read(*root).is_none();
            self.roots()
                .into_iter()
                .find(is_hidden)
                .map(|root| format!("process {root}"))
        })
    }

    /// The main process and the adopted orphans.
    fn roots(&self) -> Vec<Pid> {
        let mut roots = children();
        roots.retain(|child| Some(*child) != self.guardian && !self.strangers.contains(*child));
        roots
    }
}
