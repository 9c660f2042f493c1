//! The console's access control and its HTTP API.

use super::fixture::{Console, JAVA, JAVA_SHOWN, MARKUP, TIMEOUT, begin, execute, run, text, write_redisson_objects};
use crate::exit;
use lockkeeper_testkit::{RedisServer, wait_until};

#[test(wire, multi_thread)]
async fn every_kind_is_listed_without_full_owner_ids() {
    let server = RedisServer::start();
    write_redisson_objects(&server).await;
    let console = Console::start(&server, &["--foreign"]).await;

    let response = console.get("/api/locks");
    assert_eq!(response.status, 200, "{response:?}");

    let view = response.json();
    let locks = view["locks"].as_array().expect("locks");
    let seen: Vec<_> = locks
        .iter()
        .map(|lock| {
            let text = |field: &str| lock[field].as_str().expect("text");
            (
                text("name"),
                text("kind"),
                lock["can_unlock"].as_bool().expect("a bool"),
            )
        })
        .collect();
    assert_eq!(
        seen,
        [
            (MARKUP, "mutex", true),
            ("hand-written", "mutex", true),
            ("order:1", "mutex", true),
            ("permits", "semaphore", true),
            ("prices", "read-write lock", true),
            ("queue", "fair mutex", true),
        ]
    );

    let order = &locks[2];
    let queue = &locks[5];
    assert_eq!(order["holders"][0]["owner"], JAVA_SHOWN);
    assert_eq!(queue["waiters"][0]["owner"], "8f0c5b1e…:43");
    assert!(!response.body.contains(JAVA), "{response:?}");
    assert!(!response.body.contains("0c8a5c2d7e11"), "{response:?}");
    assert!(!response.body.contains("b5d1c9c04c0f11ef"), "{response:?}");

    // A pattern filters the list, and may have at most 1,024 bytes.
    let some = console.get("/api/locks?pattern=order:*").json();
    assert_eq!(some["locks"].as_array().expect("locks").len(), 1);
    let none = console.get(&format!("/api/locks?pattern={}", "x".repeat(2_000)));
    assert_eq!(none.status, 400, "{none:?}");

    assert_eq!(console.get("/api/unlock").status, 405);
    assert_eq!(console.get("/assets/../Cargo.toml").status, 404);
}

#[test(wire, multi_thread)]
async fn changes_are_listed_and_responses_have_security_headers() {
    let server = RedisServer::start();
    let console = Console::start(&server, &["--pattern", "order:*"]).await;
    let shows =
        async |text: &str| wait_until(text, TIMEOUT, async || console.get("/api/locks").body.contains(text)).await;

    shows("\"locks\":[]").await;
    execute(&server, &["HSET", "order:1", JAVA, "1"]).await;
    shows("order:1").await;
    execute(&server, &["DEL", "order:1"]).await;
    shows("\"locks\":[]").await;

    for path in ["/", "/assets/console.js", "/assets/paper.css", "/api/locks", "/nothing"] {
        let response = console.get(path);
        let policy = &response.headers["content-security-policy"];
        assert!(
            policy.starts_with("default-src 'none'; script-src 'self'; style-src 'self'"),
            "{response:?}"
        );
        assert!(policy.contains("frame-ancestors 'none'"), "{policy}");
        assert!(!policy.contains("unsafe"), "{policy}");
        assert_eq!(response.headers["x-content-type-options"], "nosniff");
        assert_eq!(response.headers["referrer-policy"], "no-referrer");
    }

    let page = console.get("/").body;
    assert!(!page.contains("://"), "no external or inline resources: {page}");
    assert!(!page.contains(" style="), "no external or inline resources: {page}");
    assert!(!page.contains("<script>"), "no external or inline resources: {page}");
}

