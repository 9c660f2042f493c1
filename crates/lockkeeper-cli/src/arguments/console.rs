//! The options and the help text of `lockkeeper console`, which serves a web page of the locks.

use super::listing::parse_interval;
use super::secret::Secret;
use super::server::{ServerArguments, ServerError, read_password};
use crate::foreign::Foreign;
use clap::Args;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The environment variable for the console's password. An option would be visible to other users in `ps`.
pub const CONSOLE_PASSWORD_VARIABLE: &str = "LOCKKEEPER_CONSOLE_PASSWORD";
/// Environment variable for the force-unlock token. Without it, each start generates a new token.
pub const CONSOLE_TOKEN_VARIABLE: &str = "LOCKKEEPER_CONSOLE_TOKEN";

/// Notes for `console --help` and the manual.
pub const CONSOLE_NOTES: &str = "\
Serves a live table of all locks and synchronizers that match a pattern, with kind, holders, fencing token, time left \
and the waiters that the server has on record. Owner ids are abbreviated, because a full id is enough to release its \
lock.

A search finds any part of a name. It ignores the case of single letters, so SS does not find ß. A pattern with * must \
match the whole name. To list the holders that may have crashed, search \"Held by\" for \"not connected\" on Redis, or \
for \"not renewed\" on PostgreSQL. There, that mark appears after a third of the lease. \"In session\" \
means that a lock has no expiry of its own on the server.

An operator can force-unlock a lock from the page. This requires a reason and the token that is printed at startup. \
Each attempt with that token is logged to standard error as a line of JSON. Attempts with a wrong token are logged at \
most once a minute.

By default the console listens on the loopback interface. Any other address requires a password and TLS. Set a \
password of at least 12 characters with LOCKKEEPER_CONSOLE_PASSWORD or --console-password-file; any user name is \
accepted. Enable TLS with --tls-cert and --tls-key, or pass --insecure-plain-http behind a proxy that terminates TLS. \
Allow each host name that browsers use with --host. Requests for other names are rejected, to prevent DNS rebinding.

These paths are for monitoring. The two health checks need neither the password nor an allowed host name.

  /health       200 if the lock server replies, otherwise 503
  /health/live  200 while the console runs
  /metrics      held locks, waiters and the age of the oldest hold for each
                --metrics-pattern, and the mark of each --metrics-job, in
                Prometheus format

A hold of unknown age counts as 0 in /metrics. The age is unknown on etcd, ZooKeeper and Kubernetes, for permits on \
Redis, and for all readers and other libraries' holders.";

/// `lockkeeper console`.
#[derive(Debug, Args)]
#[command(after_long_help = CONSOLE_NOTES)]
pub struct ConsoleArguments {
    /// The server to connect to.
    #[command(flatten)]
    pub server: ServerArguments,

    /// The address to listen on; port 0 picks a free port
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:8377")]
    pub listen: SocketAddr,

    /// The pattern that the page shows initially
    #[arg(long, value_name = "PATTERN", default_value = "*")]
    pub pattern: String,

    /// A pattern for which /metrics reports totals; may be repeated [default: same as --pattern]
    #[arg(long = "metrics-pattern", value_name = "PATTERN")]
    pub metrics_patterns: Vec<String>,

    /// A job for which /metrics reports the scheduled time of the latest recorded run; may be repeated
    #[arg(long = "metrics-job", value_name = "NAME")]
    pub metrics_jobs: Vec<String>,

    /// The maximum number of locks to read per pattern, for the page and for /metrics
    #[arg(long, value_name = "NUMBER", default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub limit: u32,

    /// The refresh interval for the rows on a page; with many keys, the scan for other names runs less often
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_interval)]
    pub every: Duration,

    /// Whether another program's string counts as a lock.
    #[command(flatten)]
    pub(crate) foreign: Foreign,

    /// Disable force unlock
    #[arg(long)]
    pub read_only: bool,

    /// A file whose first line is the console's password (or set LOCKKEEPER_CONSOLE_PASSWORD)
    #[arg(long, value_name = "FILE")]
    pub console_password_file: Option<PathBuf>,

    /// An allowed host name or address of the console; may be repeated
    #[arg(long = "host", value_name = "NAME")]
    pub hosts: Vec<String>,

    /// The console's TLS certificate with its chain, as PEM
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,

    /// The private key of that certificate, as PEM
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,

    /// Allow plain HTTP on a non-loopback address; the password is sent unencrypted too
    #[arg(long)]
    pub insecure_plain_http: bool,
}

impl ConsoleArguments {
    /// The console's password, if one is set.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or is empty.
    pub fn password(&self) -> Result<Option<Secret>, ServerError> {
        match &self.console_password_file {
            Some(path) => read_password(path).map(Some),
            None => Ok(Secret::from_environment(CONSOLE_PASSWORD_VARIABLE)),
        }
    }

    /// Checks that a console on a non-loopback address has a password and TLS.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        let is_encrypted = self.tls_cert.is_some();
        if is_encrypted && !cfg!(feature = "tls") {
            return Err("this CLI was built without TLS");
        }

        if self.listen.ip().is_loopback() {
            return Ok(());
        }

        let has_password =
            self.console_password_file.is_some() || Secret::from_environment(CONSOLE_PASSWORD_VARIABLE).is_some();
        if !has_password {
            return Err(
                "--listen is not a loopback address, so the console needs a password: set \
                 LOCKKEEPER_CONSOLE_PASSWORD or --console-password-file, or listen on 127.0.0.1",
            );
        }
        if !is_encrypted && !self.insecure_plain_http {
            return Err(
                "--listen is not a loopback address, so the console needs TLS: set --tls-cert and --tls-key, pass \
                 --insecure-plain-http if a proxy terminates TLS, or listen on 127.0.0.1",
            );
        }
        Ok(())
    }
}
