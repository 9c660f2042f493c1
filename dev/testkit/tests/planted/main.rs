//! Tests that pass, skip and fail on purpose. The tests of the runner start this program and read its output.

#[macro_use]
extern crate lockkeeper_testkit;

use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use lockkeeper_testkit::lanes::{self, main};
use lockkeeper_testkit::{RedisServer, block_until, first_seed, run_length, skip};
use nix::sys::signal::{Signal, raise};

const TIMEOUT: Duration = Duration::from_secs(30);

static HAS_READ_AN_ORDER: AtomicBool = AtomicBool::new(false);
static COMPANION_RUNS: AtomicBool = AtomicBool::new(false);

/// Has rows in every lane, and prints the number of the row that runs.
#[test(model = [1, 2], wire = [3, 4], stores = [5], timed = [6], long = 7..=13, packets = [14])]
fn numbered(number: i32) {
    // The runner may have begun a line.
    println!("\nran {number}");
}

#[test(model = [0_u64, 1, 200])]
fn lasting(milliseconds: u64) {
    thread::sleep(Duration::from_millis(milliseconds));
}

/// Outlasts the short watchdog that the runner's test sets. `LOCKKEEPER_ROUNDS` above 10 extends it in proportion.
#[test(long)]
fn hangs() {
    note!("{} rounds", run_length("LOCKKEEPER_ROUNDS", 10));
    thread::sleep(TIMEOUT);
}

#[test]
fn prints_its_seed() {
    println!("\nran {}", first_seed());
}

#[test]
fn prints_what_a_child_inherits() {
    let script = "echo; env; echo files=$(ulimit -Sn)";
    Command::new("sh").args(["-c", script]).status().expect("a shell");
}

#[test]
fn survives_signals_of_which_a_child_dies() {
    for signal in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGUSR1] {
        raise(signal).expect("a signal to ourselves");

        let script = format!("kill -{} $$", signal as i32);
        let child = Command::new("sh").args(["-c", &script]).status().expect("a shell");
        assert_eq!(child.signal(), Some(signal as i32));
    }
}

#[test]
fn draws_numbers() {
    for _ in 0..8 {
        println!("\nran {}", fastrand::u8(..));
    }
}

#[test]
fn skips_itself() {
    lanes::skip("it is Sunday");
}

#[test]
fn skips_and_fails() {
    lanes::skip("it is Sunday");
    panic!("it fails anyway");
}

#[test]
fn lacks_a_tool() {
    assert!(!skip::is_available("a unicorn", false));
}

#[test]
fn starts_a_server() {
    drop(RedisServer::start());
}

/// Each attempt reads an order from standard input: `pass`, or `PLACE: MESSAGE`, which makes it panic with the message.
///
/// The place is `test`, `thread` or `task`. After a panic in a thread or a task, the test itself fails with a timeout.
#[test(model = ["model"], wire = ["wire"])]
async fn obeys(_lane: &str) {
    let is_alone = !COMPANION_RUNS.load(Ordering::SeqCst);
    println!("\nattempt {}", if is_alone { "alone" } else { "accompanied" });

    let order = io::stdin().lines().next().expect("an order").expect("text");
    HAS_READ_AN_ORDER.store(true, Ordering::SeqCst);
    let Some((place, message)) = order.split_once(": ") else {
        return;
    };

    let message = message.to_owned();
    match place {
        "thread" => drop(thread::spawn(move || panic!("{message}")).join()),
        "task" => drop(tokio::spawn(async move { panic!("{message}") }).await),
        _ => panic!("{message}"),
    }
    panic!("{}no result from the {place}", lanes::TIMEOUT_PREFIX);
}

/// Outlasts the first attempt of [`obeys`].
#[test(wire)]
fn companion() {
    COMPANION_RUNS.store(true, Ordering::SeqCst);
    println!("\ncompanion started");
    block_until("the first order", TIMEOUT, || HAS_READ_AN_ORDER.load(Ordering::SeqCst));
    // untimed: a later end only delays the second attempt
    thread::sleep(Duration::from_millis(200));
    COMPANION_RUNS.store(false, Ordering::SeqCst);
}

/// Writes a note and survives two panics. The runner may show them only for the row that fails.
#[test(model = ["passes", "fails"])]
fn takes_notes(fate: &'static str) {
    note!("the seed of {fate}");
    lanes::panic_of(|| panic!("a caught panic of {fate}"));
    drop(thread::spawn(move || panic!("a thread's panic of {fate}")).join());
    assert_eq!(fate, "passes");
}