/// Cross-site requests and DNS rebinding.
#[test(wire, multi_thread)]
async fn other_sites_are_rejected() {
    let server = RedisServer::start();
    let console = Console::start(&server, &["--host", "ops.example"]).await;

    // The console serves only loopback hosts and those of `--host`. Others get 421, "Misdirected Request".
    for host in ["evil.example", "127.0.0.1.evil.example", "10.1.2.3", ""] {
        for path in ["/", "/api/locks", "/assets/console.js"] {
            let response = console.request("GET", path, &[("host", host)], None);
            assert_eq!(response.status, 421, "{host} {response:?}");
        }
    }

    for host in ["localhost", "LOCALHOST:1", "[::1]:8377", "ops.example"] {
        let response = console.request("GET", "/", &[("host", host)], None);
        assert_eq!(response.status, 200, "{host}");
    }

    let twice = console.request("GET", "/", &[("host", "localhost"), ("host", "evil.example")], None);
    assert!([400, 421].contains(&twice.status), "{twice:?}");

    // The API is forbidden to requests from another site or origin.
    for site in ["cross-site", "same-site"] {
        let headers = [("sec-fetch-site", site)];
        assert_eq!(console.request("GET", "/api/locks", &headers, None).status, 403);
        let page = console.request("GET", "/", &headers, None);
        assert_eq!(page.status, 200, "a link leads to the page");
    }

    let starts_like_ours = format!("{}.evil.example", console.origin());
    for origin in ["http://evil.example", "null", "http://localhost:1", &starts_like_ours] {
        let response = console.request("GET", "/api/locks", &[("origin", origin)], None);
        assert_eq!(response.status, 403, "{origin}");
    }

    for site in ["cross-site", "same-site"] {
        let response = console.request("GET", "/api/session", &[("sec-fetch-site", site)], None);
        assert_eq!(response.status, 403, "only the console's own page gets the token");
    }
}

#[test(wire, multi_thread)]
async fn the_password_protects_every_path() {
    let server = RedisServer::start();
    let password = [("LOCKKEEPER_CONSOLE_PASSWORD", "canary-bird-7")];
    let console = Console::with_environment(&server, &[], &password).await;

    for path in ["/", "/assets/console.js", "/api/locks", "/api/session", "/metrics"] {
        let response = console.get(path);
        assert_eq!(response.status, 401, "{response:?}");
        assert!(
            response.headers["www-authenticate"].starts_with("Basic "),
            "{response:?}"
        );
        assert!(!response.headers.contains_key("set-cookie"), "{response:?}");
    }

    // "anybody:canary-bird-8", and "anybody:canary-bird-7".
    let wrong = [("authorization", "Basic YW55Ym9keTpjYW5hcnktYmlyZC04")];
    assert_eq!(console.request("GET", "/", &wrong, None).status, 401);
    let right = [("authorization", "Basic YW55Ym9keTpjYW5hcnktYmlyZC03")];
    assert_eq!(console.request("GET", "/", &right, None).status, 200);

    // A client may guess wrong four times in half a second. After that it gets 429, "Too Many Requests".
    wait_until("the throttle hides that a guess is right", TIMEOUT, async || {
        let _guesses = [(); 5].map(|()| begin(console.authority(), "GET", "/", &wrong, None));
        console.request("GET", "/", &right, None).status == 429
    })
    .await;

    assert!(!console.errors().contains("canary"));
}

/// Accepted options lead to the next check, which rejects the short token. So nothing ever listens.
#[test]
fn a_public_address_requires_a_password_and_tls() {
    let nowhere = "redis://127.0.0.1:1";

    let run_console = |words: &[&str], password: Option<&str>| {
        let mut command = super::fixture::lockkeeper(nowhere);
        command.stdin(std::process::Stdio::null()).arg("console").args(words);
        command.env("LOCKKEEPER_CONSOLE_TOKEN", "short");
        if let Some(password) = password {
            command.env("LOCKKEEPER_CONSOLE_PASSWORD", password);
        }
        let output = command.output().expect("the CLI");
        (output.status.code(), text(&output.stderr))
    };

    for address in ["0.0.0.0:8377", "192.0.2.7:8377", "[::]:8377"] {
        let (code, printed) = run_console(&["--listen", address], None);
        assert_eq!(code, Some(exit::USAGE), "{printed}");
        assert!(printed.contains("needs a password"), "{printed}");

        let (code, printed) = run_console(&["--listen", address, "--insecure-plain-http"], None);
        assert_eq!(code, Some(exit::USAGE), "{printed}");
        assert!(printed.contains("needs a password"), "{printed}");

        let (code, printed) = run_console(&["--listen", address], Some("canary-bird-7"));
        assert_eq!(code, Some(exit::USAGE), "{printed}");
        assert!(printed.contains("needs TLS"), "{printed}");
        assert!(!printed.contains("canary"), "{printed}");

        let (code, printed) = run_console(&["--listen", address, "--insecure-plain-http"], Some("canary-bird-7"));
        assert_eq!(code, Some(exit::USAGE), "{printed}");
        assert!(printed.contains("TOKEN is shorter"), "{printed}");
    }

    // A loopback address needs neither a password nor TLS.
    for address in ["127.0.0.1:0", "[::1]:0"] {
        let (_, printed) = run_console(&["--listen", address], None);
        assert!(printed.contains("TOKEN is shorter"));
    }

    let (code, _) = run_console(&["--console-password-file", "/nowhere"], None);
    assert_eq!(code, Some(exit::USAGE));
}

