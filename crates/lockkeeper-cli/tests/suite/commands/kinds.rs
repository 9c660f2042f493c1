//! `run --as` with real processes, for each kind of lock.

use std::assert_matches;

use lockkeeper_testkit::RedisServer;

use super::fixture::{
    Background, assert_busy, assert_ran, code, run, show, side_by_side, stderr, stdout, try_run, wait_for,
};
use crate::exit;

#[test(wire)]
fn a_fair_lock_is_taken_in_order_and_shows_who_waits() {
    let server = RedisServer::start();
    let fair = ["--as", "fair"];
    let waiters = || show(&server, "line")["waiters"].as_array().map_or(0, Vec::len);

    let holder = Background::start(&server, &fair, "line").wait_for_start();
    assert_busy(&try_run(&server, &fair, &["line"]));

    let second = Background::start(&server, &fair, "line");
    wait_for("the second waits", || waiters() == 1);
    let third = Background::start(&server, &fair, "line");
    wait_for("the third waits", || waiters() == 2);

    let found = show(&server, "line");
    assert_eq!(found["kind"], "fair mutex");
    assert_eq!(found["state"], "held");

    holder.finish_command();
    let second = second.wait_for_start();
    assert!(!third.has_started(), "two holders: the third is out of its turn");
    second.finish_command();
    let third = third.wait_for_start();

    third.finish_command();
    for ended in [holder, second, third] {
        assert_eq!(ended.wait_for_exit_code(), Some(0));
    }
}

#[test(wire)]
fn readers_run_together_and_a_writer_alone() {
    let server = RedisServer::start();
    let read = ["--as", "read"];
    let write = ["--as", "write"];

    let one = Background::start(&server, &read, "prices").wait_for_start();
    let two = Background::start(&server, &read, "prices").wait_for_start();
    assert_busy(&try_run(&server, &write, &["prices"]));

    let found = show(&server, "prices");
    assert_eq!(found["kind"], "read-write lock");
    assert_eq!(found["state"], "held");
    let holders = found["holders"].as_array().unwrap();
    assert_eq!(holders.len(), 2);
    for holder in holders {
        assert_eq!(holder["mode"], "read");

        // Most of the default lease of 30 s is left.
        assert!(holder["ttl_ms"].as_u64() > Some(20_000));
    }

    for reader in [one, two] {
        reader.assert_finishes();
    }

    let writer = Background::start(&server, &write, "prices").wait_for_start();
    assert_busy(&try_run(&server, &read, &["prices"]));
    assert_busy(&try_run(&server, &write, &["prices"]));
    assert_eq!(show(&server, "prices")["holders"][0]["mode"], "write");

    let output = run(&server, &["unlock", "--force", "prices"]);
    assert_eq!(code(&output), 0, "{output:?}");
    assert_ran(&try_run(&server, &read, &["prices"]));
    drop(writer);
}

#[test(wire)]
fn permits_limit_concurrent_commands() {
    let server = RedisServer::start();
    let permit = ["--as", "permit", "--permits", "2"];

    let one = Background::start(&server, &permit, "workers").wait_for_start();
    let two = Background::start(&server, &permit, "workers").wait_for_start();
    assert_busy(&try_run(&server, &permit, &["workers"]));
    // Without `--permits`, the existing number applies.
    assert_busy(&try_run(&server, &["--as", "permit"], &["workers"]));

    let found = show(&server, "workers");
    assert_eq!(found["kind"], "semaphore");
    assert_eq!(found["state"], "held");
    assert_eq!(found["holders"].as_array().unwrap().len(), 2);
    assert_eq!(found["counts"]["available"], 0);
    assert_eq!(found["counts"]["acquired"], 2);

    let three = Background::start(&server, &permit, "workers");
    one.finish_command();
    let three = three.wait_for_start();
    for ended in [one, two, three] {
        ended.assert_finishes();
    }

    let found = show(&server, "workers");
    assert_eq!(found["counts"]["available"], 2);
    assert_eq!(found["state"], "free");
}

#[test(wire)]
fn a_new_number_of_permits_replaces_the_old_one() {
    let server = RedisServer::start();
    let permits = |total| ["--as", "permit", "--permits", total];
    let _holder = Background::start(&server, &permits("1"), "workers").wait_for_start();
    assert_ran(&try_run(&server, &permits("2"), &["workers"]));
    assert_busy(&try_run(&server, &permits("1"), &["workers"]));
}

#[test(wire)]
fn unset_permits_are_reported_at_once() {
    let server = RedisServer::start();
    let unset = "no permits are set; --permits N sets them";

    let waiting = Background::start(&server, &["--as", "permit"], "workers");
    wait_for("the warning", || waiting.errors().contains(unset));

    let output = run(
        &server,
        &["run", "--as", "permit", "--wait", "0", "workers", "--", "true"],
    );
    let printed = stderr(&output);
    assert_eq!(code(&output), exit::NOT_ACQUIRED, "{printed}");
    assert_eq!(printed.matches(unset).count(), 1, "{printed}");

    // Setting the permits unblocks the waiter. There are enough for both processes, in either order.
    assert_ran(&try_run(&server, &["--as", "permit", "--permits", "2"], &["workers"]));
    waiting.assert_finishes();
}

