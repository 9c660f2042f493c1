//! The timeouts and retries of `run`, `elect` and `acquire` for a server that is down or does not reply.
//!
//! `--wait` covers connecting and acquiring together, so the time that connecting takes is deducted from it.

use std::time::Duration;

use lockkeeper::{Effect, Error, Keeper};
use tokio::time::{Instant, sleep, timeout_at};

use super::print_error;
use super::request::{LockRequest, LockType};
use super::server::{DEFAULT_CONNECT_TIMEOUT, connect_for, connect_lazily};
use crate::arguments::Server;

/// The pause between two attempts.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long the clean-up may take beyond `--wait`, on a server that replied at the end of the wait.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the clean-up may take beyond `--wait`, on a server that does not reply.
///
/// This is only enough to send the requests. A frozen server runs them when it resumes.
pub(super) const SEND_TIMEOUT: Duration = Duration::from_millis(10);

/// Paces retries. It remembers the last error, so that a repeated error is printed once.
#[derive(Debug, Default)]
pub(super) struct Retries(Option<String>);

impl Retries {
    /// Prints the error, unless it is the same as the previous one.
    pub(super) fn report(&mut self, error: &Error) {
        let message = error.to_string();
        if self.0.as_ref() != Some(&message) {
            print_error(format_args!("{message}; retrying"));
            self.0 = Some(message);
        }
    }

    /// Reports the error, then pauses for no longer than `left`.
    pub(super) async fn wait_after(&mut self, error: &Error, left: Option<Duration>) {
        self.report(error);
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

/// The error for a server that did not reply before the deadline. `names` are the locks concerned, if any.
pub(super) fn no_reply(server: &Server, doing: &'static str, names: &[String], effect: Effect) -> Error {
    let name = (!names.is_empty()).then(|| names.join("\", \""));
    let detail = format!("timed out waiting for a reply from {}", server.url);
    Error::no_reply(doing, name, detail, effect)
}

/// Connects, with retries until the request's deadline. Subtracts the elapsed time from its `wait`.
pub(super) async fn connect_within(server: &Server, request: &mut LockRequest) -> Result<Keeper, Error> {
    // A job's time depends on when its call starts, so the call must not wait for a connection. It retries by itself.
    if request.is_job() {
        return connect_lazily(server);
    }

    let started = Instant::now();
    let connected = with_retries(request, || connect_for(server, request.wait)).await;
    request.wait = request.wait.map(|wait| wait.saturating_sub(started.elapsed()));
    connected.map_err(|error| error.unwrap_or_else(|| no_reply(server, "connecting", &[], Effect::None)))
}

/// Retries `connect` until the request's deadline. Fails with the last error, or with `None` if no attempt has ended.
async fn with_retries<T, F>(request: &LockRequest, mut connect: impl FnMut() -> F) -> Result<T, Option<Error>>
where
    F: Future<Output = Result<T, Error>>,
{
    let deadline = match request.lock_type {
        LockType::Leadership { .. } => None,
        _ => request
            .deadline()
            .or(Instant::now().checked_add(DEFAULT_CONNECT_TIMEOUT)),
    };

    let mut retries = Retries::default();
    let mut last = None;
    loop {
        let error = match with_deadline(deadline, connect()).await {
            Some(Ok(connected)) => return Ok(connected),
            Some(Err(error)) => error,
            None => return Err(last),
        };
        if request.wait == Some(Duration::ZERO) || !error.is_retryable() {
            return Err(Some(error));
        }

        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        request.outage.note_failure();
        retries.wait_after(&error, left).await;
        last = Some(error);

        // Tokio's timeout polls its future before it checks the time. Without this check, one more attempt would start
        // at the deadline.
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(last);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::future::{pending, ready};

    use lockkeeper::{Layout, Lease};

    use super::*;
    use crate::arguments::Verbosity;
    use crate::commands::outage::Outage;

    const SECOND: Duration = Duration::from_secs(1);

    fn mutex(wait: Option<Duration>) -> LockRequest {
        LockRequest {
            names: vec!["job".to_owned()],
            lock_type: LockType::Mutex(Layout::Redisson),
            lease: Lease::renewed(30 * SECOND),
            wait,
            max_hold: None,
            outage: Outage::default(),
            verbosity: Verbosity {
                verbose: false,
                quiet: false,
            },
        }
    }

    /// Connects to a server that is unreachable until `outage` has passed.
    ///
    /// Returns whether that succeeded, the number of attempts, and the elapsed milliseconds.
    async fn connect_after(outage: Duration, request: &LockRequest) -> (bool, u32, u128) {
        let started = Instant::now();
        let mut attempts = 0;
        let connected = with_retries(request, || {
            assert_eq!(started.elapsed(), attempts * SECOND, "one attempt each second");
            attempts += 1;
            let is_up = started.elapsed() >= outage;
            let unreachable = Error::no_reply("connecting", None, String::new(), Effect::None);
            ready(is_up.then_some(()).ok_or(unreachable))
        });

        let connected = connected.await;
        assert!(!matches!(connected, Err(None)), "the last error is kept");
        (connected.is_ok(), attempts, started.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn connecting_is_retried_for_ten_seconds() {
        assert_eq!(connect_after(9 * SECOND, &mutex(None)).await, (true, 10, 9_000));
        assert_eq!(connect_after(10 * SECOND, &mutex(None)).await, (false, 10, 10_000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_of_zero_allows_one_reply() {
        let started = Instant::now();
        let connected = with_retries(&mutex(Some(Duration::ZERO)), pending::<Result<(), Error>>).await;
        assert_matches!(connected, Err(None));
        assert_eq!(started.elapsed(), 2 * SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn a_given_wait_replaces_the_ten_seconds() {
        let (never, long) = (mutex(Some(Duration::ZERO)), mutex(Some(20 * SECOND)));
        assert_eq!(connect_after(SECOND, &never).await, (false, 1, 0));
        assert_eq!(connect_after(19 * SECOND, &long).await, (true, 20, 19_000));
        assert_eq!(connect_after(20 * SECOND, &long).await, (false, 20, 20_000));
    }
}
