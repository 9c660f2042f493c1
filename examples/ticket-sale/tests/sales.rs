//! The program's output, its clean-up, and its behaviour when the server fails.

#[macro_use]
extern crate lockkeeper_testkit;

use lockkeeper_testkit::lanes::main;
use lockkeeper_testkit::process::Process;
use lockkeeper_testkit::{RedisServer, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

/// How many tickets the sale with a killed server has; 600 unless set.
const TICKETS_VARIABLE: &str = "TICKET_SALE_TICKETS";

/// The fields of a JSON report, in the order in which they are printed.
const FIELDS: [&str; 12] = [
    "strategy",
    "stock",
    "requests",
    "sold",
    "oversold",
    "lost_updates",
    "seconds",
    "requests_per_second",
    "wait_p50_us",
    "wait_p99_us",
    "wait_max_us",
    "round_trips_per_sale",
];

/// The tickets and the purchases of the usual sale.
const STOCK: u64 = 100;
const REQUESTS: u64 = 180;

fn program(words: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ticket-sale"));
    command.args(words);
    command
}

/// Runs the usual sale to its end, with these further arguments.
fn sell(words: &[&str]) -> Output {
    program(words)
        .args(["--stock", &STOCK.to_string(), "--requests", &REQUESTS.to_string()])
        .output()
        .expect("the program")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("text")
}

/// Asserts that the run succeeded, and parses its reports.
fn reports(output: &Output) -> Vec<Value> {
    let problem = text(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{problem}");
    assert_eq!(problem, "", "no warnings, and no progress without a terminal");
    text(&output.stdout).lines().map(report).collect()
}

fn report(line: &str) -> Value {
    serde_json::from_str(line).unwrap_or_else(|error| panic!("{error} in {line:?}"))
}

fn count(report: &Value, field: &str) -> u64 {
    report[field].as_u64().unwrap_or_else(|| panic!("{field} in {report}"))
}

/// Asserts that each of `stock` tickets was sold exactly once.
fn assert_exact(report: &Value, stock: u64) {
    let problem = format!("two holders may have sold one ticket: {report}");
    assert_eq!(count(report, "sold"), stock, "{problem}");
    assert_eq!(count(report, "oversold"), 0, "{problem}");
    assert_eq!(count(report, "lost_updates"), 0, "{problem}");
}

/// Asserts that the usual sale has a report for each strategy, and that only the strategy `none` oversold.
fn assert_all_strategies(reports: &[Value]) {
    let names: Vec<_> = reports.iter().map(|report| report["strategy"].as_str()).collect();
    assert_eq!(names, [Some("none"), Some("optimistic"), Some("spin"), Some("mutex")]);

    assert!(count(&reports[0], "oversold") > 0, "{}", reports[0]);
    assert!(count(&reports[0], "lost_updates") > 0, "{}", reports[0]);
    for report in &reports[1..] {
        assert_exact(report, STOCK);
    }
}

#[test]
fn without_a_server_only_the_unguarded_sale_oversells() {
    let output = sell(&["--json"]);
    let reports = reports(&output);
    assert_all_strategies(&reports);

    // Each line has exactly the expected fields, in order.
    for line in text(&output.stdout).lines() {
        let places: Vec<_> = FIELDS.iter().map(|field| line.find(&format!("\"{field}\":"))).collect();
        assert!(places.is_sorted(), "{line}");
        assert!(places.iter().all(Option::is_some), "{line}");
        assert_eq!(report(line).as_object().map(serde_json::Map::len), Some(FIELDS.len()));
    }

    // A sale takes at least two round trips: a read and a write.
    for report in &reports {
        assert!(count(report, "requests") > count(report, "stock"), "{report}");
        assert!(report["round_trips_per_sale"].as_f64() >= Some(2.0), "{report}");
        assert!(report["requests_per_second"].as_f64() > Some(0.0), "{report}");
    }
}

#[test(stores)]
fn the_unguarded_sale_oversells_every_time() {
    for _ in 0..20 {
        let reports = reports(&sell(&["--json", "--strategy", "none"]));
        assert_eq!(reports.len(), 1);
        assert!(count(&reports[0], "oversold") > 0, "{}", reports[0]);
    }
}

#[test]
fn people_get_a_table_without_control_characters() {
    let output = sell(&["--strategy", "mutex", "--strategy", "none"]);
    assert_eq!(output.status.code(), Some(0));

    let table = text(&output.stdout);
    for part in [
        "strategy",
        "sold twice",
        "longest wait",
        "round trips/sale",
        "none",
        "mutex",
    ] {
        assert!(table.contains(part), "{part} in\n{table}");
    }
    assert!(!table.contains("spin"), "{table}");
    assert!(!table.contains('\u{1b}'), "{table}");

    let mut lines = table.lines().rev();
    let note = lines.next().expect("a last line");
    assert!(note.contains("simulated latency"), "{table}");

    let sentence = lines.next().expect("a conclusion");
    assert!(
        sentence.contains("sales were of a ticket already sold; with Lockkeeper's mutex, no ticket"),
        "{table}"
    );
}

#[test]
fn extra_work_is_part_of_every_strategys_wait() {
    let output = program(&["--json", "--requests", "1", "--work", "30ms"]).output();
    let reports = reports(&output.expect("the program"));
    assert_eq!(reports.len(), 4, "one for each strategy");
    for report in &reports {
        assert!(count(report, "wait_max_us") >= 30_000, "{report}");
    }
}

#[test]
fn bad_usage_is_64_and_help_is_0() {
    for (line, code) in [
        ("--processes 2", 64),
        ("--strategy other", 64),
        ("--stock 0", 64),
        ("-h", 0),
    ] {
        let output = program(&[]).args(line.split(' ')).output().expect("the program");
        assert_eq!(output.status.code(), Some(code), "{line}");
    }
}

#[test]
fn a_url_of_another_store_is_rejected_without_showing_its_password() {
    for url in ["etcd://u:canary@127.0.0.1:1", "zookeepers://u:canary@127.0.0.1:1"] {
        let output = sell(&["--redis", url]);
        let message = text(&output.stderr);
        assert_eq!(output.status.code(), Some(64), "{message}");
        assert!(message.contains("Redis"), "{message}");
        assert!(!message.contains("canary"), "{message}");
    }
}

#[test]
fn a_server_that_is_not_there_is_69_and_nothing_is_printed() {
    // Port 1 is reserved, so no server listens there.
    let output = sell(&["--json", "--redis", "redis://127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(69));
    assert!(output.stdout.is_empty());
    assert!(!output.stderr.is_empty());
}

#[test(wire)]
fn a_missing_password_names_its_variable() {
    let server = RedisServer::builder().password("canary").start();
    let message = text(&sell(&["--redis", &format!("redis://{}", server.address())]).stderr);
    assert!(message.contains("LOCKKEEPER_PASSWORD"), "{message}");
}

#[test(wire, multi_thread)]
async fn on_a_server_all_strategies_sell_and_leave_nothing_behind() {
    let server = RedisServer::start();
    assert_all_strategies(&reports(&sell(&["--json", "--redis", &server.url()])));
    assert_eq!(server.keys().await, Vec::<String>::new());
}

#[test(wire, multi_thread)]
async fn processes_share_one_stock_and_the_password_is_passed_on_unseen() {
    let server = RedisServer::builder().password("canary").start();
    let url = format!("redis://{}", server.address());
    let mut command = program(&["--json", "--processes", "4", "--redis", &url]);
    command
        .args(["--stock", &STOCK.to_string(), "--requests", &REQUESTS.to_string()])
        .env("LOCKKEEPER_PASSWORD", "canary");

    let output = command.output().expect("the program");

    assert!(!text(&output.stderr).contains("canary"));

    assert_all_strategies(&reports(&output));
    assert_eq!(server.keys().await, Vec::<String>::new());
}

/// The ids of a process's children.
fn children(pid: u32) -> Vec<u32> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("a living process");
    tasks
        .filter_map(|task| fs::read_to_string(task.ok()?.path().join("children")).ok())
        .flat_map(|list| {
            list.split_whitespace()
                .filter_map(|word| word.parse().ok())
                .collect::<Vec<_>>()
        })
        .collect()
}

/// Starts a sale with four worker processes in the background. It is slow enough to be interrupted.
fn start_sale(server: &RedisServer, strategy: &str, stock: u64) -> Process {
    let requests = stock + 100;
    let mut command = program(&["--json", "--processes", "4", "--work", "1ms"]);
    command.args(["--strategy", strategy, "--redis", &server.url()]);
    command.args(["--stock", &stock.to_string(), "--requests", &requests.to_string()]);
    Process::from_command(command).expect("the program")
}

/// The number of tickets left, if the stock exists.
async fn tickets_left(server: &RedisServer) -> Option<u64> {
    let keys = server.keys().await;
    let key = keys.iter().find(|key| key.ends_with(":stock"))?;
    server.query(redis::cmd("HGET").arg(key).arg("left")).await
}

async fn wait_until_left_below(server: &RedisServer, bound: u64) -> u64 {
    wait_until("tickets to be sold", Duration::from_mins(2), async || {
        let seen = tickets_left(server).await;
        seen.filter(|left| *left < bound).ok_or(seen)
    })
    .await
}

#[test(long, multi_thread)]
async fn the_mutex_oversells_nothing_while_its_server_is_killed_and_restarted_with_its_data() {
    let tickets = std::env::var(TICKETS_VARIABLE).map_or(600, |text| text.parse().expect(TICKETS_VARIABLE));
    let server = RedisServer::builder()
        .append_only()
        .config("appendfsync", "always")
        .start();
    let mut sale = start_sale(&server, "mutex", tickets);

    // The server crashes twice: when two thirds of the tickets are left, and when one third is.
    for thirds_left in [2, 1] {
        let before = wait_until_left_below(&server, tickets * thirds_left / 3).await;
        assert!(before > 0, "the sale was over before the server was killed");

        server.kill();
        assert!(sale.is_running());
        server.restart();

        let after = tickets_left(&server).await.expect("the stock came back with the data");
        assert!(after > 0 && after <= before, "{before} before, {after} after");
    }

    let line = sale.next_line(Duration::from_mins(5)).await.expect("a report");
    let status = sale.wait(Duration::from_secs(30)).await.expect("the end");
    assert!(status.success(), "{status} after {line}");
    assert_exact(&report(&line), tickets);
    note!("{line}");

    assert_eq!(server.keys().await, Vec::<String>::new());
}

#[test(long, multi_thread)]
async fn the_spin_and_optimistic_strategies_survive_a_restart() {
    for strategy in ["spin", "optimistic"] {
        let server = RedisServer::builder()
            .append_only()
            .config("appendfsync", "always")
            .start();
        let mut sale = start_sale(&server, strategy, 150);
        wait_until_left_below(&server, 100).await;

        server.restart();

        let line = sale.next_line(Duration::from_mins(2)).await.expect("a report");
        let status = sale.wait(Duration::from_secs(30)).await.expect("the end");
        assert!(status.success(), "{status} after {line}");
        assert_exact(&report(&line), 150);
    }
}

#[test(stores, multi_thread)]
async fn every_key_expires_and_a_lost_stock_is_an_error() {
    let server = RedisServer::builder().append_only().start();
    let mut sale = start_sale(&server, "mutex", 100_000);
    wait_until_left_below(&server, 99_950).await;

    // The sale is under way. Its keys live for at most 15 minutes, which is the stock's TTL.
    let keys = server.keys().await;
    assert!(keys.len() >= 2, "{keys:?}");
    for key in keys {
        assert!(key.contains("ticket-sale:"), "{key}");
        let life: i64 = server.query(redis::cmd("PTTL").arg(&key)).await;
        // -2 means that the lock was released meanwhile. -1 would be a key without an expiry.
        assert!(life == -2 || (1..=15 * 60 * 1000).contains(&life), "{key}: {life}");
    }

    // The server loses the stock, so the program fails without a report.
    server.restart_empty();
    let silence = sale.next_line(Duration::from_mins(1)).await.expect_err("no report");
    assert_eq!(silence.kind(), std::io::ErrorKind::UnexpectedEof);
    let status = sale.wait(Duration::from_secs(30)).await.expect("the end");
    assert_eq!(status.code(), Some(1));
}

#[test(stores, multi_thread)]
async fn children_show_no_address_and_end_with_their_parent_however_it_ends() {
    let server = RedisServer::builder().password("canary").start();
    let mut sale = start_sale(&server, "mutex", 100_000);
    wait_until_left_below(&server, 99_950).await;

    // A worker's command line ends with its hidden subcommand, so it shows neither the URL nor the password.
    let children = children(sale.pid());
    assert_eq!(children.len(), 4, "{children:?}");
    for child in &children {
        let line = fs::read(format!("/proc/{child}/cmdline")).expect("a living child");
        assert!(text(&line).ends_with("__buyers\0"), "{}", text(&line));
    }

    sale.kill().expect("killed");
    for child in children {
        let folder = format!("/proc/{child}");
        wait_until("a child to end", Duration::from_secs(10), async || {
            let state = fs::read_to_string(Path::new(&folder).join("stat")).unwrap_or_default();
            // A zombie has exited. Its new parent may be slow to reap it.
            state.is_empty() || state.contains(") Z ")
        })
        .await;
    }
}

#[test(stores, multi_thread)]
async fn a_signal_ends_a_sale_although_the_server_is_frozen() {
    let server = RedisServer::start();
    let mut command = program(&["--redis", &server.url(), "--strategy", "mutex"]);
    command.args(["--stock", "900000", "--requests", "1000000"]);
    let mut sale = Process::from_command(command).expect("the program");
    wait_until_left_below(&server, 899_950).await;

    server.freeze();
    kill(Pid::from_raw(sale.pid().cast_signed()), Signal::SIGINT).expect("a living process");
    let status = sale.wait(Duration::from_secs(20)).await.expect("the end");
    server.thaw();
    assert_eq!(status.code(), Some(130), "a shell's code for SIGINT");
}
