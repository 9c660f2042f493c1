//! The command line. The service's options can also be set with environment variables.

use crate::deployment::Deployment;
use clap::{Args, Parser, Subcommand};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

/// Sells a limited stock over HTTP, under Lockkeeper's locks or without them, and shows it on a page
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
pub struct Arguments {
    /// A subcommand to run instead of the service.
    #[command(subcommand)]
    pub command: Option<Command>,

    /// The service's options.
    #[command(flatten)]
    pub serve: ServeArguments,
}

/// A subcommand to run instead of the service.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print the description of the HTTP API as OpenAPI JSON
    Openapi,
}

/// The service's options.
#[derive(Args, Clone)]
pub struct ServeArguments {
    /// Where to serve the page and the API
    #[arg(long, env = "FLASH_SALE_LISTEN", value_name = "ADDRESS", default_value_t = loopback(8080))]
    pub listen: SocketAddr,

    /// Where to serve the metrics
    #[arg(long, env = "FLASH_SALE_METRICS_LISTEN", value_name = "ADDRESS", default_value_t = loopback(9464))]
    pub metrics_listen: SocketAddr,

    /// An allowed host name; may be repeated. IP addresses and localhost are always allowed
    #[arg(long = "host", env = "FLASH_SALE_HOSTS", value_name = "NAME", value_delimiter = ',')]
    pub hosts: Vec<String>,

    /// The lock server and the database
    #[command(flatten)]
    pub stores: StoreArguments,

    /// Initial number of tickets, if the database has no stock yet
    #[arg(long, env = "FLASH_SALE_STOCK", value_name = "NUMBER", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(..=10_000_000))]
    pub stock: u64,

    /// How long a buyer waits for the lock
    #[arg(long, env = "FLASH_SALE_WAIT", value_name = "DURATION", default_value = "10s", value_parser = lockkeeper::parse_duration)]
    pub wait: Duration,

    /// How long a crashed process keeps its lock
    #[arg(long, env = "FLASH_SALE_LEASE", value_name = "DURATION", default_value = "30s", value_parser = lockkeeper::parse_duration)]
    pub lease: Duration,

    /// How long a sale may hold the lock, so that a hung database does not block other instances
    #[arg(long, env = "FLASH_SALE_MAX_HOLD", value_name = "DURATION", default_value = "10s", value_parser = lockkeeper::parse_duration)]
    pub max_hold: Duration,

    /// Simulated work between reading and writing the stock
    #[arg(long, env = "FLASH_SALE_THINK", value_name = "DURATION", default_value = "1ms", value_parser = lockkeeper::parse_duration)]
    pub think: Duration,

    /// Limit on concurrent buyers; further requests get status 429
    #[arg(long, env = "FLASH_SALE_MAX_WAITERS", value_name = "NUMBER", default_value_t = 2_000)]
    pub max_waiters: usize,

    /// Limit on concurrent connections; further ones wait to be accepted
    #[arg(long, env = "FLASH_SALE_MAX_CONNECTIONS", value_name = "NUMBER", default_value_t = 4_096, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub max_connections: u32,

    /// Timeout for a whole request
    #[arg(long, env = "FLASH_SALE_REQUEST_TIMEOUT", value_name = "DURATION", default_value = "30s", value_parser = lockkeeper::parse_duration)]
    pub request_timeout: Duration,

    /// How long running requests may continue after shutdown begins
    #[arg(long, env = "FLASH_SALE_GRACE", value_name = "DURATION", default_value = "5s", value_parser = lockkeeper::parse_duration)]
    pub grace: Duration,

    /// Whether the page may start load runs [default: true if --listen is a loopback address]
    #[arg(long, env = "FLASH_SALE_RUNS", value_name = "BOOL")]
    pub runs: Option<bool>,
}

/// The lock server and the database.
#[derive(Args, Clone, Default)]
pub struct StoreArguments {
    /// The stock's database: sqlite:FILE, mysql://, mariadb:// or postgres:// [default: SQLite in a temporary file]
    #[arg(long, env = "FLASH_SALE_DATABASE", hide_env_values = true, value_name = "URL")]
    pub database: Option<String>,

    /// The lock server: postgres://, redis://, redis+sentinel://, redis+cluster://, quorum:// or unix://; set its
    /// password in LOCKKEEPER_PASSWORD [default: the database if it is PostgreSQL, otherwise the embedded engine]
    #[arg(long, env = "LOCKKEEPER_URL", hide_env_values = true, value_name = "URL")]
    pub locks: Option<String>,
}

impl StoreArguments {
    /// The URL of the lock server, or `None` for the embedded engine.
    #[must_use]
    pub fn lock_url(&self) -> Option<&str> {
        let database = self.database.as_deref();
        let postgres = database.filter(|url| Deployment::of_url(Some(url)) == Deployment::Postgres);
        self.locks.as_deref().or(postgres)
    }
}

const fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

impl ServeArguments {
    /// Whether runs may be started over HTTP.
    #[must_use]
    pub fn allows_runs(&self) -> bool {
        self.runs.unwrap_or_else(|| self.listen.ip().is_loopback())
    }
}

/// The command line's defaults, but on free ports.
impl Default for ServeArguments {
    fn default() -> Self {
        Self {
            listen: loopback(0),
            metrics_listen: loopback(0),
            hosts: Vec::new(),
            stores: StoreArguments::default(),
            stock: 1_000,
            wait: Duration::from_secs(10),
            lease: Duration::from_secs(30),
            max_hold: Duration::from_secs(10),
            think: Duration::from_millis(1),
            max_waiters: 2_000,
            max_connections: 4_096,
            request_timeout: Duration::from_secs(30),
            grace: Duration::from_secs(5),
            runs: None,
        }
    }
}

// Written by hand, because the URLs may contain passwords.
impl fmt::Debug for StoreArguments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreArguments").finish_non_exhaustive()
    }
}

impl fmt::Debug for ServeArguments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServeArguments")
            .field("listen", &self.listen)
            .field("metrics_listen", &self.metrics_listen)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_defaults_match_the_default_impl() {
        let typed = Arguments::parse_from(["flash-sale"]).serve;
        let default = ServeArguments::default();

        assert_eq!((typed.listen, typed.metrics_listen), (loopback(8080), loopback(9464)));
        assert_eq!(
            (typed.wait, typed.lease, typed.max_hold, typed.think),
            (default.wait, default.lease, default.max_hold, default.think)
        );
        assert_eq!((typed.stock, typed.max_waiters), (default.stock, default.max_waiters));
        assert_eq!(
            (typed.max_connections, typed.grace),
            (default.max_connections, default.grace)
        );
        assert_eq!(
            (typed.request_timeout, typed.runs),
            (default.request_timeout, default.runs)
        );
        assert!(typed.allows_runs());
    }

    #[test]
    fn runs_are_off_where_others_could_start_them() {
        let open = Arguments::parse_from(["flash-sale", "--listen", "0.0.0.0:80"]).serve;
        assert!(!open.allows_runs());
        let wanted = Arguments::parse_from(["flash-sale", "--listen", "0.0.0.0:80", "--runs", "true"]).serve;
        assert!(wanted.allows_runs());
    }
}
