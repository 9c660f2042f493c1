//! Tests SIGHUP on a terminal under the rules of `elect`, where it otherwise means "reload".

use super::launcher::{LONG_LEASE, Launcher};
use super::processes::{eventually, runs};
use super::screen::Screen;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Starts a standby as a background job. Returns the ids of the shell and of the standby.
fn standby(launcher: &Launcher, screen: &mut Screen) -> (Pid, Pid) {
    launcher.touch("elect");
    launcher.touch("busy");
    let folder = launcher.path("");
    let words = launcher.words(&["true"]).join(" ");
    screen.command(&format!(
        "cd {}; env --default-signal=HUP {words} & echo $$ $! >ids",
        folder.display()
    ));
    let ids = launcher.await_processes("ids");
    eventually("the wait", || launcher.path("waiting").exists());
    (Pid::from_raw(ids[0]), Pid::from_raw(ids[1]))
}

#[test]
fn a_standby_ignores_sighup_while_its_terminal_is_open() {
    let launcher = Launcher::new(LONG_LEASE, 100);
    let mut screen = Screen::shell();
    standby(&launcher, &mut screen);
    screen.command("kill -HUP $!; kill -TERM $!; wait $!");
    screen.expect_code(143);
}

#[test]
fn a_standby_obeys_sighup_after_its_terminal_has_closed() {
    let launcher = Launcher::new(LONG_LEASE, 100);
    let mut screen = Screen::shell();
    let (shell, standby) = standby(&launcher, &mut screen);
    kill(shell, Signal::SIGKILL).expect("killed");
    eventually("the end of the session", || !runs(shell.as_raw()));
    kill(standby, Signal::SIGHUP).expect("signalled");
    eventually("the standby's end", || !runs(standby.as_raw()));
}
