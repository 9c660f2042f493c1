//! The program `lockkeeper`. This crate has no API: use the crate `lockkeeper` from Rust.
//!
//! Its hidden items exist only for its own tests, and any release may change or remove them.

// `main.rs` reports an unsupported system. Outside Linux, the helpers of `run` and `elect` are unused.
#![cfg(unix)]
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]
// Some helpers for listings serve only the console.
#![cfg_attr(not(feature = "console"), allow(dead_code, unused_imports))]

#[doc(hidden)]
pub mod arguments;
mod choice;
mod commands;
#[cfg(feature = "console")]
mod console;
#[doc(hidden)]
pub mod executable;
#[doc(hidden)]
pub mod exit;
mod foreign;
mod observation;
mod output;
mod report;
mod runtime;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod supervisor;

use std::process::ExitCode;

#[doc(hidden)]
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
