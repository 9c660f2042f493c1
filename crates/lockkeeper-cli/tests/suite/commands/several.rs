//! `run` with several NAMEs. With `--all`, all of them are held, or none. With `--any`, one of them is.

use lockkeeper_testkit::RedisServer;

use super::fixture::{Background, assert_busy, assert_ran, code, run, show, side_by_side, stdout, try_run, wait_for};
use crate::exit;

const KINDS: [&[&str]; 6] = [
    &["--as", "mutex"],
    &["--as", "fair"],
    &["--as", "read"],
    &["--as", "write"],
    &["--as", "permit", "--permits", "1"],
    &["--layout", "plain"],
];

/// Whether a client has subscribed to a channel of the name.
fn is_awaited(server: &RedisServer, name: &str) -> bool {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let channels = runtime.block_on(server.pubsub_channels());
    channels.iter().any(|channel| channel.contains(&format!("{{{name}}}")))
}

/// The options that acquire all names as locks of this kind.
fn all_as<'a>(kind: &[&'a str]) -> Vec<&'a str> {
    [&["--all"], kind].concat()
}

/// The options of a lock that conflicts with `kind`.
fn against<'a>(kind: &'a [&'a str]) -> &'a [&'a str] {
    if kind.contains(&"read") {
        &["--as", "write"]
    } else {
        kind
    }
}

#[test(wire)]
fn several_names_are_taken_together() {
    let server = RedisServer::start();
    let holder = Background::start_as(&server, "run", &["--all"], &["b", "a"]).wait_for_start();

    // An owner id begins with the id of its process, followed by a colon. Both names have the same process.
    let processes = ["a", "b"].map(|name| {
        let found = show(&server, name);
        assert_eq!(found["kind"], "mutex");
        assert_eq!(found["state"], "held");
        let owner = found["holders"][0]["owner"].as_str().unwrap();
        owner.split_once(':').unwrap().0.to_owned()
    });
    assert_eq!(processes[0], processes[1]);

    assert_busy(&try_run(&server, &[], &["a"]));
    assert_busy(&try_run(&server, &["--all"], &["c", "b"]));
    assert_eq!(show(&server, "c")["state"], "free");

    let next = Background::start_as(&server, "run", &["--all"], &["a", "c"]);
    holder.assert_finishes();
    let next = next.wait_for_start();
    assert_eq!(show(&server, "b")["state"], "free");

    // If one lock is force-unlocked, all count as lost.
    assert_eq!(code(&run(&server, &["unlock", "--force", "c"])), 0);
    next.finish_command();
    assert_eq!(next.wait_for_exit_code(), Some(exit::LOST));
    wait_for("the other name to be free", || show(&server, "a")["state"] == "free");
}

#[test(wire = KINDS)]
fn of_every_kind_all_are_held_or_none(kind: &[&str]) {
    let server = RedisServer::start();
    let all = ["x", "y", "z"];

    // If any one name is busy, the others are released before the CLI exits.
    for busy in all {
        let holder = Background::start(&server, against(kind), busy).wait_for_start();
        assert_busy(&try_run(&server, &all_as(kind), &all));

        for name in all {
            let is_held = show(&server, name)["state"] == "held";
            assert_eq!(is_held, name == busy, "{name}, with {busy} busy");
        }
        holder.assert_finishes();
    }

    // While all are held, each is busy. A name that the next caller does not want becomes free.
    let holder = Background::start_as(&server, "run", &all_as(kind), &all).wait_for_start();
    for name in all {
        assert_busy(&try_run(&server, against(kind), &[name]));
    }

    let waiting = Background::start_as(&server, "run", &all_as(against(kind)), &["z", "x"]);
    wait_for("the wait", || is_awaited(&server, "x") || is_awaited(&server, "z"));
    holder.assert_finishes();

    let waiting = waiting.wait_for_start();
    assert_ran(&try_run(&server, kind, &["y"]));
    waiting.assert_finishes();

    for name in all {
        assert_ne!(show(&server, name)["state"], "held");
    }
}

#[test(timed)]
fn a_wait_that_ends_holds_none() {
    side_by_side(KINDS, |kind| {
        let server = RedisServer::start();
        let holder = Background::start(&server, against(kind), "y").wait_for_start();

        let words = [&["run", "--wait", "2s", "--all"], kind, &["x", "y", "--", "true"]].concat();
        assert_busy(&run(&server, &words));
        assert_ne!(show(&server, "x")["state"], "held", "{kind:?}");

        holder.assert_finishes();
    });
}

#[test(wire = KINDS)]
fn a_wait_that_a_signal_ends_holds_none(kind: &[&str]) {
    let server = RedisServer::start();
    let holder = Background::start(&server, against(kind), "y").wait_for_start();

    let waiting = Background::start_as(&server, "run", &all_as(kind), &["x", "y"]);
    wait_for("the wait", || is_awaited(&server, "y"));

    waiting.signal(nix::sys::signal::Signal::SIGTERM);
    assert!(!waiting.wait_for_exit().0.success());
    wait_for("its release", || show(&server, "x")["state"] != "held");

    holder.assert_finishes();
}

#[test(stores = KINDS)]
fn callers_in_any_order_never_deadlock(kind: &[&str]) {
    let server = RedisServer::start();
    let sets = [["a", "b"], ["b", "c"], ["c", "a"]];

    // Three callers for each set. The sets form a cycle, and each command ends as soon as it has started.
    let mut callers = Vec::new();
    for names in sets.iter().cycle().take(9) {
        let caller = Background::start_as(&server, "run", &all_as(kind), names);
        caller.finish_command();
        callers.push(caller);
    }

    for caller in callers {
        assert_eq!(caller.wait_for_exit_code(), Some(0));
    }
}

#[test(wire)]
fn each_name_has_its_own_variables() {
    let server = RedisServer::start();
    // Where Redisson's token key exists, a name's tokens rise from its value, and `show` reports the last one even
    // after the release. These two values keep the tokens of the two names apart.
    let floors = [
        ("redisson_lock_token:{one}", 1_u64 << 51),
        ("redisson_lock_token:{two}", 1 << 52),
    ];

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let () = runtime.block_on(server.query(redis::cmd("MSET").arg(&floors)));

    let script = "echo $LOCKKEEPER_NAME_1,$LOCKKEEPER_NAME_2,${LOCKKEEPER_NAME-none} \
                  ${LOCKKEEPER_TOKEN_1-none} ${LOCKKEEPER_TOKEN_2-none}";
    for (kind, has_tokens) in [("mutex", true), ("fair", true), ("read", false)] {
        let output = run(
            &server,
            &["run", "--all", "--as", kind, "two", "one", "--", "sh", "-c", script],
        );
        assert_eq!(code(&output), 0, "{output:?}");

        let text = stdout(&output);
        let words: Vec<_> = text.split_whitespace().collect();
        assert_eq!(words[0], "two,one,none");

        let tokens: Vec<Option<u64>> = words[1..].iter().map(|token| token.parse().ok()).collect();
        for (name, token) in ["two", "one"].into_iter().zip(&tokens) {
            assert_eq!(token.is_some(), has_tokens, "{kind}: {text}");
            if has_tokens {
                assert_eq!(show(&server, name)["token"].as_u64(), *token, "{kind}: {text}");
            }
        }
    }
}

#[test(wire)]
fn any_takes_the_name_that_is_free_or_waits_for_one() {
    let server = RedisServer::start();
    let names = ["gpu:0", "gpu:1"];

    let any = |wait| {
        let script = ["--", "sh", "-c", "echo $LOCKKEEPER_NAME ${LOCKKEEPER_TOKEN:+token}"];
        run(
            &server,
            &[&["run", "--any", "--wait", wait][..], &names, &script].concat(),
        )
    };

    // One name is held, so the call gets the other.
    let first = Background::start(&server, &[], "gpu:0").wait_for_start();
    assert_eq!(any("0").stdout, b"gpu:1 token\n");

    // Both names are held, so a call that does not wait is busy.
    let second = Background::start_as(&server, "run", &["--any"], &names).wait_for_start();
    assert_eq!(show(&server, "gpu:1")["state"], "held");

    let message = assert_busy(&any("0"));
    assert!(
        message.contains("any of 2 locks, such as \"gpu:0\": held by"),
        "{message}"
    );

    // A call that waits gets the name that is released.
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| any("20s"));
        wait_for("the wait", || names.iter().any(|name| is_awaited(&server, name)));
        first.finish_command();
        assert_eq!(waiting.join().unwrap().stdout, b"gpu:0 token\n");
    });

    second.finish_command();
    for holder in [first, second] {
        assert_eq!(holder.wait_for_exit_code(), Some(0));
    }
}
