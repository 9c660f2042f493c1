//! Startup and graceful shutdown.

use crate::app::{self, State};
use crate::arguments::ServeArguments;
use crate::connections;
use crate::deployment::Deployment;
use crate::layers::Hosts;
use crate::meters;
use crate::run::Runs;
use crate::sale::{Rules, Shop};
use crate::stock::{Stock, StockError};
use hyper_util::server::graceful::GracefulShutdown;
use lockkeeper::{CloseReport, Keeper, Lease};
use std::fmt;
use std::net::SocketAddr;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The prefix of the output line that gives the service's address.
pub const LISTENS: &str = "flash-sale listens on ";
/// The environment variable for the lock server's password. Unlike an argument, it is not shown by `ps`.
const PASSWORD: &str = "LOCKKEEPER_PASSWORD";
/// The timeout for each step after the grace period: sending the last responses and closing the database.
const SHUTDOWN_STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The last part of its timeout, in which `close_within` cancels the remaining sales and releases their locks.
const RELEASE_TIME: Duration = Duration::from_secs(2);
/// Connections that may wait to be accepted. With the default of 128, a burst of buyers would have to connect again.
const BACKLOG: u32 = 4_096;
/// Limit on concurrent connections to the metrics port.
const MAX_METRICS_CONNECTIONS: usize = 16;
/// How often the metrics recorder drains its histogram samples.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);

/// Why the service did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A port is unavailable.
    #[error("cannot listen on {address}: {error}; choose another with {option}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The option that sets the address.
        option: &'static str,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// The lock server is unavailable, or the lock settings are invalid.
    #[error("cannot set up the locks: {0}")]
    Locks(lockkeeper::Error),
    /// The metrics recorder could not be built.
    #[error("cannot set up the metrics: {0}")]
    Metrics(metrics_exporter_prometheus::BuildError),
    /// The database is unavailable.
    #[error(transparent)]
    Stock(#[from] StockError),
}

// `#[from]` would also return the cause, which the message shows, as the source.
impl From<lockkeeper::Error> for StartError {
    fn from(error: lockkeeper::Error) -> Self {
        Self::Locks(error)
    }
}

/// A running service.
pub struct Service {
    address: SocketAddr,
    metrics_address: SocketAddr,
    shop: Shop,
    stop: CancellationToken,
    serving: JoinHandle<CloseReport>,
}

impl Service {
    /// Starts the service and returns once it accepts requests.
    ///
    /// # Errors
    /// If a port, the database or the lock server is unavailable.
    pub async fn start(arguments: ServeArguments) -> Result<Self, StartError> {
        check_lease(arguments.lease).await?;

        // Install the recorder first, so that the keeper's metrics appear before the first sale.
        let recorder = meters::recorder().map_err(StartError::Metrics)?;

        let listener = listen(arguments.listen, "--listen")?;
        let metrics_listener = listen(arguments.metrics_listen, "--metrics-listen")?;
        let address = local_address(&listener, arguments.listen);
        let metrics_address = local_address(&metrics_listener, arguments.metrics_listen);

        let stock = Stock::open(arguments.stores.database.as_deref()).await?;
        let deployment = Deployment::of_url(arguments.stores.lock_url());
        let keeper = connect(arguments.stores.lock_url()).await?;
        let rules = Rules {
            wait: arguments.wait,
            lease: arguments.lease,
            max_hold: arguments.max_hold,
            think: arguments.think,
            max_waiters: arguments.max_waiters,
        };
        let shop = Shop::new(keeper, deployment, stock, rules);
        shop.open(arguments.stock).await?;

        let stop = CancellationToken::new();
        let kept = shop.clone();
        let runs = Runs::new(shop.clone(), address, arguments.allows_runs(), stop.clone());
        let hosts = Hosts::from(arguments.hosts.as_slice());
        let state = State {
            shop: shop.clone(),
            runs: runs.clone(),
            stop: stop.clone(),
        };
        let router = app::router(state, hosts.clone(), arguments.request_timeout);

        let metrics = connections::serve(
            metrics_listener,
            app::metrics_router(recorder.clone(), hosts),
            MAX_METRICS_CONNECTIONS,
            stop.clone(),
        );

        let upkeep = stop.clone();
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(UPKEEP_EVERY);
            while upkeep.run_until_cancelled(ticks.tick()).await.is_some() {
                recorder.run_upkeep();
            }
        });

        let serving = connections::serve(listener, router, arguments.max_connections as usize, stop.clone());
        let serving = tokio::spawn(async move {
            let (connections, _) = tokio::join!(serving, metrics);
            shut_down(connections, &shop, &runs, arguments.grace).await
        });

        Ok(Self {
            address,
            metrics_address,
            shop: kept,
            stop,
            serving,
        })
    }

    /// Where the page and the API are.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where the metrics are.
    #[must_use]
    pub fn metrics_address(&self) -> SocketAddr {
        self.metrics_address
    }

    /// The service's keeper, for inspecting its locks.
    #[must_use]
    pub fn keeper(&self) -> &Keeper {
        &self.shop.keeper
    }

    /// The service's own stock, to count what was sold.
    #[must_use]
    pub fn stock(&self) -> &Stock {
        &self.shop.stock
    }

    /// The number of buyers waiting or being served.
    #[must_use]
    pub fn buyers(&self) -> usize {
        self.shop.room.people()
    }

    /// Stops accepting connections, gives running requests the grace period, and releases all locks.
    pub async fn stop(self) -> CloseReport {
        self.stop.cancel();
        match self.serving.await {
            Ok(report) => report,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => CloseReport::default(),
        }
    }
}

