//! `lockkeeper watch`.

use super::fixture::{JAVA, JAVA_SHOWN, TIMEOUT, execute, lockkeeper, run, text};
use crate::terminal::Terminal;
use lockkeeper_testkit::{Process, RedisServer, wait_until};
use serde_json::Value;
use std::process::Stdio;

pub(crate) fn start_watch(url: &str, words: &[&str]) -> Process {
    let mut command = lockkeeper(url);
    command
        .args(["watch", "--every", "50ms"])
        .args(words)
        .stderr(Stdio::piped());
    Process::from_command(command).expect("a process")
}

pub(crate) async fn next_change(process: &mut Process) -> (String, Value) {
    let line = process.next_line(TIMEOUT).await.expect("a line");
    let line: Value = serde_json::from_str(&line).expect("JSON");
    (line["change"].as_str().expect("a change").to_owned(), line)
}

#[test(wire, multi_thread)]
async fn each_change_is_printed_until_an_interrupt() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "order:1", JAVA, "1"]).await;
    execute(&server, &["PEXPIRE", "order:1", "600000"]).await;

    let mut watch = start_watch(&server.url(), &["--json", "order:*"]);
    let (change, lock) = next_change(&mut watch).await;
    assert_eq!(change, "added");
    assert_eq!(lock["name"], "order:1");

    execute(&server, &["HINCRBY", "order:1", JAVA, "1"]).await;
    let (change, lock) = next_change(&mut watch).await;
    assert_eq!(change, "changed");
    assert_eq!(lock["holders"][0]["holds"], 2);

    // The name "other" does not match the pattern, so the next line is the removal.
    execute(&server, &["HSET", "other", JAVA, "1"]).await;
    execute(&server, &["DEL", "order:1"]).await;
    let (change, lock) = next_change(&mut watch).await;
    assert_eq!(change, "removed");
    assert_eq!(lock["name"], "order:1");

    execute(&server, &["HSET", "order:2", JAVA, "1"]).await;
    let (change, lock) = next_change(&mut watch).await;
    assert_eq!(change, "added");
    assert_eq!(lock["holders"][0]["ttl_ms"], Value::Null);

    interrupt(&watch);
    assert_eq!(watch.wait(TIMEOUT).await.expect("it ends").code(), Some(0));
}

fn interrupt(process: &Process) {
    use nix::sys::signal::{Signal, kill};
    let pid = nix::unistd::Pid::from_raw(i32::try_from(process.pid()).expect("a pid"));
    kill(pid, Signal::SIGINT).expect("it runs");
}

#[test(wire, multi_thread)]
async fn it_outlives_an_outage_of_the_server() {
    let server = RedisServer::builder().append_only().start();
    let mut watch = start_watch(&server.url(), &["--json"]);
    execute(&server, &["HSET", "order:1", JAVA, "1"]).await;
    assert_eq!(next_change(&mut watch).await.0, "added");

    server.kill();
    server.restart();
    execute(&server, &["HSET", "order:2", JAVA, "1"]).await;

    wait_until("the new one", TIMEOUT, async || {
        let (change, lock) = next_change(&mut watch).await;
        if change == "added" && lock["name"] == "order:2" {
            Ok(())
        } else {
            Err(lock)
        }
    })
    .await;
}

/// On a terminal, `watch` redraws the alternate screen, and restores the previous content on exit.
#[test(wire, multi_thread)]
async fn a_terminal_is_redrawn_and_restored() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "order:1", JAVA, "1"]).await;
    let terminal = Terminal::open();
    let mut child = terminal.start(&server.url(), &["watch", "--every", "50ms"]);

    // This sequence enters the alternate screen.
    terminal.wait_for_text("\u{1b}[?1049h").await;
    terminal.wait_for_text(JAVA_SHOWN).await;

    execute(&server, &["HSET", "order:2", JAVA, "1"]).await;
    terminal.wait_for_text("order:2").await;

    // An error starts at the top of the screen, in place of the table.
    server.kill();
    terminal.wait_for_text("\u{1b}[Hthe server could not be reached").await;

    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(i32::try_from(child.0.id()).expect("a pid")),
        nix::sys::signal::Signal::SIGTERM,
    )
    .expect("it runs");
    // These sequences show the cursor again, and leave the alternate screen.
    terminal.wait_for_text("\u{1b}[?25h\u{1b}[?1049l").await;
    assert_eq!(child.0.wait().expect("it ends").code(), Some(0));
}

async fn write_locks(server: &RedisServer, numbers: std::ops::Range<u32>) {
    for number in numbers {
        execute(server, &["HSET", &format!("order:{number}"), JAVA, "1"]).await;
    }
}

#[test(wire, multi_thread)]
async fn a_table_that_exceeds_the_terminal_says_so() {
    let server = RedisServer::start();
    write_locks(&server, 0..26).await;

    let terminal = Terminal::open();
    let _watch = terminal.start(&server.url(), &["watch"]);

    // This sequence ends a screen.
    let output = terminal.wait_for_text("\u{1b}[J").await;
    let (screen, _) = output.split_once("\u{1b}[J").expect("a screen");
    assert_eq!(screen.lines().count(), 24, "{screen}");
    assert_eq!(screen.matches("order:").count(), 22, "{screen}");
    assert!(screen.contains("showing 22 of 26"), "{screen}");
}

#[test(wire, multi_thread)]
async fn json_that_is_cut_off_says_so_and_removes_only_released_locks() {
    let server = RedisServer::start();
    write_locks(&server, 0..10).await;
    let is_cut_off = || text(&run(&server.url(), &["ls", "--json", "--limit=10"]).stderr).contains("there are more");
    assert!(!is_cut_off());

    let errors = server.folder().join("errors");
    let mut command = lockkeeper(&server.url());
    command.args(["watch", "--every=50ms", "--json", "--limit=10"]);
    command.stderr(std::fs::File::create(&errors).expect("a file"));
    let mut watch = Process::from_command(command).expect("a process");
    for _ in 0..10 {
        assert_eq!(next_change(&mut watch).await.0, "added");
    }

    write_locks(&server, 10..40).await;
    assert!(is_cut_off());
    wait_until("the notice", TIMEOUT, async || {
        std::fs::read_to_string(&errors)
            .expect("a file")
            .contains("there are more")
    })
    .await;

    execute(&server, &["DEL", "order:7"]).await;
    let (change, lock) = next_change(&mut watch).await;
    assert_eq!((&*change, &lock["name"]), ("removed", &"order:7".into()));
    assert_eq!(next_change(&mut watch).await.0, "added");
}
