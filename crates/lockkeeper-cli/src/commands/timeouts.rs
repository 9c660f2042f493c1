//! Timeouts and retries for a server that is down or does not reply.

use std::time::Duration;

use lockkeeper::{Effect, Error, Keeper};
use tokio::time::{Instant, sleep, timeout_at};

use super::print_error;
use super::request::{LockRequest, LockType};
use super::server::{DEFAULT_CONNECT_TIMEOUT, connect_for};
use crate::arguments::Server;

/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long the clean-up may take beyond `--wait`, on a server that replied at the end of the wait.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_millis(500);

/// The time to send the clean-up to a server that does not reply. The server runs it if it continues.
pub(super) const SEND_TIMEOUT: Duration = Duration::from_millis(10);

/// Paces retries. It remembers the last error, so that a repeated error is printed once.
#[derive(Debug, Default)]
pub(super) struct Retries(Option<String>);

impl Retries {
    /// Prints the error unless it is a repeat, then pauses for no longer than `left`.
    pub(super) async fn wait_after(&mut self, error: &Error, left: Option<Duration>) {
        let message = error.to_string();
        if self.0.as_ref() != Some(&message) {
            print_error(format_args!("{message}; retrying"));
            self.0 = Some(message);
        }
        sleep(RETRY_PAUSE.min(left.unwrap_or(RETRY_PAUSE))).await;
    }
}

/// Runs `work` until the optional deadline. Returns `None` on a timeout.
pub(super) async fn with_deadline<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.ok(),
        None => Some(work.await),
    }
}

/// The error for a server that did not reply before the deadline.
pub(super) fn no_reply(doing: &'static str, effect: Effect) -> Error {
    Error::Unreachable {
        doing,
        name: None,
        detail: "timed out waiting for the reply".to_owned(),
        effect,
    }
}

fn no_reply_to_connecting(server: &Server) -> Error {
    Error::Unreachable {
        doing: "connecting",
        name: None,
        detail: format!("timed out waiting for a reply from {}", server.redacted),
        effect: Effect::None,
    }
}

/// Connects, with retries until the request's deadline. Subtracts the elapsed time from its `wait`.
pub(super) async fn connect_within(server: &Server, request: &mut LockRequest) -> Result<Keeper, Error> {
    let started = Instant::now();
    let deadline = match request.lock_type {
        LockType::Leadership { .. } => None,
        _ => request.deadline().or(started.checked_add(DEFAULT_CONNECT_TIMEOUT)),
    };
    let mut retries = Retries::default();
    let mut last = None;
    let keeper = loop {
        let error = match with_deadline(deadline, connect_for(server, request.wait, request.lease)).await {
            Some(Ok(keeper)) => break keeper,
            Some(Err(error)) => error,
            None => return Err(last.unwrap_or_else(|| no_reply_to_connecting(server))),
        };
        if request.wait == Some(Duration::ZERO) || !error.is_retryable() {
            return Err(error);
        }
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        // Cron would mail the message, even if the job then runs.
        if request.is_single_attempt() {
            sleep(RETRY_PAUSE.min(left.unwrap_or_default())).await;
        } else {
            retries.wait_after(&error, left).await;
        }
        last = Some(error);
    };
    request.wait = request.wait.map(|wait| wait.saturating_sub(started.elapsed()));
    Ok(keeper)
}
