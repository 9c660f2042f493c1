//! Connects to the server, and maps the library's errors to exit codes.

use std::time::Duration;

use lockkeeper::{Error, Keeper, KeeperBuilder};

use super::print_error;
use crate::arguments::{Layout, Secret, Server, ServerArguments};
use crate::exit::Exit;
use crate::runtime::block_on_and_shut_down;

/// Timeout for one reply from the server.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a single attempt waits for Redis's replicas. It covers the pause before a missing one is excused.
pub(super) const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long connecting may take without `--wait`. It matches the library's default for an unreachable server.
pub(super) const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Resolves the server options. Prints the error if they are invalid.
pub(crate) fn resolve(arguments: &ServerArguments) -> Result<Server, Exit> {
    let server = arguments.resolve().map_err(|problem| {
        print_error(problem);
        Exit::Usage
    })?;
    if server.password.as_ref().is_some_and(Secret::is_padded) {
        print_error("the password begins or ends with a space, which is sent as a part of it");
    }
    Ok(server)
}

/// Connects with the default timeouts, and leaves no process record on the server.
pub(crate) async fn connect(server: &Server) -> Result<Keeper, Error> {
    settings(server)
        .record_process(false)
        .connect(server.url.reveal())
        .await
}

/// Connects, runs `work` and closes the keeper.
pub(super) async fn with_keeper<T>(
    server: &Server,
    work: impl AsyncFnOnce(&Keeper) -> Result<T, Error>,
) -> Result<T, Error> {
    let keeper = connect(server).await?;
    let outcome = work(&keeper).await;
    close(&keeper).await;
    outcome
}

/// Closes a keeper that holds no lock. On a store with sessions, its session would otherwise outlive the CLI.
pub(super) async fn close(keeper: &Keeper) {
    keeper.close_within(REPLY_TIMEOUT).await;
}

/// Like [`connect`], but continues in the background if the server is down. A wrong password is still an error.
#[cfg(feature = "console")]
pub(super) async fn connect_eventually(server: &Server) -> Result<Keeper, Error> {
    match tokio::time::timeout(REPLY_TIMEOUT, connect(server)).await {
        Ok(Err(error)) if error.is_retryable() => print_error(format_args!("{error}; retrying")),
        Err(_) => print_error("the server has not replied yet; retrying"),
        Ok(outcome) => return outcome,
    }
    settings(server).record_process(false).connect_lazy(server.url.reveal())
}

/// Connects a keeper whose calls give up on an unreachable server after `wait`.
///
/// If `wait` is zero, they give up after the timeout for one reply.
pub(super) async fn connect_for(server: &Server, wait: Option<Duration>) -> Result<Keeper, Error> {
    let settings = match wait {
        Some(Duration::ZERO) => settings(server)
            .unreachable_after(REPLY_TIMEOUT)
            .confirmation_timeout(CONFIRMATION_TIMEOUT),
        Some(wait) => settings(server).unreachable_after(wait),
        None => settings(server),
    };
    settings.connect(server.holder_url().reveal()).await
}

/// Creates a keeper without connecting. Its first call connects, and retries if the server is down.
pub(super) fn connect_lazily(server: &Server) -> Result<Keeper, Error> {
    let settings = settings(server).confirmation_timeout(CONFIRMATION_TIMEOUT);
    settings.connect_lazy(server.holder_url().reveal())
}

/// A builder with the server's password.
pub(super) fn settings(server: &Server) -> KeeperBuilder {
    match (server.credentials(), &server.password) {
        (Some(function), _) => Keeper::builder().credentials(function),
        (None, Some(password)) => Keeper::builder().password(password.reveal()),
        (None, None) => Keeper::builder(),
    }
}

/// Runs a future on a new runtime. On failure, prints the error and returns its exit code.
pub(crate) fn run_request<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, Exit> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|problem| {
            print_error(problem);
            Exit::Failure
        })?;

    block_on_and_shut_down(runtime, request).map_err(|error| {
        print_error(&error);
        exit_for(&error)
    })
}

/// The exit code for an error before or after the command ran.
pub(crate) fn exit_for(error: &Error) -> Exit {
    match error {
        Error::Busy { .. } | Error::TimedOut { .. } | Error::AttemptsExhausted { .. } => Exit::NotAcquired,
        Error::Lost { .. } => Exit::Lost,
        Error::Unreachable { .. } | Error::Tls { .. } => Exit::Unreachable,
        Error::Unconfirmed { .. } => Exit::Unreachable,
        Error::Refused { refusal, .. } if refusal.is_transient() => Exit::Unreachable,
        Error::NoQuorum { .. } if error.is_unreachable() || error.is_retryable() => Exit::Unreachable,
        Error::Unsupported { .. } | Error::Invalid { .. } => Exit::Usage,
        _ => Exit::Failure,
    }
}

impl From<Layout> for lockkeeper::Layout {
    fn from(layout: Layout) -> Self {
        match layout {
            Layout::Redisson => Self::Redisson,
            Layout::Plain => Self::Plain,
        }
    }
}
