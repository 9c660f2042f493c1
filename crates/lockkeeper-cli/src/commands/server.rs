//! The way to the server, and what its errors mean for the exit code.

use std::time::Duration;

use lockkeeper::redis::RedisConfig;
use lockkeeper::{Error, Keeper, KeeperBuilder};

use super::complain;
use crate::arguments::{Layout, Server, ServerArguments};
use crate::exit::Exit;

/// How long one answer may take.
pub(super) const ONE_ANSWER: Duration = Duration::from_secs(2);

/// The server that was asked for; bad usage is told here.
pub(crate) fn resolve(arguments: &ServerArguments) -> Result<Server, Exit> {
    arguments.resolve().map_err(|problem| {
        complain(problem);
        Exit::Usage
    })
}

/// Connects with the password that belongs to the server.
pub(crate) async fn connect(server: &Server) -> Result<Keeper, Error> {
    settings(server).connect(&server.url).await
}

/// The same for somebody who waits no longer than that: a call that has no wait of its own ends then too, and a single try
/// after one answer.
pub(super) async fn connect_for(server: &Server, wait: Option<Duration>) -> Result<Keeper, Error> {
    let settings = match wait {
        Some(Duration::ZERO) => settings(server).unreachable_after(ONE_ANSWER),
        Some(wait) => settings(server).unreachable_after(wait),
        None => settings(server),
    };
    settings.connect(&server.url).await
}

/// Each server that the address names, with the password that belongs to it.
pub(super) fn nodes(server: &Server) -> Result<Vec<RedisConfig>, Error> {
    let nodes = RedisConfig::all_from_url(&server.url)?.into_iter();
    let with_password = nodes.map(|node| match &server.password {
        Some(password) => node.password(password.reveal()),
        None => node,
    });
    Ok(with_password.collect())
}

fn settings(server: &Server) -> KeeperBuilder {
    match &server.password {
        Some(password) => Keeper::builder().password(password.reveal()),
        None => Keeper::builder(),
    }
}

/// Runs a short question to the server.
pub(crate) fn ask<T>(question: impl Future<Output = Result<T, Error>>) -> Result<T, Exit> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|problem| {
            complain(problem);
            Exit::Failure
        })?;
    runtime.block_on(question).map_err(|error| {
        complain(&error);
        exit_for(&error)
    })
}

/// The exit code for an error before or after the command ran.
pub(crate) fn exit_for(error: &Error) -> Exit {
    match error {
        Error::Busy { .. } | Error::TimedOut { .. } | Error::AttemptsExhausted { .. } => Exit::NotAcquired,
        Error::Lost(_) | Error::NotHeld => Exit::Lost,
        Error::Unreachable { .. } | Error::Tls { .. } => Exit::Unreachable,
        Error::Unconfirmed { .. } | Error::Quarantined { .. } => Exit::Unreachable,
        Error::Refused { refusal, .. } if refusal.is_transient() => Exit::Unreachable,
        Error::NoQuorum { .. } if error.is_unreachable() || error.is_retryable() => Exit::Unreachable,
        Error::Unsupported { .. } => Exit::Usage,
        Error::Name(_) | Error::Lease(_) | Error::Candidate(_) | Error::Permits(_) | Error::Url(_) => Exit::Usage,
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

/// The word that is typed and printed for a layout.
pub(super) fn layout_word(layout: lockkeeper::Layout) -> &'static str {
    match layout {
        lockkeeper::Layout::Redisson => "redisson",
        lockkeeper::Layout::Plain => "plain",
        _ => "unknown",
    }
}
