//! Fixtures: sample locks, a console in the background, and a raw HTTP client.

pub(crate) use crate::cli::{lockkeeper, run};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

use lockkeeper_testkit::{Process, RedisServer};
use redis::cmd;
use serde_json::Value;

/// A generous timeout for events that must happen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// An owner id as Redisson writes it.
pub(crate) const JAVA: &str = "8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:42";
/// The abbreviated form of [`JAVA`].
pub(crate) const JAVA_SHOWN: &str = "8f0c5b1e…:42";

/// A name with HTML markup, which the page must show as text.
pub(crate) const MARKUP: &str = "<img src=x onerror=\"document.title='owned'\"><b>bold</b>";

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("text")
}

/// Writes locks and synchronizers in Redisson's layout, as a deployment with only Java clients has them.
pub(crate) async fn write_redisson_objects(server: &RedisServer) {
    let other = JAVA.replace(":42", ":43");
    let reader = format!("{{prices}}:{JAVA}:rwlock_timeout:1");
    let (seconds, _): (u64, u64) = server.query(&cmd("TIME")).await;
    let in_ten_minutes = ((seconds + 600) * 1_000).to_string();

    for words in [
        // A mutex that its owner holds twice, with the token 7.
        &["HSET", "order:1", JAVA, "2"][..],
        &["PEXPIRE", "order:1", "600000"],
        &["SET", "redisson_lock_token:{order:1}", "7"],
        // A fair mutex with two waiters.
        &["HSET", "queue", JAVA, "1"],
        &["PEXPIRE", "queue", "600000"],
        &[
            "RPUSH",
            "redisson_lock_queue:{queue}",
            &other,
            "9d0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:7",
        ],
        &["ZADD", "redisson_lock_timeout:{queue}", "9000000000000", &other],
        &[
            "ZADD",
            "redisson_lock_timeout:{queue}",
            "9000000000001",
            "9d0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:7",
        ],
        // A read-write lock with one reader.
        &["HSET", "prices", "mode", "read", JAVA, "1"],
        &["PEXPIRE", "prices", "600000"],
        &["SET", &reader, "1", "PX", "600000"],
        // A semaphore with two available permits and one that is held.
        &["SET", "permits", "2"],
        &["ZADD", "{permits}:timeout", &in_ten_minutes, "0123456789abcdef"],
        // A mutex whose name is markup.
        &["HSET", MARKUP, JAVA, "1"],
        &["PEXPIRE", MARKUP, "600000"],
        // A lock of `SET NX`, which is listed only with `--foreign`.
        &[
            "SET",
            "hand-written",
            "b5d1c9c04c0f11efb0f80242ac120002",
            "PX",
            "600000",
        ],
        // Data that is no lock.
        &["HSET", "user:7", "name", "Ann"],
    ] {
        execute(server, words).await;
    }
}

pub(crate) async fn execute(server: &RedisServer, words: &[&str]) {
    let mut command = cmd(words[0]);
    command.arg(&words[1..]);
    let _: redis::Value = server.query(&command).await;
}

pub(crate) async fn exists(server: &RedisServer, key: &str) -> bool {
    server.query::<i64>(cmd("EXISTS").arg(key)).await == 1
}

/// A command that runs under a lock until it loses it or its input ends.
pub(crate) async fn holder(server: &RedisServer, options: &[&str], name: &str) -> Process {
    let mut command = lockkeeper(&server.url());
    command
        .arg("run")
        .args(options)
        .args([name, "--", "sh", "-c", "echo started; cat"])
        .stderr(Stdio::piped());

    let mut process = Process::from_command(command).expect("a process");
    process
        .line_starting_with("started", TIMEOUT)
        .await
        .expect("it has the lock");
    process
}

/// A console that runs as a child process.
pub(crate) struct Console {
    pub(crate) process: Process,
    pub(crate) url: String,
    pub(crate) token: String,
    folder: tempfile::TempDir,
}

