//! Writes errors and warnings to standard error.
//!
//! A write to standard error blocks if its reader stalls, such as a log collector behind a full pipe. That must not
//! keep `run` or `elect` from stopping a command, releasing a lock or exiting. So these two commands only queue their
//! messages, and a separate thread writes them.

use super::text::sanitized;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// The most messages that wait to be written. Further ones are dropped and counted.
const MAX_QUEUED: usize = 1_000;

/// How often a flush checks that standard error still accepts data.
const FLUSH_INTERVAL: Duration = Duration::from_millis(50);

/// The most intervals that a flush lasts.
///
/// Checking standard error is not enough, because `poll` reports a file as writable even if its disk hangs.
const MAX_FLUSH_INTERVALS: u32 = 40;

struct Queue {
    has_writer: bool,
    /// The line that is being written stays at the front.
    lines: VecDeque<String>,
    dropped: u64,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    has_writer: false,
    lines: VecDeque::new(),
    dropped: 0,
});
static CHANGED: Condvar = Condvar::new();

/// Prints an error or a warning to standard error. After [`print_in_background`], it never blocks.
pub(crate) fn print_error(problem: impl Display) {
    let line = line(problem);
    let mut queue = queue();
    if !queue.has_writer {
        drop(queue);
        write(&line);
    } else if queue.lines.len() < MAX_QUEUED && queue.dropped == 0 {
        queue.lines.push_back(line);
        CHANGED.notify_all();
    } else {
        queue.dropped += 1;
    }
}

/// Starts the thread that writes all later messages. Call this once, and [`flush_messages`] before the exit.
pub(crate) fn print_in_background() -> io::Result<()> {
    thread::Builder::new().name("messages".to_owned()).spawn(write_queued)?;
    queue().has_writer = true;
    Ok(())
}

/// Waits until the queued messages are written, but gives up if standard error is blocked.
pub(crate) fn flush_messages() {
    for _ in 0..MAX_FLUSH_INTERVALS {
        let waited = CHANGED.wait_timeout_while(queue(), FLUSH_INTERVAL, |queue| !queue.lines.is_empty());
        if !waited.is_ok_and(|(_, result)| result.timed_out()) || !is_writable() {
            return;
        }
    }
}

fn write_queued() {
    loop {
        let waited = CHANGED.wait_while(queue(), |queue| queue.lines.is_empty());
        let next = waited.unwrap_or_else(PoisonError::into_inner).lines[0].clone();
        write(&next);

        let mut queue = queue();
        queue.lines.pop_front();
        if queue.lines.is_empty() && queue.dropped > 0 {
            let count = std::mem::take(&mut queue.dropped);
            let notice = line(format_args!(
                "dropped {count} messages while standard error was blocked"
            ));
            queue.lines.push_back(notice);
        }
        CHANGED.notify_all();
    }
}

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn line(message: impl Display) -> String {
    format!("lockkeeper: {}\n", sanitized(message))
}

fn write(line: &str) {
    if cfg!(test) {
        // The test runner captures only what the macros print.
        return eprint!("{line}");
    }

    // A closed standard error must not turn one failure into another.
    let _ = io::stderr().write_all(line.as_bytes());
}

fn is_writable() -> bool {
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut [PollFd::new(&io::stderr(), PollFlags::OUT)], Some(&at_once)) != Ok(0)
}
