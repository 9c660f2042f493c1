//! Tests SIGHUP on a terminal under the rules of `elect`, where it otherwise means "reload".

use super::exit;
use super::launcher::{LONG_LEASE, Launcher, MARGIN_MS};
use super::processes::{is_running, wait_for};
use super::screen::Screen;
use lockkeeper_testkit::shell_quoted;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Starts a standby as a background job. Returns the ids of the shell and of the standby.
fn start_standby(launcher: &Launcher, screen: &mut Screen) -> (Pid, Pid) {
    // This file makes the supervisor follow the rules of `elect`.
    launcher.touch("elect");
    launcher.make_lock_busy();

    let folder = launcher.path("");
    let words = launcher.shell_line(&["true"]);
    screen.command(&format!("cd {}; {words} & echo $$ $! >ids", shell_quoted(folder)));

    let ids = launcher.wait_for_processes("ids");
    launcher.wait_for_busy_attempt();
    (Pid::from_raw(ids[0]), Pid::from_raw(ids[1]))
}

#[test]
fn a_standby_ignores_sighup_while_its_terminal_is_open() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let mut screen = Screen::shell();
    start_standby(&launcher, &mut screen);

    // The exit code shows that SIGTERM has ended the standby, and not the earlier SIGHUP.
    screen.command("kill -HUP $!; kill -TERM $!; wait $!");
    screen.assert_exit_code(exit::BY_SIGTERM);
}

#[test]
fn a_standby_obeys_sighup_after_its_terminal_has_closed() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let mut screen = Screen::shell();
    let (shell, standby) = start_standby(&launcher, &mut screen);

    kill(shell, Signal::SIGKILL).expect("killed");
    wait_for("the end of the session", || !is_running(shell.as_raw()));

    kill(standby, Signal::SIGHUP).expect("signalled");
    wait_for("the standby's end", || !is_running(standby.as_raw()));
}
