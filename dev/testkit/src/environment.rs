//! Gives the tests the same environment on every machine.
//!
//! A developer's variables are meant for other programs. `PGSSLMODE` would reach the library, `ETCD_DATA_DIR` a test's
//! etcd, and `LANG` a shell whose messages a test reads. So only the variables that are listed here are inherited.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, fs, io};

use nix::sys::signal::Signal;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

/// The inherited variables. A `*` at either end stands for any text.
const INHERITED: &[&str] = &[
    // Where programs and files are.
    "PATH",
    "HOME",
    "USER",
    "TMPDIR",
    "JAVA_HOME",
    "LD_*",
    "DYLD_*",
    // Some tests run the C compiler, or cargo, which may download crates.
    "CC",
    "NIX_*",
    "CARGO*",
    "RUSTUP_*",
    "SSL_CERT_*",
    "*_PROXY",
    "*_proxy",
    // The runner's output, and the tools that run or measure tests.
    "TERM",
    "NO_COLOR",
    "RUST_BACKTRACE",
    "RUST_MIN_STACK",
    "RUST_TEST_*",
    "NEXTEST*",
    "LLVM_PROFILE_FILE",
    "*SAN_OPTIONS",
    // The settings of the tests.
    "LOCKKEEPER_*",
    "PROPTEST_*",
    "FLASH_SALE_SCREENSHOTS",
    "TICKET_SALE_TICKETS",
];

/// The exceptions to [`INHERITED`], which would lead the CLI and the examples to the developer's own servers.
const WITHHELD: &[&str] = &["*_URL", "LOCKKEEPER_PASSWORD", "LOCKKEEPER_CONSOLE_*"];

/// Marks a test program that has restarted itself.
const RESTARTED_VARIABLE: &str = "LOCKKEEPER_TEST_RESTARTED";

/// Enough for the widest lane, and the most that every version of macOS grants. The usual soft limit is 1,024.
const OPEN_FILES: u64 = 10_240;

/// A command with the known environment. Servers need it because programs without our runner start them too.
pub(crate) fn isolated_command(program: impl AsRef<OsStr>) -> Command {
    let inherited = env::vars_os().filter(|(name, _)| matches_any(name, INHERITED) && !matches_any(name, WITHHELD));

    let mut command = Command::new(program);
    command.env_clear().envs(inherited);
    // Java and bash need this for a path that is not ASCII. The rest of the locale is C.
    command.env("LC_CTYPE", "C.UTF-8");
    command
}

/// Restarts this program with the known environment, unless it has that already.
///
/// Changing the variables of a running process would need `unsafe`.
pub(crate) fn isolate_this_process() -> io::Result<()> {
    if env::var_os(RESTARTED_VARIABLE).is_some() {
        return catch_ignored_signals();
    }

    raise_open_file_limit()?;
    let mut restart = isolated_command(env::current_exe()?);
    Err(restart.args(env::args_os().skip(1)).env(RESTARTED_VARIABLE, "1").exec())
}

/// Replaces each inherited "ignore" with a handler that does nothing, which children do not inherit.
///
/// `nohup` ignores SIGHUP, and a script's `&` ignores SIGINT and SIGQUIT. A shell under test could not even trap those.
fn catch_ignored_signals() -> io::Result<()> {
    // Only Linux has this file, and only there do tests signal their children.
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = u128::from_str_radix(mask.unwrap_or("0").trim(), 16).map_err(io::Error::other)?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _context = runtime.enter();
    // Rust itself ignores SIGPIPE, and restores it for children.
    for candidate in Signal::iterator().filter(|signal| *signal != Signal::SIGPIPE) {
        if ignored >> (candidate as i32 - 1) & 1 == 1 {
            // The handler stays installed after the stream is dropped.
            drop(signal(SignalKind::from_raw(candidate as i32))?);
        }
    }
    Ok(())
}

fn raise_open_file_limit() -> io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(OPEN_FILES, |maximum| maximum.min(OPEN_FILES));
    if limit.current.is_some_and(|current| current < wanted) {
        limit.current = Some(wanted);
        setrlimit(Resource::Nofile, limit)?;
    }
    Ok(())
}

fn matches_any(name: &OsStr, patterns: &[&str]) -> bool {
    let name = name.to_string_lossy();
    patterns.iter().any(|pattern| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == *pattern,
    })
}
