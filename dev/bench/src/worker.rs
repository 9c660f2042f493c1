//! Controls a worker: a process that runs workloads with one contender, that is, one of the compared lock libraries.
//!
//! The workers in Go and Java are in `dev/bench/peers`, and this program is its own worker for Rust. A worker reads one
//! request per line, and replies with a line that starts with `ok`. Any error ends the worker. So does a lock that has
//! more holders than it allows.
//!
//! - `connect URL CLIENTS` closes the clients, and makes new ones. Leases and sessions last 30 s. The worker for Go
//!   always makes one.
//! - `load NAME MILLISECONDS OBJECT TASKS NAMES SECTION` runs a [`Load`] on `NAME`, or on names that start with it. The
//!   reply has the numbers of an [`Outcome`].
//! - `gather NAME MEMBERS SIZE` starts a [`Crowd`](crate::crowd::Crowd), and `disperse` ends it. Only the worker for
//!   Lockkeeper has these.

use std::process::Command;
use std::time::Duration;

use lockkeeper_testkit::Process;

use crate::contender::Contender;
use crate::load::Load;

const PEERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/run");

/// How long a reply may take beyond the length of the load.
const REPLY_TIMEOUT: Duration = Duration::from_mins(2);

/// What a worker reports of a load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome {
    /// The pairs that ended before the time was up. Each task ends one more afterwards.
    pub(crate) pairs_in_time: f64,
    pub(crate) elapsed_ns: f64,
    /// For a latch or barrier, the median time until an opening had woken all tasks.
    pub(crate) longest_wait_ns: f64,
    /// `None` for a latch or barrier, and from the worker for Go.
    pub(crate) median_wait_ns: Option<f64>,
}

/// Builds a contender's worker if necessary. Prints a note and returns false if that fails.
pub(crate) fn build(contender: Contender) -> bool {
    let build = || Command::new(PEERS).args(["build", &contender.argument()]).status();
    let is_built = contender.is_in_rust() || build().is_ok_and(|status| status.success());

    if !is_built {
        let tools = if contender.needs_jvm() {
            "JDK 25 and Maven 3.10"
        } else {
            "Go 1.27"
        };
        eprintln!(
            "skipping {}, because its build failed; it needs {tools}",
            contender.title()
        );
    }
    is_built
}

/// A worker process. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Worker {
    process: Process,
    /// An idle JVM is frozen, so that its compiler and collector do not slow the other contenders down.
    freezes: bool,
    load_length: Duration,
    url: String,
    clients: u32,
}

impl Worker {
    pub(crate) fn start(contender: Contender) -> Self {
        let (program, verb) = if contender.is_in_rust() {
            (
                std::env::current_exe().expect("this program knows its path"),
                "--worker",
            )
        } else {
            (PEERS.into(), "start")
        };

        Self {
            process: Process::start(program, [verb, &contender.argument()]).expect("a worker starts"),
            freezes: contender.needs_jvm(),
            load_length: Duration::ZERO,
            url: String::new(),
            clients: 0,
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    pub(crate) async fn connect(&mut self, url: &str, clients: u32) {
        self.clients = clients;
        url.clone_into(&mut self.url);
        self.reconnect().await;
    }

    /// Closes the clients, and makes new ones.
    pub(crate) async fn reconnect(&mut self) {
        self.ask(&format!("connect {} {}", self.url, self.clients)).await;
    }

    /// Sends a request, and returns the reply once the worker has carried it out.
    pub(crate) async fn ask(&mut self, request: &str) -> String {
        self.send(request);
        self.reply(REPLY_TIMEOUT).await
    }

    /// Returns at once, so that several workers can run together.
    pub(crate) fn start_load(&mut self, name: &str, length: Duration, load: Load) {
        self.load_length = length;
        self.send(&format!("load {name} {} {load}", length.as_millis()));
    }

    /// Waits for the end of the load.
    pub(crate) async fn outcome(&mut self) -> Outcome {
        let reply = self.reply(self.load_length + REPLY_TIMEOUT).await;
        let numbers: Vec<_> = reply.split(' ').filter_map(|word| word.parse().ok()).collect();
        let [pairs_in_time, elapsed_ns, longest_wait_ns, ref optional @ ..] = numbers[..] else {
            panic!("unexpected reply from a worker: {reply:?}");
        };
        Outcome {
            pairs_in_time,
            elapsed_ns,
            longest_wait_ns,
            median_wait_ns: optional.first().copied(),
        }
    }

    fn send(&mut self, request: &str) {
        if self.freezes {
            self.process.thaw();
        }
        self.process.write_line(request).expect("the worker runs");
    }

    async fn reply(&mut self, timeout: Duration) -> String {
        let reply = self.process.line_starting_with("ok", timeout).await;
        let reply = reply.expect("the worker replies");
        if self.freezes {
            self.process.freeze();
        }
        reply
    }
}
