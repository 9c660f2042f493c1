//! `lockkeeper watch`.

use super::fixture::{JAVA, JAVA_SHOWN, TIMEOUT, execute, lockkeeper};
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

/// Kills the process when the test ends, even after a panic.
struct Watch(std::process::Child);

impl Drop for Watch {
    fn drop(&mut self) {
        // It may have ended before.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// On a terminal, `watch` redraws the alternate screen, and restores the previous content on exit.
#[test(wire, multi_thread)]
async fn a_terminal_is_redrawn_and_restored() {
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
    use std::io::Read;
    use std::sync::{Arc, Mutex};

    let server = RedisServer::start();
    execute(&server, &["HSET", "order:1", JAVA, "1"]).await;

    // A pseudo-terminal. The test keeps it open too, so that the reader below ends only when the test closes it.
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
    grantpt(&master).and_then(|()| unlockpt(&master)).expect("a terminal");
    let name = ptsname(&master, Vec::new())
        .expect("its name")
        .into_string()
        .expect("text");
    let open = || {
        std::fs::File::options()
            .read(true)
            .write(true)
            .open(&name)
            .expect("the terminal")
    };
    let ours = open();

    let child = lockkeeper(&server.url())
        .args(["watch", "--every", "50ms"])
        .env("TERM", "xterm")
        .stdin(Stdio::null())
        .stdout(open())
        .spawn()
        .expect("the CLI");
    let mut child = Watch(child);

    let seen = Arc::new(Mutex::new(String::new()));
    let printed = Arc::clone(&seen);
    let mut screen = std::fs::File::from(master);
    let reader = std::thread::spawn(move || {
        let mut part = [0; 4_096];
        while let Ok(count @ 1..) = screen.read(&mut part) {
            printed
                .lock()
                .expect("no panic")
                .push_str(&String::from_utf8_lossy(&part[..count]));
        }
    });

    let wait_for_text = async |text: &str| {
        wait_until(text, TIMEOUT, async || {
            let seen = seen.lock().expect("no panic").clone();
            if seen.contains(text) { Ok(()) } else { Err(seen) }
        })
        .await;
    };

    // This sequence enters the alternate screen.
    wait_for_text("\u{1b}[?1049h").await;
    wait_for_text(JAVA_SHOWN).await;

    execute(&server, &["HSET", "order:2", JAVA, "1"]).await;
    wait_for_text("order:2").await;

    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(i32::try_from(child.0.id()).expect("a pid")),
        nix::sys::signal::Signal::SIGTERM,
    )
    .expect("it runs");
    // These sequences show the cursor again, and leave the alternate screen.
    wait_for_text("\u{1b}[?25h\u{1b}[?1049l").await;
    assert_eq!(child.0.wait().expect("it ends").code(), Some(0));

    drop(ours);
    reader.join().expect("no panic");
}
