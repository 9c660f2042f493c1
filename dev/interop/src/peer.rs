//! Controls a program that runs another lock library.

use std::collections::HashMap;
use std::fmt::{self, Display};
use std::process::Command;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use lockkeeper_testkit::Process;
use tokio::sync::oneshot;

/// A virtual machine starts slowly on a busy machine.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// The longest that any request may take; only a hung peer needs so long.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(2);

/// Outstanding requests, or `None` once the peer has exited.
type Waiting = Option<HashMap<u64, oneshot::Sender<String>>>;

/// A running peer. Dropping it kills it.
///
/// A request is a line `NUMBER THREAD OBJECT METHOD NAME ARGUMENT...`, its answer a line `NUMBER ok VALUE` or
/// `NUMBER error TEXT`. Answers come in any order.
#[derive(Debug)]
pub struct Peer {
    process: Mutex<Process>,
    waiting: Arc<Mutex<Waiting>>,
    requests: AtomicU64,
}

/// An error from the peer: its class and message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerError(pub String);

impl Display for PeerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for PeerError {}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Peer {
    /// Starts it, and returns when it is ready.
    ///
    /// # Panics
    ///
    /// If it cannot be started, or is not ready within a minute.
    #[must_use]
    #[track_caller]
    pub fn start(command: Command) -> Self {
        let shown = format!("{command:?}");
        let mut process = Process::from_command(command)
            .unwrap_or_else(|error| panic!("{shown} does not start: {error}. Has dev/interop/test built it?"));
        let mut lines = process.take_lines();

        let waiting = Arc::new(Mutex::new(Some(HashMap::new())));
        let answered = Arc::clone(&waiting);
        let (ready, is_ready) = mpsc::channel();
        std::thread::spawn(move || {
            while let Some(line) = lines.blocking_recv() {
                if line == "ready" {
                    let _ = ready.send(());
                } else {
                    deliver(&answered, &line);
                }
            }
            // Fail all outstanding requests.
            *locked(&answered) = None;
        });

        if is_ready.recv_timeout(START_TIMEOUT).is_err() {
            panic!("{shown} was not ready after {START_TIMEOUT:?}");
        }

        Self {
            process: Mutex::new(process),
            waiting,
            requests: AtomicU64::new(0),
        }
    }

    /// A named thread in the peer, created on first use. Locks belong to the thread that acquired them.
    #[must_use]
    pub fn thread(&self, name: impl Into<String>) -> PeerThread<'_> {
        PeerThread {
            peer: self,
            name: name.into(),
        }
    }

    /// Kills the peer (`SIGKILL`), so that it releases and publishes nothing.
    ///
    /// # Panics
    ///
    /// If the system refuses.
    pub fn kill(&self) {
        locked(&self.process).kill().expect("our own child can be killed");
    }

    fn send(&self, thread: &str, request: &str) -> Pending {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        if let Some(waiting) = locked(&self.waiting).as_mut() {
            waiting.insert(number, sender);
        }

        let line = format!("{number} {thread} {request}");
        // If the peer has exited, waiting for the answer reports that.
        let _ = locked(&self.process).write_line(&line);

        Pending { line, answer }
    }
}

fn deliver(waiting: &Mutex<Waiting>, line: &str) {
    let (number, answer) = line.split_once(' ').expect("an answer has a number");
    let number = number.parse::<u64>().expect("an answer has a number");
    let sender = locked(waiting).as_mut().and_then(|waiting| waiting.remove(&number));
    let sender = sender.expect("an answer to a request that was sent");

    // The test may have dropped the request.
    let _ = sender.send(answer.to_owned());
}

/// A thread of a peer.
#[derive(Debug, Clone)]
pub struct PeerThread<'a> {
    peer: &'a Peer,
    name: String,
}

impl PeerThread<'_> {
    /// Sends a request without waiting for its answer.
    pub fn start(&self, request: impl Display) -> Pending {
        self.peer.send(&self.name, &request.to_string())
    }

    /// Runs a request and returns its result.
    ///
    /// # Errors
    ///
    /// The exception that the peer's call threw.
    ///
    /// # Panics
    ///
    /// If the peer ends, or hangs.
    pub async fn attempt(&self, request: impl Display) -> Result<String, PeerError> {
        self.start(request).answer().await
    }

    /// Runs a request and parses its result.
    ///
    /// # Panics
    ///
    /// If the request fails, or its result is not a `T`.
    pub async fn ask<T: FromStr>(&self, request: impl Display) -> T {
        self.start(request).value().await
    }

    /// Runs a request and ignores its result.
    ///
    /// # Panics
    ///
    /// If the request fails.
    pub async fn tell(&self, request: impl Display) {
        self.ask::<String>(request).await;
    }
}

/// A request that was sent.
#[derive(Debug)]
#[must_use = "a request may fail"]
pub struct Pending {
    line: String,
    answer: oneshot::Receiver<String>,
}

impl Pending {
    /// Whether the answer is still outstanding.
    #[must_use]
    pub fn is_under_way(&self) -> bool {
        self.answer.is_empty()
    }

    /// Waits for the answer.
    ///
    /// # Errors
    ///
    /// The exception that the peer's call threw.
    ///
    /// # Panics
    ///
    /// If the peer ends, or hangs.
    pub async fn answer(self) -> Result<String, PeerError> {
        let line = self.line;
        let Ok(answer) = tokio::time::timeout(ANSWER_TIMEOUT, self.answer).await else {
            panic!("no answer to \"{line}\" after {ANSWER_TIMEOUT:?}");
        };
        let answer = answer.unwrap_or_else(|_| panic!("the peer ended before it answered \"{line}\""));

        match answer.split_once(' ') {
            Some(("ok", value)) => Ok(value.to_owned()),
            Some(("error", text)) => Err(PeerError(text.to_owned())),
            _ => panic!("\"{line}\" was answered by \"{answer}\""),
        }
    }

    /// Waits for the value that the peer's call returned.
    ///
    /// # Panics
    ///
    /// If it threw something, or returned another kind of value.
    pub async fn value<T: FromStr>(self) -> T {
        let line = self.line.clone();
        let value = self.answer().await;
        let value = value.unwrap_or_else(|peer_error| panic!("\"{line}\" failed: {peer_error}"));
        value
            .parse()
            .unwrap_or_else(|_| panic!("\"{line}\" returned \"{value}\""))
    }
}
