//! `/health` and `/metrics`.

use super::fixture::{Console, TIMEOUT, holder, write_redisson_objects};
use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::{Proxy, RedisServer, wait_until};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The value of one series.
fn gauge(text: &str, name: &str, pattern: &str) -> Option<f64> {
    let series = format!("lockkeeper_console_{name}{{pattern=\"{pattern}\"}} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&series))?;
    Some(value.parse().expect("a number"))
}

#[test(wire, multi_thread)]
async fn probes_need_no_password_and_follow_the_server() {
    let server = RedisServer::start();
    let password = [("LOCKKEEPER_CONSOLE_PASSWORD", "canary-bird-7")];
    server.kill();
    let console = Console::with_environment(&server, &[], &password).await;

    // The host is unknown to the console. That is an error (421) for the metrics, but not for the probes.
    let status = |path| console.request("GET", path, &[("host", "pod.example")], None).status;
    assert_eq!(status("/metrics"), 421);
    assert_eq!(status("/health"), 503);
    assert_eq!(status("/health/live"), 200);

    server.restart_empty();
    wait_until("the probe succeeds", TIMEOUT, async || status("/health") == 200).await;

    server.freeze();
    wait_until("the probe fails", TIMEOUT, async || status("/health") == 503).await;
    server.thaw();
    wait_until("the probe recovers", TIMEOUT, async || status("/health") == 200).await;
}

#[test(wire, multi_thread)]
async fn metrics_are_totals_per_pattern_and_scrapes_share_a_scan() {
    let server = RedisServer::start();
    write_redisson_objects(&server).await;

    let before_grant = Instant::now();
    let _holder = holder(&server, &[], "order:2").await;
    let after_grant = Instant::now();

    let proxy = Proxy::start(server.address());

    // Four distinct patterns, of which one needs escaping. Only "*" matches more objects than the limit of 3.
    let patterns = ["*", "order:*", "queue", "\\\"", "queue"].map(|pattern| ["--metrics-pattern", pattern]);
    let options = [patterns.as_flattened(), &["--limit", "3", "--every", "1h"]].concat();
    let console = Console::at(&proxy.url(), &options, &[]).await;

    // untimed: the range grows with the elapsed time
    let least = after_grant.elapsed().as_secs_f64();
    let text = console.get("/metrics").body;

    for (name, pattern, expected) in [
        ("scan_success", "*", 1.0),
        ("scan_truncated", "*", 1.0),
        ("scan_truncated", "order:*", 0.0),
        ("held_locks", "order:*", 2.0),
        ("waiters", "queue", 2.0),
        ("oldest_hold_seconds", r#"\\\""#, 0.0),
    ] {
        assert_eq!(gauge(&text, name, pattern), Some(expected), "{name}: {text}");
    }

    let age = gauge(&text, "oldest_hold_seconds", "order:*").expect("an age");
    // untimed: the range grows with the elapsed time
    let most = before_grant.elapsed().as_secs_f64();
    // The tolerance of 5 ms is for rounding.
    assert!((least - 0.005..most + 0.005).contains(&age), "{text}");

    // A second scrape sends no request, and cannot add a pattern.
    let scans = proxy.requests_of("SCAN") + proxy.requests_of("EVALSHA");
    let again = console.get("/metrics?pattern=other").body;
    let metrics_per_pattern = 6;
    let distinct_patterns = 4;
    assert_eq!(
        again.matches("{pattern=").count(),
        metrics_per_pattern * distinct_patterns,
        "{again}"
    );
    assert_eq!(proxy.requests_of("SCAN") + proxy.requests_of("EVALSHA"), scans);

    // The README describes each metric in the same words.
    let readme = include_str!("../../../README.md");
    for line in text.lines().filter_map(|line| line.strip_prefix("# HELP ")) {
        let row = format!("| `{} |", line.replacen(' ', "` | ", 1));
        assert!(readme.contains(&row), "the README lacks {row}");
    }
}

#[test(wire, multi_thread)]
async fn a_failed_scan_does_not_look_like_a_server_without_locks() {
    let server = RedisServer::builder()
        .user("app", "on >secret ~app:* &* +@all -scan")
        .start();
    let console = Console::at(&format!("redis://app:secret@{}", server.address()), &[], &[]).await;

    let text = console.get("/metrics").body;
    assert_eq!(gauge(&text, "scan_success", "*"), Some(0.0), "{text}");

    // No other metric is reported for the pattern.
    assert_eq!(text.matches("{pattern=").count(), 1, "{text}");

    wait_until("the probe succeeds for a restricted user", TIMEOUT, async || {
        console.get("/health").status == 200
    })
    .await;
}

#[test(wire, multi_thread)]
async fn metrics_have_the_marks_of_the_named_jobs() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let hour = Duration::from_hours(1);
    for name in ["report", "unnamed"] {
        let job = keeper.job(name).once_per(hour).due(UNIX_EPOCH + 2 * hour);
        job.run(async |_| Ok::<_, Error>(())).await.unwrap();
    }

    let console = Console::at(&server.url(), &["--metrics-job=report", "--metrics-job=new"], &[]).await;
    let text = console.get("/metrics").body;

    // The mark is the time at which the run was due: two hours after the epoch. The job "new" has none.
    let marks: Vec<_> = text.lines().filter(|line| line.starts_with("lockkeeper_job")).collect();
    let expected = [
        r#"lockkeeper_job_mark_timestamp_seconds{name="report"} 7200"#,
        r#"lockkeeper_job_failed_tries{name="new"} 0"#,
        r#"lockkeeper_job_failed_tries{name="report"} 0"#,
    ];
    assert_eq!(marks, expected);
}
