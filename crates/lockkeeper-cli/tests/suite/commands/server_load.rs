//! A fleet's `run` and `elect` send no command whose cost grows with the server's other clients or keys.

use lockkeeper_testkit::RedisServer;

use super::fixture::{Background, assert_busy, assert_ran, run, side_by_side, try_run, wait_for};

/// The statistics of Redis 6 do not tell `CLIENT LIST` from `CLIENT SETNAME`, so these tests read the slow log.
fn server_that_logs_all_commands() -> RedisServer {
    RedisServer::builder()
        .config("slowlog-log-slower-than", "0")
        .config("slowlog-max-len", "100000")
        .start()
}

/// The logged commands that list all clients, keys or channels.
fn listing_commands(server: &RedisServer) -> Vec<String> {
    type Entry = (u64, u64, u64, Vec<Vec<u8>>, String, String);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let log: Vec<Entry> = runtime.block_on(server.query(redis::cmd("SLOWLOG").arg("GET").arg(100_000)));

    let commands = log.iter().map(|(_, _, _, words, ..)| words.join(&b' '));
    let commands = commands.map(|command| String::from_utf8_lossy(&command).to_uppercase());
    let listing = ["CLIENT LIST", "KEYS", "SCAN", "PUBSUB CHANNELS"];
    commands
        .filter(|command| listing.iter().any(|name| command.starts_with(name)))
        .collect()
}

#[test(wire = [&[][..], &["--quiet"], &["--as", "write"], &["--once-per", "1h"]])]
fn a_busy_try_lists_nothing(options: &[&str]) {
    let server = server_that_logs_all_commands();
    let _holder = Background::start(&server, options, "job").wait_for_start();

    assert_busy(&try_run(&server, options, &["job"]));

    assert_eq!(listing_commands(&server), [""; 0]);
}

#[test(wire)]
fn a_job_that_runs_or_is_skipped_lists_nothing() {
    let server = server_that_logs_all_commands();

    for _ in 0..2 {
        assert_ran(&try_run(&server, &["--once-per", "400d"], &["job"]));
    }

    assert_eq!(listing_commands(&server), [""; 0]);
}

#[test(timed)]
fn a_wait_that_times_out_names_the_holder_and_lists_nothing() {
    side_by_side([&[][..], &["--once-per", "1h"]], |options| {
        let server = server_that_logs_all_commands();
        let _holder = Background::start(&server, options, "job").wait_for_start();

        let words = [&["run", "--wait", "2s"], options, &["job", "--", "true"]].concat();
        let message = assert_busy(&run(&server, &words));

        assert_in_time!(message.contains("held by sh on "), "{message}");
        assert_eq!(listing_commands(&server), [""; 0]);
    });
}

#[test(timed)]
fn a_standby_names_the_leader_and_lists_nothing() {
    let server = server_that_logs_all_commands();
    let _leader = Background::start_as(&server, "elect", &[], &["job"]).wait_for_start();

    let standby = Background::start_as(&server, "elect", &[], &["job"]);
    wait_for("the leader is named", || {
        standby.errors().contains("the leader is sh on ")
    });

    assert_eq!(listing_commands(&server), [""; 0]);
}

#[test(timed)]
fn verbose_says_whether_the_holder_is_connected() {
    let server = server_that_logs_all_commands();
    let _holder = Background::start(&server, &[], "job").wait_for_start();

    let message = assert_busy(&try_run(&server, &["--verbose"], &["job"]));

    assert_in_time!(message.contains(", connected"), "{message}");
    assert_ne!(listing_commands(&server), [""; 0]);
}
