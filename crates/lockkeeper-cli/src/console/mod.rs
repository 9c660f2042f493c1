//! The web console: shows locks and synchronizers live, and lets operators force-unlock them.
//!
//! - `access`: checks of the host, the origin and the password
//! - `api`: the HTTP endpoints
//! - `assets`: the page and its static files
//! - `cache`: one result for many probes or scrapes
//! - `csrf`: protection against cross-site request forgery
//! - `health`: the endpoints for probes
//! - `http`: connections and their limits
//! - `metrics`: the endpoint for Prometheus
//! - `pollers`: one poller per pattern, shared by all open pages
//! - `problem`: error responses
//! - `search`: what the page's search boxes match
//! - `table`: filtering, sorting and paging
//! - `throttle`: the limit on guessing the password and the token
//! - `tls`: the TLS handshake
//! - `unlock`: force unlock and its audit log

mod access;
mod api;
mod assets;
mod cache;
mod csrf;
mod health;
mod http;
mod metrics;
mod pollers;
mod problem;
mod search;
mod table;
mod throttle;
#[cfg(feature = "tls")]
mod tls;
mod unlock;

use self::access::Access;
use self::csrf::CsrfToken;
use self::health::Health;
use self::http::{Handshake, Hosts, Limits, serve};
use self::metrics::Metrics;
use self::pollers::Pollers;
use self::unlock::Unlocker;
use crate::arguments::{CONSOLE_TOKEN_VARIABLE, ConsoleArguments, ServerError};
use crate::exit::Exit;
use crate::foreign::Foreign;
use crate::runtime::spawn;
use lockkeeper::Keeper;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// How long the shutdown waits for responses in flight, and then for the keeper.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of open connections. One page uses two or three.
const MAX_CONNECTIONS: usize = 128;
/// Minimum length of a password or token that the user chooses.
const MIN_SECRET_LENGTH: usize = 12;

/// The console could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum ConsoleError {
    /// The listening address is unavailable.
    #[error("cannot listen on {address}: {problem}; choose another with --listen")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The I/O error.
        problem: std::io::Error,
    },
    /// The certificate or its key is unusable.
    #[error("cannot use {}: {problem}", path.display())]
    Certificate {
        /// The file.
        path: PathBuf,
        /// Why the file is unusable.
        problem: String,
    },
    /// The password file is unusable.
    #[error(transparent)]
    Password(#[from] ServerError),
    /// The password or token is too short.
    #[error("{0} is shorter than {MIN_SECRET_LENGTH} characters")]
    Short(&'static str),
    /// The lock server failed, or the pattern is invalid.
    #[error(transparent)]
    Locks(#[from] lockkeeper::Error),
    /// A system call failed.
    #[error("system error: {0}")]
    System(std::io::Error),
}

// Written by hand, because `#[from]` would also make the I/O error the `source`. The message already includes it.
impl From<std::io::Error> for ConsoleError {
    fn from(error: std::io::Error) -> Self {
        Self::System(error)
    }
}

impl ConsoleError {
    /// The exit code for this error.
    #[must_use]
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Certificate { .. } | Self::Password(_) | Self::Short(_) => Exit::Usage,
            _ => Exit::Failure,
        }
    }
}

/// The state that all requests share.
struct ConsoleState {
    keeper: Keeper,
    /// The server's address, without a password.
    url: String,
    pattern: String,
    every: Duration,
    foreign: Foreign,
    pollers: Pollers,
    health: Health,
    metrics: Arc<Metrics>,
    access: Access,
    csrf_token: CsrfToken,
    /// `None` with `--read-only`.
    unlocker: Option<Arc<Unlocker>>,
    stop: CancellationToken,
}

/// A running console.
#[derive(Debug)]
pub(crate) struct Console {
    address: String,
    new_token: Option<String>,
    stop: CancellationToken,
    serving: JoinHandle<()>,
    keeper: Keeper,
}

impl Console {
    /// Starts the console. It accepts connections when this returns.
    ///
    /// # Errors
    ///
    /// The address, the password, the token, the certificate or the pattern is unusable.
    pub(crate) async fn start(arguments: &ConsoleArguments, url: String, keeper: Keeper) -> Result<Self, ConsoleError> {
        let password = arguments.password()?;
        if password
            .as_ref()
            .is_some_and(|password| password.reveal().len() < MIN_SECRET_LENGTH)
        {
            return Err(ConsoleError::Short("the console's password"));
        }

        let chosen = std::env::var(CONSOLE_TOKEN_VARIABLE)
            .ok()
            .filter(|token| !token.is_empty())
            .map(|token| token.trim().to_owned());
        if chosen.as_ref().is_some_and(|token| token.len() < MIN_SECRET_LENGTH) {
            return Err(ConsoleError::Short(CONSOLE_TOKEN_VARIABLE));
        }
        drop(keeper.scan(&arguments.pattern)?);

        // In a build without TLS, the argument check has already rejected these options.
        let handshake: Option<Handshake> = match (&arguments.tls_cert, &arguments.tls_key) {
            #[cfg(feature = "tls")]
            (Some(certificate), Some(key)) => Some(tls::handshake(certificate, key)?),
            _ => None,
        };
        let is_encrypted = handshake.is_some();

        let listener = TcpListener::bind(arguments.listen).await;
        let listener = listener.map_err(|problem| ConsoleError::Listen {
            address: arguments.listen,
            problem,
        })?;
        let address = listener.local_addr()?;

        let new_token = (chosen.is_none() && !arguments.read_only).then(csrf::random_token);
        let token = chosen.or_else(|| new_token.clone());
        let stop = CancellationToken::new();
        let state = ConsoleState {
            pollers: Pollers::new(&keeper, arguments, &stop),
            health: Health::new(&keeper),
            metrics: Metrics::new(&keeper, arguments)?,
            keeper: keeper.clone(),
            url,
            pattern: arguments.pattern.clone(),
            every: arguments.every,
            foreign: arguments.foreign,
            access: Access::new(Hosts::new(address, &arguments.hosts), password, is_encrypted),
            csrf_token: CsrfToken::new(),
            unlocker: token
                .filter(|_| !arguments.read_only)
                .map(|token| Arc::new(Unlocker::new(token))),
            stop: stop.clone(),
        };

        let router = api::router(Arc::new(state));
        let limits = Limits::new(MAX_CONNECTIONS);
        let accepting = serve(handshake, listener, router, limits, stop.clone());
        let serving = spawn(async {
            let connections = accepting.await;
            // Connections that are still open after the timeout are closed when the process exits.
            let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, connections.shutdown()).await;
        });

        let scheme = if is_encrypted { "https" } else { "http" };
        Ok(Self {
            address: format!("{scheme}://{address}/"),
            new_token,
            stop,
            serving,
            keeper,
        })
    }

    /// The URL of the page.
    #[must_use]
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// The force-unlock token, if the console generated one.
    #[must_use]
    pub(crate) fn new_token(&self) -> Option<&str> {
        self.new_token.as_deref()
    }

    /// Stops accepting connections, and briefly waits for the responses in flight.
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        let _ = self.serving.await;
        self.keeper.close_within(SHUTDOWN_TIMEOUT).await;
    }
}
