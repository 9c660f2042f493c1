//! Tests the test runner from outside, by running the test program `tests/planted` and reading its output.
//!
//! Most tests run that program's case `numbered`, whose rows print their numbers. Rows 1 and 2 are in the lane `model`,
//! 3 and 4 in `wire`, 5 in `stores`, 6 in `timed`, 7 to 13 in `long`, and 14 in `packets`.

use std::assert_matches;
use std::io::ErrorKind;
use std::process::{Command, Stdio};
use std::time::Duration;

use lockkeeper_testkit::{Process, real_time};

/// The exit codes of the planted program.
const PASSED: i32 = 0;
const REJECTED: i32 = 2;
const FAILED: i32 = 101;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than the shortest gap that counts as a stall.
const STALL: Duration = Duration::from_millis(300);

/// The command that runs the planted program. `line` has variables and arguments, as in a shell.
fn planted(line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_planted-tests"));
    command.env_clear().stderr(Stdio::null());
    for word in line.split(' ') {
        match word.split_once('=') {
            Some((name, value)) if !name.starts_with('-') => command.env(name, value),
            _ => command.arg(word),
        };
    }
    command
}

/// Runs the planted program, asserts its exit code, and returns its standard output.
#[track_caller]
fn run_expecting(code: i32, line: &str) -> String {
    let output = planted(line).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs the planted program, and returns the numbers that its tests printed after `ran`, in ascending order.
fn rows(line: &str) -> Vec<u8> {
    let printed = run_expecting(PASSED, line);
    let numbers = printed.lines().filter_map(|line| line.strip_prefix("ran "));
    let mut numbers: Vec<_> = numbers.map(|number| number.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

#[test]
fn each_row_runs_once_and_only_in_its_lane() {
    // The default lane is `model`, and `all` leaves out `packets`.
    assert_eq!(rows("numbered"), [1, 2]);

    for (lanes, expected) in [
        ("model", 1..=2),
        ("wire", 3..=4),
        ("stores", 5..=5),
        ("timed", 6..=6),
        ("long", 7..=13),
        ("packets", 14..=14),
        ("stores,wire,wire", 3..=5),
        ("all", 1..=13),
    ] {
        let ran = rows(&format!("LOCKKEEPER_LANES={lanes} numbered"));
        assert_eq!(ran, expected.collect::<Vec<_>>(), "{lanes}");
    }

    let printed = run_expecting(PASSED, "LOCKKEEPER_LANES=model,timed numbered");
    assert!(
        printed.contains("left to other runs: 2 in wire, 1 in stores, 7 in long"),
        "{printed}"
    );
}

#[test]
fn the_slices_share_the_long_lane_evenly_and_leave_the_others_whole() {
    // Each of three slices runs the six rows of the other lanes, and two or three of the seven long rows.
    let mut long = Vec::new();
    for slice in 1..=3 {
        let ran = rows(&format!("LOCKKEEPER_LANES=all LOCKKEEPER_SLICE={slice}/3 numbered"));
        let (in_others, in_long) = ran.split_at(6);
        assert_eq!(in_others, [1, 2, 3, 4, 5, 6], "{ran:?}");
        assert_matches!(in_long.len(), 2 | 3, "{ran:?}");
        long.extend_from_slice(in_long);
    }

    long.sort_unstable();
    assert_eq!(long, (7..=13).collect::<Vec<_>>());
}

#[test]
fn filters_choose_among_the_rows_of_the_lanes() {
    // A filter matches any part of a name, so `numbered::1` also selects rows 10 to 13.
    for (filters, expected) in [
        ("numbered::1 numbered::3", &[1, 3, 10, 11, 12, 13][..]),
        ("--exact numbered::1 numbered::3", &[1, 3]),
        ("--skip ::11 numbered::1 --skip=::12 --test-threads 1", &[1, 10, 13]),
        ("--list numbered", &[]),
    ] {
        assert_eq!(rows(&format!("LOCKKEEPER_LANES=all {filters}")), expected, "{filters}");
    }
}

#[test]
fn each_listed_name_runs_its_row_and_the_name_of_a_case_runs_all() {
    let list = run_expecting(PASSED, "--list --format terse numbered");
    let names: Vec<_> = list.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    assert_eq!(names.len(), 2, "{list}");

    for name in names {
        let printed = planted("--exact").arg(name).output().unwrap().stdout;
        assert!(String::from_utf8(printed).unwrap().contains("ok. 1 passed"), "{name}");
    }

    assert_eq!(rows("--exact numbered"), [1, 2]);
}

#[test]
fn an_exact_name_outside_the_chosen_lanes_runs_in_its_first_lane() {
    assert_eq!(rows("--exact numbered::3"), [3]);
    assert_eq!(rows("--exact numbered --skip numbered::1 --skip numbered::2"), [3, 4]);

    // The lanes stay if they have a row of the test, or if the filter is not exact.
    assert_eq!(rows("LOCKKEEPER_LANES=stores --exact numbered"), [5]);
    assert_eq!(rows("numbered::3"), [0; 0]);
}

#[test]
fn a_run_that_cannot_run_its_test_is_rejected() {
    // The row is in the lane `packets`, which needs its own script.
    run_expecting(REJECTED, "--exact numbered::14");

    // Under nextest: the name is unknown, or the row is in a lane that nextest cannot run.
    run_expecting(REJECTED, "NEXTEST=1 --exact nonsense");
    run_expecting(REJECTED, "NEXTEST=1 --exact numbered::3");
    run_expecting(REJECTED, "NEXTEST=1 LOCKKEEPER_LANES=wire --exact numbered::3");
}

#[test(model = ["LANG", "LC_ALL", "PGSSLMODE", "ETCD_DATA_DIR", "BASH_ENV", "LOCKKEEPER_URL", "LOCKKEEPER_PASSWORD"])]
fn tests_inherit_their_settings_but_no_other_variable(variable: &str) {
    let line = format!("{variable}=canary LOCKKEEPER_SEED=7 prints_what_a_child_inherits");

    let printed = run_expecting(PASSED, &line);

    assert!(printed.contains("LOCKKEEPER_SEED=7"), "{printed}");
    assert!(!printed.contains("canary"), "{printed}");
}

#[test]
#[cfg(target_os = "linux")]
fn a_signal_that_the_caller_ignores_reaches_the_children_of_tests() {
    let script = "trap '' HUP INT USR1; exec \"$0\" survives_signals_of_which_a_child_dies";
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_planted-tests")]);

    let output = shell.env_clear().output().unwrap();

    assert_eq!(output.status.code(), Some(PASSED), "{output:?}");
}

#[test]
fn the_limit_of_open_files_is_raised_as_far_as_allowed() {
    let script = r#"ulimit -Sn 100; ulimit -Hn 500; exec "$0" prints_what_a_child_inherits"#;
    let mut shell = Command::new("sh");
    shell
        .env_clear()
        .args(["-ec", script, env!("CARGO_BIN_EXE_planted-tests")]);

    let printed = String::from_utf8(shell.output().unwrap().stdout).unwrap();

    assert!(printed.contains("files=500\n"), "{printed}");
}

#[test]
fn an_unknown_lane_or_slice_is_rejected() {
    for variable in ["LANES=modle", "LANES=", "SLICE=0/3", "SLICE=4/3", "SLICE=2"] {
        assert_eq!(run_expecting(REJECTED, &format!("LOCKKEEPER_{variable} numbered")), "");
    }
}

#[test]
fn a_skip_is_printed_with_its_reason_and_hides_no_failure() {
    let printed = run_expecting(PASSED, "skips_itself lacks_a_tool");
    for part in [
        "ignored (skipped: it is Sunday)",
        "ignored (skipped: a unicorn is missing)",
        "0 passed; 0 failed; 2 ignored",
    ] {
        assert!(printed.contains(part), "{printed}");
    }
    assert!(!printed.contains("SKIPPED"), "reported twice: {printed}");

    assert!(run_expecting(FAILED, "skips_and_fails").contains("it fails anyway"));
}

#[test]
fn only_our_own_variable_forbids_skips() {
    assert!(run_expecting(PASSED, "CI=true lacks_a_tool").contains("1 ignored"));
    assert!(run_expecting(FAILED, "LOCKKEEPER_FORBID_SKIPS=1 lacks_a_tool").contains("allows no skipping"));
}

#[test]
fn the_seed_is_constant_unless_it_is_set() {
    assert_eq!(rows("prints_its_seed"), rows("prints_its_seed"));
    assert_eq!(rows("LOCKKEEPER_SEED=77 prints_its_seed"), [77]);

    assert_eq!(rows("draws_numbers"), rows("draws_numbers"));
    assert_ne!(rows("LOCKKEEPER_SEED=77 draws_numbers"), rows("draws_numbers"));
}

/// The watchdog's two seconds are for the usual 10 rounds, so twice the rounds get twice the time.
#[test(model = [(10, "2s"), (20, "4s")])]
fn a_long_test_counts_as_hung_after_a_time_that_grows_with_its_length((rounds, time): (i32, &str)) {
    let line = format!("LOCKKEEPER_LANES=long LOCKKEEPER_WATCHDOG_SECONDS=2 LOCKKEEPER_ROUNDS={rounds} hangs");

    let printed = run_expecting(FAILED, &line);

    assert!(printed.contains(&format!("has not ended after {time}")), "{printed}");
}

#[test]
fn notes_and_panics_are_shown_only_for_a_test_that_fails() {
    let passed = planted("RUST_BACKTRACE=1 takes_notes::passes")
        .stderr(Stdio::piped())
        .output()
        .unwrap();
    assert!(passed.status.success(), "{passed:?}");
    assert!(passed.stderr.is_empty(), "{passed:?}");
    let passed = String::from_utf8(passed.stdout).unwrap();
    assert!(!passed.contains("seed"), "{passed}");
    assert!(!passed.contains("panic"), "{passed}");

    let both = run_expecting(FAILED, "takes_notes");
    for part in [
        "the seed of fails",
        "a caught panic of fails",
        "a thread's panic of fails",
    ] {
        assert!(both.contains(part), "{both}");
    }
    assert!(!both.contains("the seed of passes"), "{both}");

    assert!(run_expecting(PASSED, "--nocapture takes_notes::passes").contains("the seed of passes"));
}

#[test]
fn a_test_of_the_model_lane_cannot_start_a_server() {
    assert!(run_expecting(FAILED, "starts_a_server").contains("the lane `model` started a server"));
}

/// A line of the runner's list of the slowest tests.
#[derive(Debug)]
struct Timing {
    seconds: f64,
    name: String,
}

fn slowest(line: &str) -> Vec<Timing> {
    let printed = run_expecting(PASSED, line);
    let (_, list) = printed.split_once("slowest tests:\n").unwrap();

    let mut timings = Vec::new();
    for entry in list.lines() {
        let (seconds, name) = entry.split_once(" s  model   ").unwrap();
        timings.push(Timing {
            seconds: seconds.trim().parse().unwrap(),
            name: name.to_owned(),
        });
    }
    timings
}

#[test]
fn the_slowest_tests_are_printed_in_order() {
    let all = slowest("lasting");
    assert_eq!(all.len(), 3, "{all:?}");
    assert!(all.is_sorted_by(|one, next| one.seconds >= next.seconds), "{all:?}");
    assert!(
        all.iter()
            .any(|test| test.name == "lasting::200" && test.seconds >= 0.2),
        "{all:?}"
    );

    let first = slowest("LOCKKEEPER_SLOWEST=1 lasting");
    assert_eq!(first.len(), 1, "{first:?}");
    assert!(first[0].seconds >= 0.2, "{first:?}");
}

/// What became of the planted test `obeys`.
#[derive(Debug, PartialEq)]
struct Fate {
    attempts: usize,
    inconclusive: usize,
    has_passed: bool,
}

/// The test failed at its first attempt, and got no second one.
const RED_AT_ONCE: Fate = Fate {
    attempts: 1,
    inconclusive: 0,
    has_passed: false,
};

/// Whether the program is stopped for a while during each attempt.
#[derive(Clone, Copy, PartialEq)]
enum Machine {
    Stalling,
    Steady,
}

/// The next line of the program's output, or `None` at its end.
async fn next_line(program: &mut Process) -> Option<String> {
    match program.next_line(TIMEOUT).await {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => None,
        line => Some(line.unwrap()),
    }
}

/// Stops the program for a while, as a stall of the machine would.
async fn stall(program: &mut Process) {
    program.freeze();
    real_time::sleep(STALL).await;
    program.thaw();
}

/// Runs the planted test `obeys`, and sends it one order for each attempt.
///
/// The order `pass` lets the attempt pass, and `PLACE: MESSAGE` makes it panic in the test, a thread or a task. A
/// message that begins with `timed out: ` counts as a timeout.
///
/// Each attempt prints `attempt alone` or `attempt accompanied`, and then waits for its order. In the lane `wire`, the
/// planted test `companion` runs beside the first attempt. It must have ended before the second attempt.
async fn fate(lane: &str, machine: Machine, orders: [&str; 2]) -> Fate {
    let mut program = Process::from_command(planted(&format!("LOCKKEEPER_LANES={lane} obeys companion"))).unwrap();
    let mut attempts = 0;
    let mut orders_sent = 0;
    let mut inconclusive = 0;
    let mut awaits_companion = lane == "wire";

    while let Some(line) = next_line(&mut program).await {
        if line == "companion started" {
            awaits_companion = false;
        }
        if line.contains(&format!("inconclusive: obeys::{lane} failed during a stall of ")) {
            inconclusive += 1;
        }
        if let Some(company) = line.strip_prefix("attempt ") {
            attempts += 1;
            let is_allowed = attempts == 1 || (attempts == 2 && company == "alone");
            assert!(is_allowed, "attempt {attempts} ran {company}");
        }

        // The attempt cannot end without its order, so a stall before the order falls within the attempt.
        let awaits_order = orders_sent < attempts;
        if awaits_order && !awaits_companion {
            if machine == Machine::Stalling {
                stall(&mut program).await;
            }
            program.write_line(orders[orders_sent]).unwrap();
            orders_sent += 1;
        }
    }

    Fate {
        attempts,
        inconclusive,
        has_passed: program.wait(TIMEOUT).await.unwrap().success(),
    }
}

#[test(model = ["timed out: no reply", "called `Result::unwrap()` on an `Err` value: Elapsed(())"])]
async fn a_timeout_during_a_stall_is_inconclusive_and_runs_once_more_alone(message: &str) {
    let fate = fate("wire", Machine::Stalling, [&format!("test: {message}"), "pass"]).await;
    assert_eq!(fate.attempts, 2);
    assert_eq!(fate.inconclusive, 1);
    assert!(fate.has_passed);
}

#[test]
async fn a_second_failure_is_red_even_during_a_stall() {
    let fate = fate("wire", Machine::Stalling, ["test: timed out: no reply"; 2]).await;
    assert_eq!(fate.attempts, 2);
    assert_eq!(fate.inconclusive, 1);
    assert!(!fate.has_passed);
}

#[test]
async fn a_pass_during_a_stall_counts() {
    let fate = fate("wire", Machine::Stalling, ["pass"; 2]).await;
    assert_eq!(fate.attempts, 1);
    assert_eq!(fate.inconclusive, 0);
    assert!(fate.has_passed);
}

#[test]
async fn a_failure_without_a_stall_is_red() {
    // A real stall of the machine would make a run inconclusive, so one red run in ten is enough.
    for _ in 0..10 {
        if fate("wire", Machine::Steady, ["test: timed out: no reply", "pass"]).await == RED_AT_ONCE {
            return;
        }
    }
    panic!("each failure was inconclusive");
}

#[test]
async fn a_failure_in_the_model_lane_is_never_inconclusive() {
    assert_eq!(
        fate("model", Machine::Stalling, ["test: timed out: no reply", "pass"]).await,
        RED_AT_ONCE
    );
}

#[test(model = ["test: 7 != 8", "test: oversold, and timed out: twice", "thread: 7 != 8", "task: 7 != 8"])]
async fn a_failure_without_the_prefix_of_a_timeout_is_never_inconclusive(order: &str) {
    assert_eq!(fate("wire", Machine::Stalling, [order, "pass"]).await, RED_AT_ONCE);
}
