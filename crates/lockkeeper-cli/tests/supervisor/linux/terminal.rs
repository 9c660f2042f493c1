//! Job control on a real terminal.

use super::exit;
use super::launcher::{LONG_LEASE, Launcher, Lease, MARGIN_MS};
use super::processes::{is_running, is_stopped, parent, wait_for};
use super::screen::{INTERRUPT, SUSPEND, Screen};
use lockkeeper_testkit::shell_quoted;

/// Writes the script to a file, and returns the shell command that runs it under a supervisor.
///
/// Commands print sums such as `$((3 + 4))`, so that the terminal's echo of a command cannot pass for its output.
fn supervised(launcher: &Launcher, script: &str) -> String {
    let path = launcher.path("script");
    std::fs::write(&path, format!("cd {}\n{script}\n", shell_quoted(launcher.path("")))).expect("written");
    launcher.shell_line(&["sh", path.to_str().expect("text")])
}

/// The processes in the file `ready`, which begins with the main one, and their supervisor.
fn wait_for_job(launcher: &Launcher) -> Vec<i32> {
    let mut processes = launcher.wait_for_processes("ready");
    let guardian = parent(processes[0]);
    processes.push(parent(guardian));
    processes
}

#[test]
fn the_command_has_the_terminal() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let mut screen = Screen::shell();
    screen.command(&supervised(
        &launcher,
        "echo ready-$((3 + 4)); read word; echo \"word:$word:\"; exit 5",
    ));
    screen.wait_for("ready-7");

    screen.type_line("hello");
    screen.wait_for("word:hello:");
    screen.assert_exit_code(5);
}

#[test]
fn an_interrupt_key_reaches_the_command_once() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let mut screen = Screen::shell();

    // The script waits for a file instead of input, because shells may lose input that is typed around a signal.
    let script = "trap 'echo int >>ints' INT; echo ready-$((3 + 4)); until [ -e go ]; do sleep 0.01; done; exit 5";
    screen.command(&supervised(&launcher, script));
    screen.wait_for("ready-7");

    screen.type_keys(INTERRUPT);
    launcher.wait_for_file("ints");

    launcher.touch("go");
    screen.assert_exit_code(5);
    assert_eq!(launcher.read("ints"), "int\n");

    // A command without a trap dies of the key.
    screen.command(&supervised(&launcher, "echo again-$((3 + 4)); exec sleep 300"));
    screen.wait_for("again-7");
    screen.type_keys(INTERRUPT);
    screen.assert_exit_code(exit::BY_SIGINT);
}

#[test]
fn the_suspend_key_stops_the_job_and_it_can_go_on() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let mut screen = Screen::shell();
    let script = "sleep 300 & echo $$ $! >ready; read word; echo \"word:$word:\"; kill $!; exit 5";
    screen.command(&supervised(&launcher, script));
    let processes = wait_for_job(&launcher);

    for round in 0..3 {
        screen.type_keys(SUSPEND);
        screen.wait_for("Stopped");
        wait_for("all stopped", || processes.iter().all(|process| is_stopped(*process)));

        screen.command(&format!("echo free-{round}-$((3 + 4))"));
        screen.wait_for(&format!("free-{round}-7"));
        screen.command("fg");
        wait_for("all going on", || !processes.iter().any(|process| is_stopped(*process)));
    }

    screen.type_line("hello");
    screen.wait_for("word:hello:");
    screen.assert_exit_code(5);
}

#[test(timed)]
fn a_job_suspended_past_its_lease_never_goes_on() {
    let launcher = Launcher::new(Lease::Renewed(500), MARGIN_MS);
    let mut screen = Screen::shell();
    screen.command(&supervised(
        &launcher,
        "echo $$ >ready; while :; do echo x >>work; done",
    ));
    let command = launcher.wait_for_processes("ready")[0];

    screen.type_keys(SUSPEND);
    screen.wait_for("Stopped");
    wait_for("stopped or killed", || is_stopped(command) || !is_running(command));

    let work = launcher.read("work");
    wait_for("the end of the lease", || !is_running(command));

    screen.command("fg");
    screen.assert_exit_code(exit::LOST);
    assert_eq!(launcher.read("work"), work, "the command ran after the lease expired");
}

#[test]
fn a_background_job_stops_when_it_reads_and_gets_the_terminal_in_front() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let mut screen = Screen::shell();
    screen.command(&format!(
        "{} &",
        supervised(&launcher, "echo $$ >ready; read word; echo \"word:$word:\"; exit 5")
    ));

    let processes = wait_for_job(&launcher);
    wait_for("stopped for reading", || {
        processes.iter().all(|process| is_stopped(*process))
    });

    // The shell learns of the stop only when the last thread has stopped. Until then, `fg` sends no SIGCONT.
    screen.command("wait $!");
    screen.command("fg");

    screen.type_line("hello");
    screen.wait_for("word:hello:");
    screen.assert_exit_code(5);
}