#[test(wire)]
fn short_secrets_and_missing_files_are_rejected() {
    let server = RedisServer::start();

    // A secret must have at least twelve characters.
    for variable in ["LOCKKEEPER_CONSOLE_PASSWORD", "LOCKKEEPER_CONSOLE_TOKEN"] {
        let mut command = super::fixture::lockkeeper(&server.url());
        command
            .env(variable, "canary")
            .args(["console", "--listen", "127.0.0.1:0"]);
        let output = command.output().expect("the CLI");
        assert_eq!(output.status.code(), Some(exit::USAGE), "{output:?}");
        assert!(!text(&output.stderr).contains("canary"), "{output:?}");
    }

    let missing_files: [&[&str]; 2] = [
        &["--tls-cert", "/nowhere", "--tls-key", "/nowhere"],
        &["--console-password-file", "/nowhere"],
    ];
    for options in missing_files {
        let output = run(
            &server.url(),
            &[&["console", "--listen", "127.0.0.1:0"], options].concat(),
        );
        assert_eq!(output.status.code(), Some(exit::USAGE), "{output:?}");
    }
}

/// A key that has lost its line ends is one malformed line. One file may hold both the key and the certificate.
#[cfg(feature = "tls")]
#[test(wire)]
fn a_malformed_private_key_is_not_quoted() {
    let server = RedisServer::start();
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("key.pem");
    std::fs::write(&file, "-----BEGIN PRIVATE KEY----- canary\n").expect("written");
    let key = file.to_str().expect("text");

    for (certificate, problem) in [("/dev/null", "no private key"), (key, "no certificate")] {
        let options = [
            "console",
            "--listen",
            "127.0.0.1:0",
            "--tls-cert",
            certificate,
            "--tls-key",
            key,
        ];
        let output = run(&server.url(), &options);

        let expected = format!("cannot use {key}: {problem} in PEM format\n");
        assert!(text(&output.stderr).ends_with(&expected), "{output:?}");
        assert_eq!(output.status.code(), Some(exit::USAGE));
    }
}

#[test(wire, multi_thread)]
async fn sigterm_ends_the_console_although_a_page_is_open() {
    let server = RedisServer::start();
    let mut console = Console::start(&server, &[]).await;

    // This request waits for a first scan that cannot end.
    server.freeze();
    let _waiting = begin(console.authority(), "GET", "/api/locks", &[], None);
    assert!(console.get("/api/locks?brief=true").json()["locks"].is_null());

    console.process.terminate();
    assert_eq!(console.process.wait(TIMEOUT).await.expect("it ends").code(), Some(0));
}

#[test(wire, multi_thread)]
async fn one_lock_is_read_by_its_name_but_data_is_not() {
    let server = RedisServer::start();
    write_redisson_objects(&server).await;
    let console = Console::start(&server, &[]).await;
    let read = |name: &str| console.get(&format!("/api/lock?name={name}"));

    assert_eq!(read("order:1").json()["holders"][0]["owner"], JAVA_SHOWN);
    for data in ["user:7", "hand-written"] {
        assert_eq!(read(data).body.replace(data, "missing"), read("missing").body);
    }
    assert_eq!(read("").status, 400);
}
