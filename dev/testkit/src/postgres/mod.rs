//! PostgreSQL servers that a test can crash, freeze and fail over, with PgBouncer and Pgpool-II.
//!
//! The programs are those on `PATH`, Debian's, or those that `.ci/stores` has installed. `LOCKKEEPER_POSTGRES` names
//! another folder with `initdb` and `postgres`. Tests begin with `needs!(Need::Postgres)` or `needs!(Need::PgBouncer)`.

mod balancer;
mod builder;
mod client;
mod pooler;
mod postmaster;
mod programs;
mod statements;

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tempfile::TempDir;
use tokio::sync::OnceCell;

pub use balancer::Pgpool;
pub use builder::PostgresBuilder;
pub use client::{SqlClient, SqlError};
pub use pooler::PgBouncer;
use postmaster::Postmaster;
pub use statements::StatementRelay;

use crate::ensemble::Framing;
use crate::programs::find_program;
use crate::server::wall_clock;
use crate::skip::is_available;
use crate::{LossyRelay, Relay, free_address, network, signal, wait_until};

/// Timeout for starting, recovering and catching up.
const READY_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn is_server_available() -> bool {
    is_available("PostgreSQL", programs::PROGRAMS.is_some())
}

pub(crate) fn is_pooler_available() -> bool {
    is_server_available() && is_available("PgBouncer", find_program("pgbouncer").is_some())
}

pub(crate) fn is_balancer_available() -> bool {
    is_server_available() && is_available("Pgpool-II", find_program("pgpool").is_some())
}

/// Whether a primary waits for its standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replication {
    /// A flushed commit returns only after the standby has it.
    Synchronous,
    /// The standby may lag.
    Asynchronous,
}

/// A server with the superuser and the database `postgres`. Dropping it ends the server and removes its files.
#[derive(Debug)]
pub struct PostgresServer {
    builder: PostgresBuilder,
    address: SocketAddr,
    running: Mutex<Option<Postmaster>>,
    /// The way from a standby to its primary.
    upstream: Option<Relay>,
    folder: TempDir,
}

impl PostgresServer {
    /// Starts a server with the default options. See [`PostgresBuilder::start`].
    pub async fn start() -> Self {
        Self::builder().start().await
    }

    /// Options for a server to start.
    pub fn builder() -> PostgresBuilder {
        PostgresBuilder::default()
    }

