//! `doctor` and `scripts` as an operator types them, against a real server.

use std::path::Path;
use std::process::Output;

use lockkeeper_testkit::{Authority, RedisServer};
use serde_json::Value;

use crate::cli::{lockkeeper, run};
use crate::exit;

fn code(output: &Output) -> i32 {
    output
        .status
        .code()
        .unwrap_or_else(|| panic!("no exit code: {output:?}"))
}

fn text(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

#[test(timed)]
fn doctor_reports_guarantee_findings_and_exit_code() {
    // A server without persistence weakens the guarantees.
    let weak = RedisServer::start();

    let output = run(&weak.url(), &["doctor"]);
    assert_eq!(code(&output), exit::WEAKENED, "{output:?}");

    let printed = text(&output);
    assert!(printed.contains("one server, nothing on disk (P1)"), "{printed}");
    assert!(
        printed.contains("warning: nothing is written to disk [no-persistence]"),
        "{printed}"
    );
    assert!(printed.contains("Keep every write on disk."), "{printed}");
    assert!(printed.contains("  works       mutex  "), "{printed}");

    // A server that may evict locks breaks them.
    let broken = RedisServer::builder()
        .max_memory(100_000_000)
        .config("maxmemory-policy", "allkeys-lru")
        .start();

    let output = run(&broken.url(), &["doctor", "--json"]);
    assert_eq!(code(&output), exit::BROKEN, "{output:?}");

    let json: Value = serde_json::from_slice(&output.stdout).unwrap();
    let server = &json["servers"][0];
    assert_eq!(server["guarantee"]["id"], "P1");
    assert_eq!(server["findings"][0]["id"], "eviction");
    assert_eq!(server["findings"][0]["severity"], "serious");

    // Without a connection there is no verdict: the first server is down, and the second URL lacks its password.
    weak.kill();
    assert_eq!(code(&run(&weak.url(), &["doctor"])), exit::UNREACHABLE);
    assert_eq!(
        code(&run("redis://cache.example?require-auth=true", &["doctor"])),
        exit::USAGE
    );
}

#[test(long)]
fn doctor_checks_a_quorum_and_each_of_its_nodes() {
    let servers: Vec<_> = (0..3).map(|_| RedisServer::start()).collect();
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let url = format!("quorum://{}", hosts.join(","));

    // The nodes have just started, so they may have lost earlier grants.
    let output = run(&url, &["doctor", "--json"]);
    assert_eq!(code(&output), exit::BROKEN, "{output:?}");

    let json: Value = serde_json::from_slice(&output.stdout).unwrap();

    // The first entry is the quorum as a whole. P7 is its row in the guide's table of guarantees.
    assert_eq!(json["servers"].as_array().unwrap().len(), 4);
    assert_eq!(json["servers"][0]["guarantee"]["id"], "P7");
    assert_eq!(json["servers"][0]["findings"][0]["id"], "no-quorum");
    assert_eq!(json["servers"][1]["server"], *hosts[0]);

    // One node dies, and the other two must vote. A new node votes only once it is older than the URL's quarantine and
    // the lease of the lock. The doctor's trial locks have the default lease of 30 seconds.
    let url = format!("{url}?quarantine=1ms");
    servers[2].kill();
    let uptime = async |server: &RedisServer| server.info_field("server", "uptime_in_seconds").await.parse::<u64>();
    let has_aged = async || uptime(&servers[1]).await.unwrap() > 31;
    let aged = lockkeeper_testkit::wait_until("the nodes count", std::time::Duration::from_mins(1), has_aged);
    tokio::runtime::Runtime::new().unwrap().block_on(aged);

    let output = run(&url, &["doctor"]);
    assert_eq!(code(&output), exit::WEAKENED, "{output:?}");
    let printed = text(&output);
    assert!(printed.contains("three independent masters"), "{printed}");
    assert!(printed.contains("warning: 2 of 3 nodes count now"), "{printed}");
    assert!(printed.contains("[node-unreachable]"), "{printed}");
}

/// Each node of the quorum has its own user, as the guide describes.
#[test(stores)]
fn each_node_of_a_quorum_may_have_its_own_password() {
    let users = ["one", "two", "three"].map(|user| {
        let rules = format!("on >{user}-hunter2 ~* &* +@all");
        let server = RedisServer::builder()
            .user("default", "off +hello")
            .user(user, &rules)
            .start();
        (user, server)
    });

    let hosts = users
        .iter()
        .map(|(user, server)| format!("{user}:{user}-hunter2@{}", server.address()));
    let hosts: Vec<_> = hosts.collect();
    let url = format!("quorum://{}?durable=true", hosts.join(","));

    // The URL works both in the environment and as `--url`.
    for words in [&["run", "job", "--", "true"][..], &["show", "job"], &["ls"]] {
        let output = run(&url, words);
        assert_eq!(code(&output), 0, "{output:?}");
        let output = run(
            "redis://127.0.0.1:1",
            &[&words[..1], &["--url", &url], &words[1..]].concat(),
        );
        assert_eq!(code(&output), 0, "typed: {output:?}");
    }

    let output = run(&url, &["doctor", "--json"]);
    assert!(!text(&output).contains("node-unreachable"), "{output:?}");
    assert!(!text(&output).contains("hunter2"), "{output:?}");
}

#[test(wire)]
fn an_administrator_loads_the_scripts_for_a_user_who_may_not() {
    let server = RedisServer::builder()
        .user("app", "on >hunter2 ~* &* +@all -eval -script")
        .start();
    let app = format!("redis://app:hunter2@{}", server.address());

    let output = run(&app, &["run", "job", "--", "true"]);
    assert_eq!(code(&output), exit::FAILURE, "{output:?}");
    let printed = text(&output);
    assert!(printed.contains("lockkeeper scripts load"), "{printed}");
    assert!(!printed.contains("hunter2"), "{printed}");

    assert_ne!(code(&run(&app, &["scripts", "load"])), 0);

    let output = run(&server.url(), &["scripts", "load"]);
    assert_eq!(code(&output), 0, "{output:?}");

    let listed = text(&run("redis://nowhere", &["scripts", "list"]));
    assert!(
        text(&output).starts_with(&format!("loaded {} scripts on 1 server", listed.lines().count())),
        "{output:?}"
    );
    assert!(listed.lines().any(|line| line.ends_with("  mutex/acquire")), "{listed}");
    assert_eq!(code(&run(&app, &["run", "job", "--", "true"])), 0);

    let output = run("redis://nowhere", &["scripts", "list", "--json"]);
    let json: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(json.as_array().unwrap().len(), listed.lines().count());
    assert!(json[0]["text"].as_str().unwrap().contains("redis.call"));
}

#[test(wire)]
fn a_command_runs_under_a_lock_over_tls() {
    let builder = RedisServer::builder();
    if !builder.can_speak_tls() {
        return;
    }

    let authority = Authority::new();
    let server = builder
        .tls(&authority.issue(&["localhost"]), &authority)
        .config("tls-auth-clients", "no")
        .start();

    let address = format!("rediss://localhost:{}", server.tls_address().port());
    let trusted = format!("{address}?tls-ca={}", authority.file().display());
    assert_eq!(code(&run(&trusted, &["run", "job", "--", "true"])), 0);

    let output = run(&address, &["run", "job", "--", "true"]);
    assert_eq!(code(&output), exit::UNREACHABLE, "{output:?}");
    assert!(text(&output).contains("tls-ca=FILE"), "{output:?}");
}

#[test(wire)]
fn a_tls_error_says_if_the_system_has_no_root_certificates() {
    let builder = RedisServer::builder();
    if !builder.can_speak_tls() {
        return lockkeeper_testkit::lanes::skip("the server was built without TLS");
    }

    let authority = Authority::new();
    let server = builder.tls(&authority.issue(&["localhost"]), &authority).start();
    let url = format!("rediss://localhost:{}", server.tls_address().port());
    let stranger = Authority::new();
    let url_with_wrong_ca = format!("{url}?{}", stranger.parameter());

    for (url, system_roots, is_blamed) in [
        (&url, Path::new("/nowhere"), true),
        (&url, stranger.file(), false),
        (&url_with_wrong_ca, Path::new("/nowhere"), false),
    ] {
        let mut show = lockkeeper(url);
        show.args(["show", "job"]);
        show.env("SSL_CERT_FILE", system_roots).env_remove("SSL_CERT_DIR");
        let message = text(&show.output().unwrap());

        assert!(message.contains("tls-ca=FILE"), "{message}");
        assert_eq!(message.contains("has no root certificates"), is_blamed, "{message}");
    }
}