impl Console {
    pub(crate) async fn start(server: &RedisServer, options: &[&str]) -> Self {
        Self::with_environment(server, options, &[]).await
    }

    pub(crate) async fn with_environment(server: &RedisServer, options: &[&str], variables: &[(&str, &str)]) -> Self {
        Self::at(&server.url(), options, variables).await
    }

    /// Starts a console for the deployment at `url`.
    pub(crate) async fn at(url: &str, options: &[&str], variables: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let errors = std::fs::File::create(folder.path().join("errors")).expect("a file");

        let mut command = lockkeeper(url);
        command.arg("console");
        if !options.contains(&"--listen") {
            command.arg("--listen=127.0.0.1:0");
        }
        if !options.contains(&"--every") {
            command.arg("--every=100ms");
        }
        command.args(options).envs(variables.iter().copied()).stderr(errors);
        let mut process = Process::from_command(command).expect("a process");

        let url = process.line_starting_with("lockkeeper console on ", TIMEOUT).await;
        let url = url.expect("it serves");

        let mut token = String::new();
        if !options.contains(&"--read-only") && variables.iter().all(|(name, _)| *name != "LOCKKEEPER_CONSOLE_TOKEN") {
            let line = process.line_starting_with("force-unlock token: ", TIMEOUT);
            token = line.await.expect("a token");
        }

        Self {
            process,
            url,
            token,
            folder,
        }
    }

    /// Host and port.
    pub(crate) fn authority(&self) -> &str {
        let (_, rest) = self.url.split_once("://").expect("a URL");
        rest.trim_end_matches('/')
    }

    pub(crate) fn origin(&self) -> &str {
        self.url.trim_end_matches('/')
    }

    /// The standard error output so far.
    pub(crate) fn errors(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("errors")).expect("a file")
    }

    pub(crate) fn get(&self, path: &str) -> Response {
        self.request("GET", path, &[], None)
    }

    pub(crate) fn request(&self, method: &str, path: &str, headers: &[(&str, &str)], body: Option<&str>) -> Response {
        request(self.authority(), method, path, headers, body)
    }

    /// Loads the page and its CSRF token, as a browser does.
    pub(crate) fn open(&self) -> Page {
        let opened = self.get("/");
        assert_eq!(opened.status, 200, "{opened:?}");
        let session = self.request("GET", "/api/session", &[("sec-fetch-site", "same-origin")], None);
        assert_eq!(session.status, 200, "{session:?}");

        Page {
            token: session.json()["page"].as_str().expect("a token").to_owned(),
        }
    }
}

/// The state of an open page.
pub(crate) struct Page {
    pub(crate) token: String,
}

/// A complete HTTP response.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
}

impl Response {
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }
}

/// Sends one request with the given headers and the mandatory ones. A `host` in `headers` replaces the real one.
pub(crate) fn request(
    authority: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: Option<&str>,
) -> Response {
    let mut stream = begin(authority, method, path, headers, body);
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("an answer");

    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok())
        .expect("a status");
    let headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    let headers = headers.map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()));

    Response {
        status,
        headers: headers.collect(),
        body: body.to_owned(),
    }
}

/// Sends a request and returns the connection without reading the response.
pub(crate) fn begin(
    authority: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: Option<&str>,
) -> TcpStream {
    let mut request = format!("{method} {path} HTTP/1.1\r\nconnection: close\r\n");
    if !headers.iter().any(|(name, _)| *name == "host") {
        request.push_str(&format!("host: {authority}\r\n"));
    }
    for (name, value) in headers {
        request.push_str(&format!("{name}: {value}\r\n"));
    }

    if let Some(body) = body {
        request.push_str(&format!("content-length: {}\r\n", body.len()));
    }
    request.push_str("\r\n");
    request.push_str(body.unwrap_or_default());

    let mut stream = TcpStream::connect(authority).expect("the console is there");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    stream.write_all(request.as_bytes()).expect("the console listens");
    stream
}
