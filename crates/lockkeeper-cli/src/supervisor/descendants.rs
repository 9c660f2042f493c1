//! Finds and kills the descendants of a process, in any group or session.
//!
//! When a process exits, its children become orphans, which `init` would normally adopt. The guardian and the
//! supervisor register as *subreapers*, so that the nearer of them adopts these instead. So no process of the command
//! can leave their tree, and all have ended once no child is left.

use super::process::{Identity, Process};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid};
use rustix::process::{WaitId, WaitIdOptions, set_child_subreaper, waitid};
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use std::{fs, io, thread};

/// The longest pause between two rounds of SIGKILL. Only a process that cannot be killed needs many rounds.
const MAX_KILL_INTERVAL: Duration = Duration::from_millis(100);

/// Makes orphans the children of this process, which can then wait for them.
pub(super) fn adopt_orphans() -> io::Result<()> {
    set_child_subreaper(Some(rustix::process::getpid())).map_err(|error| {
        io::Error::other(format!(
            "cannot supervise a command, because prctl(PR_SET_CHILD_SUBREAPER) failed: {error}; under an emulator \
             such as QEMU, use a lockkeeper that is built for this machine's processor"
        ))
    })
}

/// Reaps every child that has exited, except the `guardian`, whose status and id are still needed.
pub(super) fn reap_except(guardian: Option<Pid>) {
    let others = child_ids(getpid()).into_iter().filter(|child| Some(*child) != guardian);
    for child in others.filter_map(|child| rustix::process::Pid::from_raw(child.as_raw())) {
        let _ = waitid(WaitId::Pid(child), WaitIdOptions::EXITED | WaitIdOptions::NOHANG);
    }
}

/// The children of the guardian or the supervisor, zombies included.
pub(super) fn children(parent: Pid) -> Vec<Process> {
    child_ids(parent).into_iter().map(Process::read_or_hidden).collect()
}

fn child_ids(parent: Pid) -> Vec<Pid> {
    // This file also lists children that the mount option `hidepid` hides in `/proc`. Some kernels lack the file.
    if let Ok(list) = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")) {
        let ids = list.split_ascii_whitespace().filter_map(|id| id.parse().ok());
        return ids.map(Pid::from_raw).collect();
    }

    let children = Process::all().into_iter().filter(|process| process.parent == parent);
    children.map(|child| child.identity.id).collect()
}

/// The `roots` and all their descendants but the `spared`, with parents before their children.
pub(super) fn trees(spared: &Spared, roots: impl FnOnce() -> Vec<Process>) -> Vec<Process> {
    let processes = Process::all();
    // Read the roots last, so that they include the orphans that were adopted during the search.
    let mut found = roots();
    let roots: HashSet<Identity> = found.iter().map(|root| root.identity).collect();

    let mut children_of = HashMap::<Pid, Vec<Process>>::new();
    for process in processes
        .into_iter()
        .filter(|process| !roots.contains(&process.identity) && !spared.contains(process))
    {
        children_of.entry(process.parent).or_default().push(process);
    }

    let mut next = 0;
    while let Some(parent) = found.get(next).map(|process| process.identity) {
        let children = children_of.remove(&parent.id).unwrap_or_default().into_iter();
        // A process that is older than its supposed parent is the child of an earlier process with the same id.
        found.extend(children.filter(|child| child.identity.started >= parent.started));
        next += 1;
    }
    found
}

/// Kills all descendants of this process except the `spared`, and waits until they are gone.
pub(super) fn kill_all(spared: &Spared) {
    let roots = || {
        let mut roots = child_ids(getpid());
        roots.retain(|child| !spared.contains_id(*child));
        roots
    };

    let mut pause = Duration::from_micros(100);
    loop {
        reap_except(None);
        let children = roots();
        if children.is_empty() {
            return;
        }

        // The children go first, because a process that keeps forking and exiting outruns a search of `/proc`.
        for child in children.into_iter().rev() {
            let _ = kill(child, Signal::SIGKILL);
        }
        for process in trees(spared, || roots().into_iter().map(Process::read_or_hidden).collect()) {
            process.signal(Signal::SIGKILL);
        }

        thread::sleep(pause);
        pause = MAX_KILL_INTERVAL.min(pause + pause / 4);
    }
}

/// Descendants that the lock does not cover, each with all that is below it. They get no signal.
#[derive(Debug, Default)]
pub(super) struct Spared(HashSet<Identity>);

impl Spared {
    /// The *strangers*: all descendants of this process that are outside the tree of the `guardian`.
    ///
    /// For example, a start script may launch a reader for its log, and then end with `exec lockkeeper`.
    pub(super) fn strangers(guardian: Option<Pid>) -> Self {
        let mut roots = children(getpid());
        roots.retain(|child| Some(child.identity.id) != guardian);
        if roots.is_empty() {
            return Self::default();
        }
        let found = trees(&Self::default(), || roots);
        Self(found.iter().map(|process| process.identity).collect())
    }

    pub(super) fn insert(&mut self, process: Identity) {
        self.0.insert(process);
    }

    pub(super) fn extend(&mut self, others: &Self) {
        self.0.extend(&others.0);
    }

    pub(super) fn contains(&self, process: &Process) -> bool {
        self.0.contains(&process.identity)
    }

    /// Those that have not exited, in the order of their ids.
    pub(super) fn running(&self) -> Vec<Process> {
        let mut running: Vec<_> = self.0.iter().filter_map(|known| Process::read(known.id)).collect();
        running.retain(|process| self.contains(process) && !process.is_zombie());
        running.sort_by_key(|process| process.identity.id);
        running
    }

    fn contains_id(&self, id: Pid) -> bool {
        !self.0.is_empty() && self.contains(&Process::read_or_hidden(id))
    }
}
