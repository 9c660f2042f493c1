//! Reads the resource usage of another process, as Linux reports it. Other systems lack these figures.

use std::fs;

/// The processor time of a process's living threads, in microseconds.
pub(crate) fn processor_time(pid: u32) -> Option<f64> {
    let nanoseconds = |thread: fs::DirEntry| {
        let statistics = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        statistics.split(' ').next()?.parse::<f64>().ok()
    };
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    Some(threads.flatten().filter_map(nanoseconds).sum::<f64>() / 1e3)
}

/// The processor time of a process and of its children, living or ended, in microseconds.
///
/// Linux reports the time of ended children only in hundredths of a second.
pub(crate) fn processor_time_with_children(pid: u32) -> Option<f64> {
    const PARENT: usize = 4;
    const CHILDREN_USER_TICKS: usize = 16;
    const CHILDREN_SYSTEM_TICKS: usize = 17;

    let processes = fs::read_dir("/proc").ok()?.flatten();
    let pids = processes.filter_map(|process| process.file_name().to_str()?.parse::<u32>().ok());
    let family = pids.filter(|&other| other == pid || stat_field(other, PARENT) == Some(pid));
    let living: f64 = family.filter_map(processor_time).sum();
    let ended_ticks = stat_field(pid, CHILDREN_USER_TICKS)? + stat_field(pid, CHILDREN_SYSTEM_TICKS)?;
    Some(living + f64::from(ended_ticks) * 1e4)
}

/// A field of `/proc/PID/stat`, by its number in the manual. The second is the name, which may contain spaces.
fn stat_field(pid: u32, number: usize) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(number - 3)?.parse().ok()
}

/// The memory that a process occupies, in bytes.
pub(crate) fn resident_bytes(pid: u32) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let (_, rest) = status.split_once("RssAnon:")?;
    Some(rest.split_whitespace().next()?.parse::<f64>().ok()? * 1024.0)
}
