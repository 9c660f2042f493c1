//! `flash-sale bench` with real processes.

use crate::stage::PROGRAM;
use lockkeeper_testkit::RedisServer;
use serde_json::Value;
use std::process::Command;

#[test(long)]
fn processes_share_one_sale() {
    let redis = RedisServer::start();
    let output = Command::new(PROGRAM)
        .args([
            "bench",
            "--instances",
            "2",
            "--locks",
            &redis.url(),
            "--requests",
            "60",
            "--concurrency",
            "8",
            "--json",
        ])
        .args(["--strategy", "mutex", "--strategy", "fenced", "--strategy", "semaphore"])
        .output()
        .expect("it runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    let lines = String::from_utf8(output.stdout).expect("text");
    let sales: Vec<Value> = lines
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect();
    assert_eq!(sales.len(), 3);
    for sale in sales {
        for (field, expected) in [
            ("stock", 48),
            ("sold", 48),
            ("sold_out", 12),
            ("oversold", 0),
            ("failed", 0),
        ] {
            assert_eq!(sale[field], expected, "{field} of {sale}");
        }
    }
}

#[test(long)]
fn the_table_is_printed_and_several_processes_need_a_server() {
    let run = |arguments: &[&str]| {
        Command::new(PROGRAM)
            .arg("bench")
            .args(arguments)
            .output()
            .expect("it runs")
    };
    let output = run(&["--requests", "20", "--concurrency", "4", "--strategy", "mutex"]);
    let table = String::from_utf8(output.stdout).expect("text");
    assert!(
        output.status.success() && table.contains("oversold") && table.contains("mutex"),
        "{table}"
    );
    let refused = run(&["--instances", "2"]);
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("--locks"));
}
