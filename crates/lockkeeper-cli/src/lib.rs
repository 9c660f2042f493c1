//! The `lockkeeper` CLI. It is built as a library so that its tests can reach every part.
//!
//! - [`arguments`]: the syntax of the command line
//! - [`commands`]: one file per command
//! - [`observation`]: polls the locks that match a pattern
//! - `console`: the web page for operators
//! - [`supervisor`]: runs a command while a lock is held
//! - [`report`]: a lock as the output and the console show it
//! - [`foreign`]: keys that may be locks or the application's data
//! - [`output`]: tables and JSON
//! - `runtime`: runs futures on tokio
//! - [`executable`]: re-executes the CLI
//! - [`exit`]: exit codes

// `main.rs` reports an unsupported system. Outside Linux, the helpers of `run` and `elect` are unused.
#![cfg(unix)]
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

pub mod arguments;
pub mod commands;
#[cfg(feature = "console")]
pub mod console;
pub mod executable;
pub mod exit;
pub mod foreign;
pub mod observation;
pub mod output;
pub mod report;
mod runtime;
#[cfg(target_os = "linux")]
pub mod supervisor;

use std::process::ExitCode;

/// The CLI's entry point.
#[must_use]
pub fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    if let Some(code) = supervisor::helper() {
        return code;
    }
    let words: Vec<_> = std::env::args_os().collect();
    if let Some(hidden) = arguments::hide_passwords(&words) {
        let problem = executable::re_execute(&hidden);
        output::print_error(format_args!("cannot re-execute to hide the password: {problem}"));
        return exit::Exit::Failure.into();
    }
    let exit = match arguments::parse(words) {
        Ok(arguments) => commands::dispatch(&arguments.command),
        Err(problem) => problem.report(),
    };
    exit.finish()
}
