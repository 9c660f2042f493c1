//! `acquire`, `extend`, `release` and `run --resume`, with which the steps of a script share a lock.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use lockkeeper_testkit::RedisServer;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::fixture::{
    Background, Program, assert_busy, assert_ran, code, lockkeeper, run, show, stderr, stdout, try_run,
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

#[test(wire)]
fn the_readmes_pipeline_keeps_its_lock_between_its_steps() {
    let server = RedisServer::start();
    let readme = include_str!("../../../README.md");
    let (_, section) = readme.split_once("## A lock for several steps").unwrap();
    let script = section.split("```").nth(1).unwrap().trim_start_matches("sh\n");

    // Each step shows that a second pipeline would be blocked.
    let rival = "lockkeeper run --wait 0 lock:deploy -- false || [ $? = 75 ]";
    let folder = Path::new(env!("CARGO_BIN_EXE_lockkeeper")).parent().unwrap();
    let output = Command::new("sh")
        .args(["-ec", &script.replace("./migrate", rival).replace("./deploy", rival)])
        .current_dir(server.folder())
        .env(
            "PATH",
            format!("{}:{}", folder.display(), std::env::var("PATH").unwrap()),
        )
        .env("LOCKKEEPER_URL", server.url())
        .env("PIPELINE_URL", "https://ci.example/42")
        .output()
        .unwrap();

    assert_ran(&output);
    assert_eq!(
        stderr(&output).matches("https://ci.example/42").count(),
        2,
        "{output:?}"
    );
    assert_eq!(show(&server, "lock:deploy")["state"], "free");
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
