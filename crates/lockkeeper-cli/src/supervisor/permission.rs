//! Finds processes that cannot be signalled because they run as another user.

use nix::errno::Errno;
use nix::sys::signal::{kill, killpg};
use nix::unistd::Pid;
use std::fs;

/// Names the processes of a group that cannot be signalled; `None` if all can be.
pub(super) fn unsignallable(group: Pid) -> Option<String> {
    let named: Vec<_> = processes()
        .filter(|process| kill(Pid::from_raw(*process), None) == Err(Errno::EPERM))
        .filter_map(|process| Some(format!("{process} ({})", name_in(process, group)?)))
        .collect();
    match &*named {
        // `/proc` may hide the processes of other users.
        [] => (killpg(group, None) == Err(Errno::EPERM)).then(|| "COMMAND".to_owned()),
        [process] => Some(format!("process {process}")),
        processes => Some(format!("processes {}", processes.join(", "))),
    }
}

/// The ids of all visible processes.
pub(super) fn processes() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The name of a process, if it is alive and of this group.
fn name_in(process: i32, group: Pid) -> Option<String> {
    let line = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let (name, rest) = line.split_once('(')?.1.rsplit_once(')')?;
    let mut fields = rest.split_whitespace();
    let is_alive = !matches!(fields.next()?, "Z" | "X");
    let its_group: i32 = fields.nth(1)?.parse().ok()?;
    (is_alive && its_group == group.as_raw()).then(|| name.to_owned())
}
