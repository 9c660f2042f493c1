//! Tests the pause that the supervisor makes after a command has exited, as `elect` does between two terms.

use super::exit;
use super::launcher::{LONG_LEASE, Launcher, Running};
use nix::sys::signal::Signal;
use std::time::{Duration, Instant};

/// No lock is lost in these tests, so the margin does not matter.
const MARGIN_MS: u64 = 50;

/// Starts a supervisor whose command exits with 5, and waits until its pause of this length has begun.
fn pausing(launcher: &Launcher, milliseconds: u64) -> Running {
    std::fs::write(launcher.path("pause"), milliseconds.to_string()).expect("written");
    let running = launcher.script("exit 5");
    launcher.wait_for_file("pausing");
    running
}

#[test]
fn the_pause_lasts_as_long_as_it_was_meant_to() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let start = Instant::now();
    let running = pausing(&launcher, 2_000);
    assert_eq!(running.wait_for_exit_code(), Some(5));
    assert!(start.elapsed() >= Duration::from_millis(2_000), "{:?}", start.elapsed());
}

#[test]
fn a_signal_ends_the_pause() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let running = pausing(&launcher, 100_000);
    running.signal(Signal::SIGTERM);
    assert_eq!(running.wait_for_exit_code(), Some(exit::BY_SIGTERM));
}
