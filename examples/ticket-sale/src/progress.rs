//! The progress of a sale, shown only on a terminal.

use std::io::{self, IsTerminal, Write};

/// Returns the cursor to the start of the line, and erases the line.
const CLEAR_LINE: &str = "\r\u{1b}[K";

/// One sale's progress, on standard error so that it never mixes with the result.
#[derive(Debug)]
pub(crate) struct Progress {
    strategy: &'static str,
    requests: u64,
}

impl Progress {
    pub(crate) fn new(strategy: &'static str, requests: u64) -> Self {
        Self { strategy, requests }
    }

    pub(crate) fn show(&self, done: u64) {
        replace_line(&format!("{:10} {done}/{} requests", self.strategy, self.requests));
    }
}

impl Drop for Progress {
    /// Clears the line, so that the result table starts on an empty one.
    fn drop(&mut self) {
        replace_line("");
    }
}

fn replace_line(text: &str) {
    if io::stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|kind| kind != "dumb") {
        let _ = write!(io::stderr(), "{CLEAR_LINE}{text}");
    }
}
