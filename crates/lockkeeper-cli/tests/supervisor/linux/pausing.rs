//! Tests the pause that the supervisor makes after a command has exited, as `elect` does between two terms.

use super::stage::{LONG_LEASE, Running, Stage};
use nix::sys::signal::Signal;
use std::time::{Duration, Instant};

/// A supervisor whose command has ended.
fn pausing(stage: &Stage, milliseconds: u64) -> Running {
    std::fs::write(stage.path("pause"), milliseconds.to_string()).expect("written");
    let running = stage.script("exit 5");
    stage.await_file("pausing");
    running
}

#[test]
fn the_pause_lasts_as_long_as_it_was_meant_to() {
    let stage = Stage::new(LONG_LEASE, 50);
    let start = Instant::now();
    let running = pausing(&stage, 2_000);
    assert_eq!(running.code(), Some(5));
    assert!(start.elapsed() >= Duration::from_millis(2_000), "{:?}", start.elapsed());
}

#[test]
fn a_signal_ends_the_pause() {
    let stage = Stage::new(LONG_LEASE, 50);
    let running = pausing(&stage, 100_000);
    running.signal(Signal::SIGTERM);
    assert_eq!(running.code(), Some(143));
}