    /// The server that all tests of this process share. Use [`fresh_url`](Self::fresh_url), and do not harm it.
    pub async fn shared() -> &'static Self {
        static SHARED: OnceCell<PostgresServer> = OnceCell::const_new();
        let start = || Self::builder().setting("max_connections", 1_000).start();
        SHARED.get_or_init(start).await
    }

    /// One of the programs that come with the server, such as `psql`.
    #[must_use]
    pub fn program(name: &str) -> std::process::Command {
        programs::program(name)
    }

    async fn launch(builder: PostgresBuilder, upstream: Option<Relay>, create_data: impl FnOnce(&Path)) -> Self {
        let folder = programs::server_folder();
        let data = folder.path().join("data");
        create_data(&data);
        builder.write_files(&data);
        if builder.own_clock {
            wall_clock::prepare(folder.path()).expect("a clock");
        }

        let server = Self {
            builder,
            address: free_address(),
            running: Mutex::default(),
            upstream,
            folder,
        };
        server.restart().await;
        server
    }

    fn running(&self) -> MutexGuard<'_, Option<Postmaster>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The address for clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The folder of the unix socket.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The process id of the server's first process, whose children do the work.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.running().as_ref().expect("the server runs").child.id()
    }

    /// The superuser's URL, without parameters.
    #[must_use]
    pub fn url(&self) -> String {
        Self::url_of(&[self.address])
    }

    /// Like [`url`](Self::url), with these servers or relays.
    #[must_use]
    pub fn url_of(addresses: &[SocketAddr]) -> String {
        let hosts: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
        format!("postgres://postgres@{}/postgres", hosts.join(","))
    }

    /// Like [`url`](Self::url), with `?lockkeeper-schema=` and a [`fresh_schema`](Self::fresh_schema).
    #[must_use]
    pub fn fresh_url(&self) -> String {
        format!("{}?lockkeeper-schema={}", self.url(), Self::fresh_schema())
    }

    /// A name that no other caller gets, such as `test_7`.
    #[must_use]
    pub fn fresh_schema() -> String {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        format!("test_{}", NEXT.fetch_add(1, Ordering::Relaxed))
    }

    /// Starts a relay for clients in front of the server.
    #[must_use]
    pub fn relay(&self) -> Relay {
        Relay::start(self.address)
    }

    /// Starts a relay that can lose one reply, for clients with `sslmode=disable`. It runs on the caller's runtime.
    pub async fn lossy_relay(&self) -> LossyRelay {
        LossyRelay::start(Framing::Postgres, self.address).await
    }

    async fn try_client(&self) -> Result<SqlClient, String> {
        SqlClient::connect(self.folder().join(format!(".s.PGSQL.{}", self.address.port()))).await
    }

    /// Opens a connection of the superuser, for example to keep a transaction open.
    pub async fn client(&self) -> SqlClient {
        self.try_client().await.expect("the server accepts a connection")
    }

    /// Runs [`SqlClient::sql`] on a new connection.
    pub async fn sql(&self, statements: &str) -> Vec<String> {
        self.client().await.sql(statements).await
    }

    /// Waits until a query returns exactly these rows.
    pub async fn wait_for_rows(&self, query: &str, expected: &[&str]) {
        let client = self.client().await;
        wait_until(&format!("{expected:?} from {query}"), READY_TIMEOUT, async || {
            let rows = client.sql(query).await;
            if rows == expected { Ok(()) } else { Err(rows) }
        })
        .await;
    }

    /// Changes a setting of the running server. New connections have it when this returns.
    pub async fn set(&self, name: &str, value: &str) {
        let client = self.client().await;
        let loaded = "SELECT pg_conf_load_time()";
        let before = client.sql(loaded).await;
        client.sql(&format!("ALTER SYSTEM SET {name} = '{value}'")).await;
        client.sql("SELECT pg_reload_conf()").await;
        wait_until("the reload", READY_TIMEOUT, async || client.sql(loaded).await != before).await;
    }

    /// What the server has logged, also before a restart.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder().join("log")).unwrap_or_default()).into_owned()
    }

    /// Crashes the server. It loses the commits that it has not flushed.
    pub fn kill(&self) {
        *self.running() = None;
    }

    /// Crashes the server if it runs, starts it with its data, and waits until it has recovered.
    pub async fn restart(&self) {
        self.kill();

        let log = File::options()
            .create(true)
            .append(true)
            .open(self.folder().join("log"));
        let log = log.expect("the folder is writable");

        let mut command = programs::program("postgres");
        command.arg("-D").arg(self.folder().join("data"));
        command.arg("-k").arg(self.folder());
        command.args(["-p", &self.address.port().to_string()]);
        if self.builder.own_clock {
            wall_clock::wind(&mut command, self.folder());
        }
        network::give_own_group(&mut command);

        let child = command.stdout(log.try_clone().expect("a file")).stderr(log).spawn();
        *self.running() = Some(Postmaster::watched(child.expect("postgres runs"), self.folder()));

        wait_until("PostgreSQL", READY_TIMEOUT, async || {
            let has_ended = self
                .running()
                .as_ref()
                .is_none_or(|running| signal::has_ended(&running.child));
            assert!(!has_ended, "the server exited:\n{}", self.log());
            self.try_client().await.map(drop)
        })
        .await;
    }

    /// Freezes all processes of the server (`SIGSTOP`). Its connections stay open.
    pub fn freeze(&self) {
        self.running().as_mut().expect("the server runs").freeze();
    }

    /// Freezes the process that flushes commits in the background, so that a crash surely loses an unflushed one.
    pub async fn freeze_log_writer(&self) {
        // While it waits for work, it holds no lock that others need.
        let query = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'WalWriterMain'";
        wait_until("an idle log writer", READY_TIMEOUT, async || {
            let Some(pid) = self.sql(query).await.pop() else {
                return false;
            };
            let pid = pid.parse().expect("a pid");
            self.running().as_mut().expect("the server runs").freeze_child(pid);

            let is_idle = !self.sql(query).await.is_empty();
            if !is_idle {
                self.thaw();
            }
            is_idle
        })
        .await;
    }

    /// Resumes all frozen processes.
    pub fn thaw(&self) {
        self.running().as_mut().expect("the server runs").thaw();
    }

    /// Sets the offset of the server's [own clock](PostgresBuilder::own_clock), in milliseconds. It may be negative.
    pub fn set_clock(&self, ahead: i64) {
        assert!(self.builder.own_clock, "this server goes by the machine's clock");
        wall_clock::set(self.folder(), ahead).expect("the clock can be set");
    }

    /// Starts a standby with the same options, and waits until it follows this server.
    pub async fn start_standby(&self, replication: Replication) -> Self {
        let upstream = self.relay();
        let name = Self::fresh_schema();
        let port = upstream.address().port();
        let copy = |data: &Path| {
            let source = format!("--dbname=host=127.0.0.1 port={port} user=postgres application_name={name}");
            let options = ["--checkpoint=fast", "--no-sync", "--no-manifest", "-R", &source, "-D"];
            programs::run(programs::program("pg_basebackup").args(options).arg(data));
        };
        let standby = Self::launch(self.builder.clone(), Some(upstream), copy).await;

        let state = if replication == Replication::Synchronous {
            self.set("synchronous_standby_names", &name).await;
            // Commits wait only once the checkpointer has read the setting.
            self.sql("CHECKPOINT").await;
            "streaming|sync"
        } else {
            "streaming|async"
        };

        let query = format!("SELECT state, sync_state FROM pg_stat_replication WHERE application_name = '{name}'");
        self.wait_for_rows(&query, &[state]).await;
        standby
    }

    /// The relay through which this standby follows its primary. Holding it cuts the standby off.
    #[must_use]
    pub fn upstream(&self) -> &Relay {
        self.upstream.as_ref().expect("a standby")
    }

    /// Waits until this standby shows every commit that `primary` has made so far.
    pub async fn wait_until_caught_up_with(&self, primary: &Self) {
        // Only flushed log is sent, and this commit is flushed.
        let write = "SET synchronous_commit = local; SELECT pg_logical_emit_message(true, '', '')";
        let position = primary.sql(write).await.remove(0);
        let has_replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{position}'");
        self.wait_for_rows(&has_replayed, &["t"]).await;
    }

    /// Makes this standby a primary without a standby of its own. The old primary is not stopped.
    pub async fn promote(&self) {
        self.set("synchronous_standby_names", "").await;
        assert_eq!(self.sql("SELECT pg_promote(true, 90)").await, ["t"]);
    }
}
