//! A supervised command behaves as if it had been started directly.

use super::exit;
use super::launcher::{LONG_LEASE, Launcher, MARGIN_MS, text};
use super::processes::{children, guardian, is_running, is_zombie, wait_for};
use super::stand_in::{OWNER, TOKEN};
use lockkeeper_cli::supervisor::Moment;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

#[test]
fn input_output_and_error_pass_through() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let mut running = launcher.script("cat; echo problem >&2");

    running.type_in("first\nsecond\n");
    let output = running.wait_for_output();
    assert_eq!(text(&output.stdout), "first\nsecond\n");
    assert_eq!(text(&output.stderr), "problem\n");
    assert_eq!(output.status.code(), Some(0));
}

#[test]
fn arguments_may_be_empty_or_larger_than_a_pipe() {
    let long = "x".repeat(100_000);
    let [supervised, direct] = both_ways(&["env"], &["printf", "<%s>", "", "a b\n", &long, ""]);
    assert_eq!(supervised, direct);
}

#[test]
fn the_commands_code_is_ours() {
    for code in [0, 1, 7, 75, 126, 127, 255] {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        let running = launcher.script(&format!("exit {code}"));
        assert_eq!(running.wait_for_exit_code(), Some(code));
    }
}

#[test]
fn a_missing_command_is_127_and_one_that_cannot_run_126() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let output = launcher.start(&["no-such-command-anywhere"]).wait_for_output();
    assert_eq!(output.status.code(), Some(exit::NOT_FOUND));
    assert!(
        text(&output.stderr).contains("cannot run no-such-command-anywhere"),
        "{output:?}"
    );

    launcher.touch("data");
    let path = launcher.path("data");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("permissions");
    let output = launcher.start(&[path.to_str().expect("text")]).wait_for_output();
    assert_eq!(output.status.code(), Some(exit::NOT_EXECUTABLE));
    assert!(text(&output.stderr).contains("cannot run"), "{output:?}");
}

#[test]
fn the_command_learns_about_its_hold() {
    let before = Moment::now().time_since_boot().as_millis();
    let output = Launcher::new(LONG_LEASE, MARGIN_MS).start(&["env"]).wait_for_output();
    let after = Moment::now().time_since_boot().as_millis();

    let environment = text(&output.stdout);
    let value = |name: &str| {
        let prefix = format!("LOCKKEEPER_{name}=");
        environment
            .lines()
            .find_map(|line| line.strip_prefix(&prefix))
            .expect(name)
            .to_owned()
    };

    assert_eq!(value("NAME"), "jobs:nightly");
    assert_eq!(value("TOKEN"), TOKEN.to_string());
    assert_eq!(value("OWNER"), OWNER);

    // Both variables are in milliseconds, and follow from the 120 s of `LONG_LEASE`. Rounding may cost 1 ms.
    let deadline: u128 = value("DEADLINE").parse().expect("a number");
    assert!(
        (before + 120_000..=after + 120_000).contains(&deadline),
        "{before} {deadline} {after}"
    );

    let remaining: u128 = value("REMAINING").parse().expect("a number");
    assert!(
        (120_000 - (after - before) - 1..=120_000).contains(&remaining),
        "{remaining}"
    );
}

#[test]
fn the_command_stays_in_the_callers_group() {
    // Field 5 of `stat` is the process group.
    let [supervised, direct] = both_ways(&["env"], &["cut", "-d", " ", "-f", "5", "/proc/self/stat"]);
    assert_eq!(supervised, direct);
}

/// The output of a command with and without the supervisor, both started through the wrapper program `wrapper`.
fn both_ways(wrapper: &[&str], command: &[&str]) -> [String; 2] {
    let supervised = Launcher::new(LONG_LEASE, MARGIN_MS)
        .start_through(wrapper, command)
        .wait_for_output();
    let words = [wrapper, command].concat();
    let direct = Command::new(words[0])
        .args(&words[1..])
        .stdin(Stdio::piped())
        .output()
        .expect("run");
    [text(&supervised.stdout), text(&direct.stdout)]
}

#[test]
fn the_command_has_the_callers_signal_settings() {
    for option in [
        "--ignore-signal=HUP",
        "--ignore-signal=TSTP",
        "--block-signal=USR2",
        "--default-signal=INT",
    ] {
        // The masks of the blocked, ignored and caught signals.
        let command = ["grep", "-E", "^Sig(Blk|Ign|Cgt)", "/proc/self/status"];
        let [supervised, direct] = both_ways(&["env", option], &command);
        assert_eq!(supervised, direct, "{option}");
        assert_eq!(direct.lines().count(), 3);
    }
}

#[test]
fn no_descriptor_of_ours_is_left_in_the_command() {
    let [supervised, direct] = both_ways(&["env"], &["ls", "/proc/self/fd"]);
    assert_eq!(supervised, direct);
}

#[test]
fn a_caller_that_ignores_child_signals_does_no_harm() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let running = launcher.start_through(&["env", "--ignore-signal=CHLD"], &["sh", "-c", "exit 7"]);
    assert_eq!(running.wait_for_exit_code(), Some(7));
}

#[test]
fn nothing_else_is_left() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let mut running = launcher.script("echo $$ >ready; read line");
    let command = launcher.wait_for_processes("ready")[0];
    let supervisor = running.number();
    wait_for("the guardian", || guardian(supervisor).is_some());

    let mut all = children(supervisor);
    all.extend(children(all[0]));
    assert_eq!(all.len(), 2, "the command and the guardian: {all:?}");
    assert!(!all.iter().any(|process| is_zombie(*process)));

    running.type_in("go\n");
    assert_eq!(running.wait_for_exit_code(), Some(0));
    assert!(all.contains(&command), "{all:?}");
    assert!(!all.iter().any(|process| is_running(*process)), "{all:?}");
}
