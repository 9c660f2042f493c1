//! PgBouncer in transaction mode.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tokio::sync::OnceCell;

use super::programs::{OTHER_USER, server_folder};
use super::{PostgresServer, READY_TIMEOUT};
use crate::programs::find_program;
use crate::server::Running;
use crate::{free_address, signal, wait_until};

/// A pooler that gives each transaction any of its server connections. It lets only the user `postgres` in.
#[derive(Debug)]
pub struct PgBouncer {
    address: SocketAddr,
    running: Running,
    folder: TempDir,
}

impl PgBouncer {
    /// Starts a pooler with up to `pool_size` connections to `server`.
    ///
    /// # Panics
    ///
    /// If it does not start, with its log or with advice on installing it.
    pub async fn start(server: &PostgresServer, pool_size: usize) -> Self {
        crate::lanes::before_a_server_starts(super::is_pooler_available);
        let program = find_program("pgbouncer").expect("PgBouncer; run .ci/stores to install it");
        let address = free_address();
        let folder = server_folder();

        // A backend that keeps the plans of hundreds of tests' schemas gets slow, so they are replaced often.
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\n\
             unix_socket_dir =\nauth_type = trust\nauth_file = users\npool_mode = transaction\nserver_round_robin = 1\n\
             server_lifetime = 2\ndefault_pool_size = {pool_size}\nmax_client_conn = 900\n\
             log_connections = 0\nlog_disconnections = 0\n\
             server_login_retry = 1\n",
            server.address().port(),
            address.port(),
        );
        for (name, text) in [("pgbouncer.ini", &*settings), ("users", "\"postgres\" \"\"\n")] {
            fs::write(folder.path().join(name), text).expect("the folder is writable");
        }

        let log = File::create(folder.path().join("log")).expect("the folder is writable");
        let mut command = Command::new(&program);
        command.args(OTHER_USER.iter().flat_map(|user| ["-u", &user.name]));
        command.arg("pgbouncer.ini").current_dir(folder.path());
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        let running = Running::watched(child.expect("PgBouncer runs"), folder.path()).expect("a shell");

        let pooler = Self {
            address,
            running,
            folder,
        };

        wait_until("PgBouncer", READY_TIMEOUT, async || {
            assert!(!signal::has_ended(&pooler.running.child), "{}", pooler.log());
            TcpStream::connect(address).is_ok()
        })
        .await;
        pooler
    }

    /// The pooler in front of [`PostgresServer::shared`].
    pub async fn shared() -> &'static Self {
        static SHARED: OnceCell<PgBouncer> = OnceCell::const_new();
        let start = async || Self::start(PostgresServer::shared().await, 20).await;
        SHARED.get_or_init(start).await
    }

    /// The address for clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Like [`PostgresServer::url`].
    #[must_use]
    pub fn url(&self) -> String {
        PostgresServer::url_of(&[self.address])
    }

    /// Like [`PostgresServer::fresh_url`].
    #[must_use]
    pub fn fresh_url(&self) -> String {
        format!("{}?lockkeeper-schema={}", self.url(), PostgresServer::fresh_schema())
    }

    /// What the pooler has logged.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }
}
