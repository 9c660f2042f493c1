//! A lost lock stops the command. It gets SIGTERM at once, and SIGKILL when the margin has passed.

use super::exit;
use super::launcher::{LONG_LEASE, Launcher, Lease, MARGIN_MS, text};
use super::processes::{is_running, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid, chown};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::panic::catch_unwind;
use std::time::{Duration, Instant};

/// So long that a command which ends earlier was ended by SIGTERM.
const LONG_MARGIN_MS: u64 = 15_000;

#[test]
fn a_loss_sends_term_and_ends_with_79() {
    let launcher = Launcher::new(LONG_LEASE, LONG_MARGIN_MS);
    let running = launcher.script("trap 'echo cleaned; exit 0' TERM; echo >ready; while :; do sleep 0.02; done");
    launcher.wait_for_file("ready");

    launcher.lose_lock();
    let output = running.wait_for_output();
    assert_eq!(text(&output.stdout), "cleaned\n");
    assert_eq!(output.status.code(), Some(exit::LOST));
}

#[test]
fn a_command_that_ignores_term_is_killed_after_the_margin() {
    let margin = 300;
    let launcher = Launcher::new(LONG_LEASE, margin);
    let running = launcher.script("trap '' TERM; sleep 300 & echo $$ $! >ready; wait");
    let processes = launcher.wait_for_processes("ready");

    let start = Instant::now();
    launcher.lose_lock();

    assert_eq!(running.wait_for_exit_code(), Some(exit::LOST));
    assert!(
        start.elapsed() >= Duration::from_millis(margin),
        "killed before its time: {:?}",
        start.elapsed()
    );
    wait_for("all killed", || !processes.iter().any(|process| is_running(*process)));
}

#[test]
fn the_rest_of_the_group_goes_with_the_command() {
    let launcher = Launcher::new(LONG_LEASE, LONG_MARGIN_MS);

    // The grandchild ignores TERM, and its parent ends long before the time for KILL.
    let script = "sh -c 'trap \"\" TERM; echo >grandchild; exec sleep 300' & echo $! >ready; wait";
    let running = launcher.script(script);
    launcher.wait_for_file("grandchild");
    let grandchild = launcher.wait_for_processes("ready")[0];

    launcher.lose_lock();
    assert_eq!(running.wait_for_exit_code(), Some(exit::LOST));
    wait_for("the grandchild's end", || !is_running(grandchild));
}

#[test(timed)]
fn a_fixed_lease_ends_the_command_without_any_notice() {
    let launcher = Launcher::new(Lease::Fixed(400), LONG_MARGIN_MS);
    let start = Instant::now();
    assert_eq!(launcher.start(&["sleep", "300"]).wait_for_exit_code(), Some(exit::LOST));
    assert!(start.elapsed() >= Duration::from_millis(400));
    assert_in_time!(
        start.elapsed() < Duration::from_secs(10),
        "TERM came only with KILL: {:?}",
        start.elapsed()
    );
}

#[test(timed)]
fn a_renewed_hold_outlives_many_leases() {
    let launcher = Launcher::new(Lease::Renewed(800), MARGIN_MS);
    let start = Instant::now();
    assert_eq!(launcher.start(&["sleep", "2"]).wait_for_exit_code(), Some(0));
    assert!(start.elapsed() >= Duration::from_secs(2));
}

#[test(timed)]
fn the_guardian_kills_the_command_of_a_stalled_supervisor() {
    let launcher = Launcher::new(Lease::Renewed(600), MARGIN_MS);
    let running = launcher.script("sleep 300 & echo $$ $! >ready; wait");
    let processes = launcher.wait_for_processes("ready");

    running.signal(Signal::SIGSTOP);
    wait_for("killed by the guardian", || {
        !processes.iter().any(|process| is_running(*process))
    });
    assert!(
        super::processes::is_stopped(running.number()),
        "the supervisor had no part in it"
    );

    running.signal(Signal::SIGCONT);
    assert_eq!(running.wait_for_exit_code(), Some(exit::LOST));
}

/// The guardian kills the command at the last deadline that it has received. The supervisor must report a loss, even
/// if it then finds the hold renewed.
#[test(timed)]
fn a_kill_on_a_stale_deadline_is_a_loss() {
    let launcher = Launcher::new(Lease::Renewed(600), MARGIN_MS);

    // From now on, the simulated hold always reports a whole lease left.
    launcher.touch("just-renewed");
    let running = launcher.script("echo $$ >ready; exec sleep 300");
    let command = launcher.wait_for_processes("ready")[0];

    running.signal(Signal::SIGSTOP);
    wait_for("killed by the guardian", || !is_running(command));

    running.signal(Signal::SIGCONT);
    assert_eq!(running.wait_for_exit_code(), Some(exit::LOST));
}

/// Only root can signal a process of another user. Such a command keeps running, and the supervisor warns about it.
#[test(wire)]
fn a_command_that_became_another_user_is_reported() {
    const OURS: &str = "65534";
    const OTHER: u32 = 65_533;
    if !Uid::effective().is_root() {
        return lockkeeper_testkit::lanes::skip("only root can prepare a command that changes its user");
    }

    let margin_ms = 300;
    let launcher = Launcher::new(LONG_LEASE, margin_ms);
    fs::set_permissions(launcher.path("."), Permissions::from_mode(0o777)).expect("a folder for all");

    // A setuid program of another user, like sudo.
    let changes_user = launcher.path("changes-user");
    fs::copy("/usr/bin/setpriv", &changes_user).expect("copied");
    chown(&changes_user, Some(Uid::from_raw(OTHER)), None).expect("given away");
    fs::set_permissions(&changes_user, Permissions::from_mode(0o4755)).expect("setuid");

    let user = format!("--reuid={OTHER}");
    let running = launcher.start_through(
        &["setpriv", "--reuid", OURS, "--regid", OURS, "--clear-groups"],
        &[
            changes_user.to_str().expect("text"),
            &user,
            "sh",
            "-c",
            "echo $$ >ready; exec sleep 300",
        ],
    );
    let process = launcher.wait_for_processes("ready")[0];

    let wait_for_message = |text: &str| wait_for(text, || launcher.read("stderr").contains(text));
    // The command must be killed even if a message is missing, because nothing else can do it.
    let ran_on = catch_unwind(|| {
        running.signal(Signal::SIGTERM);
        wait_for_message("SIGTERM");
        launcher.lose_lock();
        wait_for_message("continues without the lock");
        is_running(process)
    });
    kill(Pid::from_raw(process), Signal::SIGKILL).expect("root may");
    let ran_on = ran_on.unwrap_or(false);

    let output = running.wait_for_output();
    let stderr = text(&output.stderr);
    assert!(ran_on, "{output:?}");
    assert_eq!(output.status.code(), Some(exit::LOST), "{output:?}");

    let process = process.to_string();
    let lines: Vec<_> = stderr.lines().filter(|line| line.contains(&process)).collect();
    assert_eq!(lines.len(), 2, "{stderr}");
    assert!(lines[0].contains("SIGTERM"), "{stderr}");
    assert!(lines[1].contains("continues without the lock"), "{stderr}");
}