#[test]
fn in_a_pipeline_the_command_can_still_ask_for_the_terminal() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let mut screen = Screen::shell();
    let script = "read piped; echo ready-$((3 + 4)); read typed </dev/tty; echo \"both:$piped:$typed:\"";
    screen.command(&format!("echo data | {} | cat", supervised(&launcher, script)));
    screen.wait_for("ready-7");

    screen.type_line("hello");
    screen.wait_for("both:data:hello:");

    // The interrupt key ends a pipeline too.
    screen.command(&format!(
        "sleep 300 | {}",
        supervised(&launcher, "echo again-$((3 + 4)); exec sleep 300")
    ));
    screen.wait_for("again-7");
    screen.type_keys(INTERRUPT);
    screen.assert_exit_code(exit::BY_SIGINT);
}

#[test]
fn the_wait_for_the_lock_can_be_suspended_and_interrupted() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    launcher.make_lock_busy();
    let mut screen = Screen::shell();
    let words = supervised(&launcher, "exit 5");
    screen.command(&words);
    launcher.wait_for_busy_attempt();

    screen.type_keys(SUSPEND);
    screen.wait_for("Stopped");

    std::fs::remove_file(launcher.path("busy")).expect("removed");
    screen.command("fg");
    screen.assert_exit_code(5);

    // A second supervisor is interrupted while it waits.
    std::fs::remove_file(launcher.path("waiting")).expect("removed");
    launcher.make_lock_busy();
    screen.command(&words);
    launcher.wait_for_busy_attempt();
    screen.type_keys(INTERRUPT);
    screen.assert_exit_code(exit::BY_SIGINT);
}

#[test]
fn the_modes_of_the_terminal_come_back_after_a_kill() {
    let margin_ms = 50;
    let launcher = Launcher::new(LONG_LEASE, margin_ms);
    let words = supervised(&launcher, "trap '' TERM; stty raw -echo; echo >ready; exec sleep 300");
    // No job control here: such a shell would put the modes back itself.
    let mut screen = Screen::open(&["sh", "-c", &format!("{words}; echo code-$?-; stty -a; echo all-shown")]);
    launcher.wait_for_file("ready");

    launcher.lose_lock();
    screen.wait_for(&format!("code-{}-", exit::LOST));
    // `stty -a` would list these modes as "-icanon" and "-echo" if they were still off.
    screen.wait_for(" icanon");
    screen.wait_for(" echo ");
    screen.wait_for("all-shown");
}

#[test]
fn a_suspend_key_that_no_shell_would_undo_is_ignored() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let words = supervised(
        &launcher,
        "echo ready-$((3 + 4)); read word; echo \"word:$word:\"; exit 5",
    );
    let mut screen = Screen::open(&["sh", "-c", &format!("{words}; echo code-$?-")]);
    screen.wait_for("ready-7");

    screen.type_keys(SUSPEND);
    screen.type_line("hello");
    screen.wait_for("word:hello:");
    screen.wait_for("code-5-");
}

#[test]
fn the_interrupt_key_ends_a_calling_script() {
    // The key comes while the command runs, or while the supervisor waits. The file `sign` appears at that point.
    for (state, sign) in [("free", "ready"), ("busy", "waiting")] {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        launcher.touch(state);
        let mut screen = Screen::shell();
        let script = supervised(&launcher, "echo >ready; read word") + "; exit 5";
        screen.command(&format!("bash -c {}", shell_quoted(script)));
        wait_for(sign, || launcher.path(sign).exists());

        screen.type_keys(INTERRUPT);
        screen.assert_exit_code(exit::BY_SIGINT);
    }
}

#[test]
fn a_pager_can_read_the_terminal_while_the_command_runs() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let mut screen = Screen::shell();
    let pager = "(read line; echo ready-$((3 + 4)); read word </dev/tty; echo \"word:$word:\")";
    screen.command(&format!("{} | {pager}", supervised(&launcher, "exec yes")));
    screen.wait_for("ready-7");

    screen.type_line("hello");
    screen.wait_for("word:hello:");
    screen.assert_exit_code(0);
}

#[test(timed)]
fn a_nested_job_suspended_past_its_own_lease_is_killed() {
    let outer = Launcher::new(LONG_LEASE, MARGIN_MS);
    let inner = Launcher::new(Lease::Renewed(500), MARGIN_MS);
    let mut screen = Screen::shell();
    screen.command(&supervised(
        &outer,
        &supervised(&inner, "echo $$ >ready; exec sleep 300"),
    ));
    let command = inner.wait_for_processes("ready")[0];

    screen.type_keys(SUSPEND);
    screen.wait_for("Stopped");
    wait_for("the end of the inner lease", || !is_running(command));

    screen.command("fg");
    screen.assert_exit_code(exit::LOST);
}
