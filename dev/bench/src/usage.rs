//! What another process uses, as Linux reports it. Other systems lack these figures.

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

/// The memory that a process occupies, in bytes.
pub(crate) fn resident_bytes(pid: u32) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let (_, rest) = status.split_once("RssAnon:")?;
    Some(rest.split_whitespace().next()?.parse::<f64>().ok()? * 1024.0)
}
