//! `acquire`, `extend`, `release` and `run --resume`, with which the jobs of a pipeline share a lock.

use std::fs::{self, File};
use std::process::{Output, Stdio};

use lockkeeper_testkit::{RedisServer, Relay};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::fixture::{
    Background, Program, assert_busy, assert_ran, code, lockkeeper, run, show, stderr, stdout, try_run, wait_for,
    wait_for_subscriber,
};
use crate::exit;

fn acquire(server: &RedisServer, options: &[&str]) -> String {
    let output = run(server, &[&["acquire", "deploy", "--for", "30m"], options].concat());
    assert_ran(&output);
    stdout(&output)
}

fn with_hold(server: &RedisServer, text: &str, words: &[&str]) -> Output {
    let mut command = lockkeeper(server);
    command.env("LOCKKEEPER_HOLD", text).args(words).output().unwrap()
}

/// The reply to the first or the second transfer is lost, and the process is killed.
#[test(wire = [":detached", "\r\n3600000\r\n"])]
fn no_long_lock_is_left_whose_text_nobody_has(request: &'static str) {
    let server = RedisServer::start();
    assert_ran(&with_hold(&server, &acquire(&server, &[]), &["release", "deploy"]));
    let (relay, file) = (Relay::start(server.address()), server.folder().join("hold"));
    relay.hold_replies_from(request);
    let url = format!("redis://{}", relay.address());
    let mut command = lockkeeper(&server);
    command.args(["acquire", "--url", &url, "deploy", "--for", "1h"]);
    let acquiring = Program(command.stdout(File::create(&file).unwrap()).spawn().unwrap());

    let holder = || show(&server, "deploy")["holders"][0].clone();
    wait_for("the request", || relay.held_bytes() > 0 && holder()["detached"] == true);
    drop(acquiring);

    let is_long = holder()["ttl_ms"].as_u64().unwrap() > 30_000;
    let is_printed = !fs::read(&file).unwrap().is_empty();
    assert_eq!([is_long, is_printed], [request != ":detached"; 2]);
}

#[test(wire)]
fn a_time_that_is_too_long_is_rejected_without_a_wait() {
    let server = RedisServer::start();
    acquire(&server, &[]);

    let output = run(&server, &["acquire", "deploy", "--for", "25h", "--wait", "20s"]);

    assert_eq!(code(&output), exit::USAGE, "{output:?}");
}

#[test(wire)]
fn a_late_release_says_that_its_own_hold_has_ended() {
    let server = RedisServer::start();
    let text = acquire(&server, &[]);
    assert_ran(&with_hold(&server, &text, &["release", "deploy"]));
    acquire(&server, &["--note", "the next one"]);

    let output = with_hold(&server, &text, &["release", "deploy"]);

    assert_eq!(code(&output), exit::LOST);
    assert!(
        stderr(&output).contains("has expired, or was released or resumed"),
        "{output:?}"
    );
    assert_eq!(show(&server, "deploy")["holders"][0]["note"], "the next one");
}

#[test(wire = [["--layout", "redisson"], ["--layout", "plain"]])]
fn a_hold_is_resumed_only_once(layout: [&str; 2]) {
    let server = RedisServer::start();
    let text = acquire(&server, &layout);
    let token = show(&server, "deploy")["token"].to_string();
    let call = |words: &[&str]| with_hold(&server, &text, &[&words[..1], &layout, &words[1..]].concat());
    let resume = ["run", "--resume", "deploy", "--", "printenv", "LOCKKEEPER_TOKEN"];

    assert_eq!(stdout(&call(&resume)).trim(), token);

    assert_eq!(show(&server, "deploy")["state"], "free");
    for words in [
        &resume[..],
        &["extend", "deploy", "--for", "1m"],
        &["release", "deploy"],
    ] {
        let output = call(words);
        assert_eq!((code(&output), &*stdout(&output)), (exit::LOST, ""), "{output:?}");
    }
}