/// Lets running requests finish within `grace`, then closes the keeper. That releases the remaining locks, and buyers
/// who are still waiting get status 503.
async fn shut_down(connections: GracefulShutdown, shop: &Shop, runs: &Runs, grace: Duration) -> CloseReport {
    let mut answered = pin!(connections.shutdown());
    let began = tokio::time::Instant::now();
    let serving = tokio::time::timeout(grace, async {
        runs.ended().await;
        answered.as_mut().await;
    });
    let all_are_answered = serving.await.is_ok();
    if !all_are_answered {
        let lockkeeper::Stats { waiting, carried, .. } = shop.keeper.stats();
        tracing::warn!(
            waiting,
            carried,
            "requests were still running at the end of the grace period"
        );
    }

    // Sales whose buyers have disconnected get the rest of the grace period.
    let grace_left = grace.saturating_sub(began.elapsed());
    let report = shop.keeper.close_within(grace_left.saturating_add(RELEASE_TIME)).await;
    if !all_are_answered {
        let _ = tokio::time::timeout(SHUTDOWN_STEP_TIMEOUT, answered).await;
    }

    // Closing would never finish if the database hangs.
    let _ = tokio::time::timeout(SHUTDOWN_STEP_TIMEOUT, shop.stock.close()).await;
    report
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

fn listen(address: SocketAddr, option: &'static str) -> Result<TcpListener, StartError> {
    let bind = || {
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    bind().map_err(|error| StartError::Listen { address, option, error })
}

fn local_address(listener: &TcpListener, wanted: SocketAddr) -> SocketAddr {
    listener.local_addr().unwrap_or(wanted)
}

/// Validates the lease at startup, so that an invalid one does not fail every purchase.
async fn check_lease(lease: Duration) -> Result<(), lockkeeper::Error> {
    let mutex = Keeper::embedded().mutex("lease").lease(Lease::renewed(lease));
    mutex.try_lock().await.map(drop)
}

async fn connect(url: Option<&str>) -> Result<Keeper, lockkeeper::Error> {
    let Some(url) = url else {
        return Ok(Keeper::embedded());
    };

    let mut builder = Keeper::builder();
    if let Ok(password) = std::env::var(PASSWORD) {
        builder = builder.password(password.trim_end_matches(['\r', '\n']));
    }
    builder.connect(url).await
}

/// Serves until the process receives a shutdown signal.
pub async fn run(arguments: ServeArguments) -> ExitCode {
    if arguments.stores.lock_url().is_none() {
        eprintln!("flash-sale: LOCKKEEPER_URL is not set, so these locks exclude no other process");
    }

    let runs = arguments.allows_runs();
    let first_signal = shutdown_signal();
    let service = match Service::start(arguments).await {
        Ok(service) => service,
        Err(error) => {
            eprintln!("flash-sale: {error}");
            return ExitCode::FAILURE;
        }
    };

    println!("{LISTENS}http://{}/", service.address());
    println!("  metrics  http://{}/metrics", service.metrics_address());
    println!("  API      http://{}/openapi.json", service.address());
    if runs {
        println!("Open the first address and start a sale; Ctrl-C stops the service.");
    }

    first_signal.await;
    eprintln!("flash-sale: stopping");
    let second_signal = shutdown_signal();
    let report = tokio::select! {
        report = service.stop() => report,
        () = second_signal => {
            eprintln!("flash-sale: stopped immediately; held locks will expire with their leases");
            return ExitCode::FAILURE;
        }
    };

    for name in &report.unconfirmed {
        eprintln!("flash-sale: the release of {name} was not confirmed; it will expire with its lease");
    }
    ExitCode::SUCCESS
}

/// Completes on SIGINT or SIGTERM.
fn shutdown_signal() -> impl Future<Output = ()> {
    use tokio::signal::unix::{SignalKind, signal};

    // Register the handlers now, before the service starts, and not at the first poll.
    let interrupt = signal(SignalKind::interrupt());
    let terminate = signal(SignalKind::terminate());

    async move {
        tokio::select! {
            () = received(interrupt) => {}
            () = received(terminate) => {}
        }
    }
}

async fn received(registered: std::io::Result<tokio::signal::unix::Signal>) {
    match registered {
        Ok(mut signal) => {
            signal.recv().await;
        }
        Err(_) => std::future::pending().await,
    }
}
