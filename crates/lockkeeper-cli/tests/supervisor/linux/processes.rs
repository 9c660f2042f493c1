//! Helpers that inspect processes through `/proc`.

use nix::unistd::{Pid, getsid};
use std::fs;
use std::time::Duration;

/// Long enough for a busy machine; a test that waits this long has failed.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// Polls until the condition holds. Panics on a timeout.
#[track_caller]
pub(crate) fn wait_for(what: &str, seen: impl FnMut() -> bool) {
    lockkeeper_testkit::block_until(what, TIMEOUT, seen);
}

/// The state letter and the parent.
fn status(process: i32) -> Option<(char, i32)> {
    let line = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let mut fields = line.rsplit_once(')')?.1.split_whitespace();
    Some((fields.next()?.chars().next()?, fields.next()?.parse().ok()?))
}

pub(crate) fn parent(process: i32) -> i32 {
    status(process).expect("the process exists").1
}

/// Whether the process exists and is not a zombie.
pub(crate) fn is_running(process: i32) -> bool {
    status(process).is_some_and(|(state, _)| !matches!(state, 'Z' | 'X'))
}

/// Whether the process has exited and was reaped.
pub(crate) fn is_reaped(process: i32) -> bool {
    status(process).is_none()
}

/// Whether it is stopped.
pub(crate) fn is_stopped(process: i32) -> bool {
    status(process).is_some_and(|(state, _)| state == 'T')
}

/// Whether the process has exited and was not reaped.
pub(crate) fn is_zombie(process: i32) -> bool {
    status(process).is_some_and(|(state, _)| state == 'Z')
}

fn all() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").expect("/proc").flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn session(process: i32) -> Option<i32> {
    let session = getsid(Some(Pid::from_raw(process))).ok()?;
    Some(session.as_raw())
}

/// All processes of a session, its leader too.
pub(crate) fn session_members(leader: u32) -> Vec<i32> {
    let leader = i32::try_from(leader).ok();
    all().filter(|process| session(*process) == leader).collect()
}

/// All children, zombies too.
pub(crate) fn children(parent: i32) -> Vec<i32> {
    all()
        .filter(|process| status(*process).is_some_and(|(_, its)| its == parent))
        .collect()
}

/// The supervisor's guardian, once it has started its own session.
pub(crate) fn guardian(supervisor: i32) -> Option<i32> {
    children(supervisor).into_iter().find(|process| {
        let words = fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
        let leads_session = session(*process) == Some(*process);
        leads_session && words.split(|byte| *byte == 0).any(|word| word == b"__guardian")
    })
}