#[test(wire)]
fn listings_show_the_note_as_text_and_hide_the_secret() {
    let server = RedisServer::start();
    let text = acquire(&server, &["--note", "pipeline \u{1b}[2J 42"]);
    let secret = text.split('.').nth(2).unwrap();

    for words in [
        &["show", "deploy"][..],
        &["show", "--json", "deploy"],
        &["ls"],
        &["ls", "--json"],
    ] {
        let printed = stdout(&run(&server, words));
        assert!(
            printed.contains("pipeline") && printed.contains("detached"),
            "{printed}"
        );
        assert!(!printed.contains(secret) && !printed.contains('\u{1b}'), "{printed}");
        assert!(!printed.contains("connection unknown"), "{printed}");
    }

    let blocked = run(&server, &["acquire", "deploy", "--for", "1m", "--wait", "0"]);
    assert!(assert_busy(&blocked).contains("pipeline"), "{blocked:?}");
    assert_eq!(stdout(&blocked), "");
}

#[test(wire)]
fn a_text_is_read_as_people_save_it_and_is_never_printed() {
    let server = RedisServer::start();
    let text = acquire(&server, &[]);
    let text = text.trim();
    let file = server.folder().join("hold");
    let extend = |name, content: &str| {
        fs::write(&file, content).unwrap();
        run(
            &server,
            &["extend", name, "--for", "1m", "--hold-file", file.to_str().unwrap()],
        )
    };

    for content in [text.to_owned(), format!("\u{feff}{text}\r\n"), format!(" {text} \n\n")] {
        assert_ran(&extend("deploy", &content));
    }

    for (output, cause) in [
        (extend("deploy", ""), "its first line is empty"),
        (extend("deploy", &text[..text.len() - 1]), "damaged or incomplete"),
        (extend("deploy", &format!("HOLD={text}")), "must start with"),
        (extend("other", text), "another lock"),
        (run(&server, &["release", "deploy"]), "set LOCKKEEPER_HOLD"),
        (run(&server, &["release", "deploy", text]), "which is a secret"),
        (
            run(&server, &["release", "deploy", "--hold-file", text]),
            "which is a secret",
        ),
    ] {
        let message = stderr(&output);
        assert_eq!(code(&output), exit::USAGE, "{message}");
        assert!(message.contains(cause) && !message.contains(&text[12..40]), "{message}");
    }
    assert_busy(&try_run(&server, &[], &["deploy"]));
}

#[test(wire)]
fn a_hold_that_cannot_be_printed_is_released() {
    let server = RedisServer::start();
    let (reader, closed_pipe) = std::io::pipe().unwrap();
    drop(reader);

    for out in [Stdio::from(File::create("/dev/full").unwrap()), closed_pipe.into()] {
        let mut command = lockkeeper(&server);
        let output = command
            .args(["acquire", "deploy", "--for", "30m"])
            .stdout(out)
            .output()
            .unwrap();

        assert_eq!(code(&output), 1, "{output:?}");
        assert_eq!(show(&server, "deploy")["state"], "free");
    }
}

#[test(wire)]
fn a_waiting_acquire_that_is_stopped_leaves_the_queue() {
    let server = RedisServer::start();
    let holder = Background::start(&server, &[], "deploy").wait_for_start();
    let mut command = lockkeeper(&server);
    let mut waiter = Program(
        command
            .args(["acquire", "deploy", "--for", "30m", "-q"])
            .spawn()
            .unwrap(),
    );
    wait_for_subscriber(&server);

    kill(Pid::from_raw(waiter.0.id().cast_signed()), Signal::SIGTERM).unwrap();

    assert_eq!(waiter.0.wait().unwrap().code(), Some(143));
    holder.assert_finishes();
    assert_eq!(show(&server, "deploy")["state"], "free");
}

#[test(wire)]
fn a_forced_unlock_accepts_the_owner_as_show_prints_it() {
    let server = RedisServer::start();
    for form in ["{id}", "{hash}", "[{hash}]", "{id} [{hash}]:"] {
        let _running = Background::start(&server, &[], "deploy").wait_for_start();
        let holder = &show(&server, "deploy")["holders"][0];
        let [id, hash] = ["owner", "owner_hash"].map(|field| holder[field].as_str().unwrap());
        let chosen = form.replace("{id}", id).replace("{hash}", hash);

        assert_ran(&run(&server, &["unlock", "--force", "--holder", &chosen, "deploy"]));
        assert_eq!(show(&server, "deploy")["state"], "free");
    }

    acquire(&server, &[]);
    assert_ran(&run(&server, &["unlock", "--force", "deploy"]));
    assert_eq!(show(&server, "deploy")["state"], "free");
}
