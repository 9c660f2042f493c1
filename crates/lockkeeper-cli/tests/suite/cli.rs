//! Starts the CLI on a URL.

use std::process::{Command, Output, Stdio};

pub(crate) fn lockkeeper(url: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lockkeeper"));
    command.env("LOCKKEEPER_URL", url);
    command
}

pub(crate) fn run(url: &str, words: &[&str]) -> Output {
    lockkeeper(url)
        .stdin(Stdio::null())
        .args(words)
        .output()
        .expect("the CLI")
}
