//! Adopts and reaps the command's descendants whose parents have exited.

use super::permission::processes;
use rustix::process::{Pid, WaitId, WaitIdOptions, getpid, set_child_subreaper, waitid};
use std::io;

/// Makes orphans the children of this process, which can then wait for them.
pub(super) fn adopt() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// Reaps every child that has exited, except the `supervised` ones, whose status and id are still needed.
pub(super) fn reap(supervised: &[Pid]) {
    let exited = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
    if !matches!(waitid(WaitId::All, exited | WaitIdOptions::NOWAIT), Ok(Some(_))) {
        return;
    }
    // A wait for any child cannot skip the supervised ones. A wait for a process that is no child only fails.
    for process in processes().filter_map(Pid::from_raw) {
        if !supervised.contains(&process) {
            let _ = waitid(WaitId::Pid(process), exited);
        }
    }
}