/// Shortly before a wait ends, the CLI checks that the server still replies. Otherwise it would not report "busy".
#[test(wire = ["0"], timed = ["2s"])]
fn each_kind_explains_why_it_is_busy(wait: &str) {
    let server = RedisServer::start();
    // The options of the holder, those of the waiter, and a part of its error.
    let cases: [(&[&str], &[&str], &str); 6] = [
        (&["--as", "mutex"], &["--as", "mutex"], "held by sh on"),
        (&["--as", "fair"], &["--as", "fair"], "held by sh on"),
        (
            &["--as", "write"],
            &["--as", "read"],
            "a writer holds it or is waiting for it",
        ),
        (
            &["--as", "read"],
            &["--as", "write"],
            "readers or another writer hold it",
        ),
        (
            &["--as", "permit", "--permits", "1"],
            &["--as", "permit"],
            "no permit is available",
        ),
        (&["--once-per", "400d"], &["--once-per", "400d"], "held by"),
    ];

    side_by_side(cases.into_iter().enumerate(), |(index, (held, asked, printed))| {
        let name = format!("name-{index}");
        let holder = Background::start(&server, held, &name).wait_for_start();

        let words = [&["run", "--wait", wait], asked, &[&name, "--", "true"]].concat();
        let text = assert_busy(&run(&server, &words));

        // Apart from the reports of the wait, there is exactly one line.
        let errors: Vec<_> = text
            .lines()
            .filter(|line| !line.starts_with("lockkeeper: waiting for"))
            .collect();
        assert_matches!(*errors, [error] if error.contains(printed), "{asked:?}: {text}");

        holder.assert_finishes();
    });
}

#[test(wire)]
fn a_name_may_begin_with_a_dash() {
    let server = RedisServer::start();
    let output = run(
        &server,
        &["run", "--name=-x", "--", "sh", "-c", "echo $LOCKKEEPER_NAME"],
    );
    assert_eq!(stdout(&output), "-x\n", "{output:?}");
    assert_eq!(code(&run(&server, &["show", "--", "-x"])), 0);
}

#[test(wire)]
fn a_nested_shared_lock_does_not_inherit_the_outer_token() {
    let server = RedisServer::start();
    let script = "echo ${LOCKKEEPER_TOKEN-none} ${LOCKKEEPER_TOKEN_1-none}";

    for (outer, inner) in [
        ("outer", "--as read inner"),
        ("outer", "--as permit --permits 1 inner"),
        ("--all outer a", "--as read --all first second"),
    ] {
        let mut words = vec!["run"];
        words.extend(outer.split(' '));
        words.extend(["--", env!("CARGO_BIN_EXE_lockkeeper"), "run"]);
        words.extend(inner.split(' '));
        words.extend(["--", "sh", "-c", script]);

        let output = run(&server, &words);

        assert_ran(&output);
        assert_eq!(stdout(&output), "none none\n", "{inner}");
    }
}

#[test(wire)]
fn only_exclusive_locks_have_a_token() {
    let server = RedisServer::start();
    let script = "echo ${LOCKKEEPER_TOKEN-none}";

    for (kind, has_token) in [
        ("mutex", true),
        ("fair", true),
        ("write", true),
        ("read", false),
        ("permit", false),
    ] {
        let permits: &[&str] = if kind == "permit" { &["--permits", "1"] } else { &[] };
        let words = [&["run", "--as", kind], permits, &[kind, "--", "sh", "-c", script]].concat();

        let output = run(&server, &words);

        assert_eq!(code(&output), 0, "{output:?}");
        let token = stdout(&output);
        assert_eq!(token.trim().parse::<u64>().is_ok(), has_token, "{kind}: {token}");
    }
}

#[test(wire)]
fn a_name_of_another_kind_is_reported() {
    let server = RedisServer::start();
    let holder = Background::start(&server, &[], "mine").wait_for_start();

    for kind in ["read", "write", "permit"] {
        let output = run(&server, &["run", "--as", kind, "mine", "--", "true"]);
        assert_eq!(code(&output), exit::FAILURE, "{output:?}");
        let text = stderr(&output);
        assert!(text.contains("must use the same kind"), "{text}");
    }

    holder.assert_finishes();
}

#[test(wire, multi_thread)]
async fn beside_a_key_of_set_nx_the_plain_layout_is_advised_and_shares_it() {
    let server = RedisServer::start();
    server
        .query::<()>(redis::cmd("SET").arg(&["old", "1", "NX", "PX", "3600000"]))
        .await;

    for options in [&[][..], &["--any"], &["--once-per", "1h"]] {
        let attempt = |layout: &[&str]| try_run(&server, &[options, layout].concat(), &["old"]);

        let output = attempt(&[]);
        assert!(stderr(&output).contains("--layout plain"), "{output:?}");

        let output = attempt(&["--layout", "plain"]);
        assert!(!output.status.success(), "two holders");
        assert_eq!(code(&output), exit::NOT_ACQUIRED, "{output:?}");
    }
}
