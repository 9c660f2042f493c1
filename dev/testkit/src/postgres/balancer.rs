//! Pgpool-II in front of a primary, with or without a standby.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use tempfile::TempDir;

use super::programs::server_folder;
use super::{PostgresServer, READY_TIMEOUT, SqlClient};
use crate::programs::find_program;
use crate::watchdog::Watchdog;
use crate::{free_address, signal, wait_until};

/// A load balancer with its default rules: about half of all connections have their reads sent to the standby.
#[derive(Debug)]
pub struct Pgpool {
    address: SocketAddr,
    child: Child,
    watchdog: Option<Watchdog>,
    folder: TempDir,
}

impl Pgpool {
    /// Unlike `SIGKILL`, this signal also ends the balancer's children, and frees its shared memory.
    const STOP: Signal = Signal::SIGINT;

    /// Starts a balancer, and waits until it serves clients.
    ///
    /// # Panics
    ///
    /// If it does not start, with its log or with advice on installing it.
    pub async fn start(primary: &PostgresServer, standby: &PostgresServer) -> Self {
        Self::launch(&[primary, standby], "", &[]).await
    }

    /// Starts a pooler that keeps its only server through a restart. `logins` has users and their passwords.
    ///
    /// # Panics
    ///
    /// As [`start`](Self::start).
    pub async fn without_failover(server: &PostgresServer, logins: &[(&str, &str)]) -> Self {
        Self::launch(
            &[server],
            "backend_flag0 = 'DISALLOW_TO_FAILOVER'\nfailover_on_backend_error = off",
            logins,
        )
        .await
    }

    async fn launch(servers: &[&PostgresServer], more_settings: &str, logins: &[(&str, &str)]) -> Self {
        crate::lanes::before_a_server_starts(super::is_balancer_available);
        let program = find_program("pgpool").expect("Pgpool-II; run .ci/stores to install it");
        let address = free_address();
        let folder = server_folder();

        let port = address.port();
        let path = folder.path().display();
        // Later versions have renamed `socket_dir` and `logdir`. Each version ignores the names that it does not know.
        let mut settings = format!(
            "backend_clustering_mode = 'streaming_replication'\nlisten_addresses = '127.0.0.1'\nport = {port}\n\
             socket_dir = '{path}'\nunix_socket_directories = '{path}'\nlogdir = '{path}'\nwork_dir = '{path}'\n\
             pcp_listen_addresses = ''\npcp_socket_dir = '{path}'\npid_file_name = '{path}/pid'\n\
             sr_check_user = 'postgres'\n{more_settings}\n"
        );
        for (index, server) in servers.iter().enumerate() {
            let port = server.address().port();
            settings += &format!(
                "backend_hostname{index} = '127.0.0.1'\nbackend_port{index} = {port}\nbackend_weight{index} = 1\n"
            );
        }

        let mut passwords = String::new();
        for (user, password) in logins {
            passwords += &format!("{user}:TEXT{password}\n");
        }
        fs::write(folder.path().join("pool_passwd"), passwords).expect("the folder is writable");

        let mut command = Command::new(&program);
        for (option, name, text) in [("-f", "pgpool.conf", &*settings), ("-F", "pcp.conf", "")] {
            fs::write(folder.path().join(name), text).expect("the folder is writable");
            command.arg(option).arg(folder.path().join(name));
        }
        let log = File::create(folder.path().join("log")).expect("the folder is writable");
        command.arg("-n").stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.stderr(log).spawn().expect("Pgpool-II runs");

        let balancer = Self {
            address,
            watchdog: Some(Watchdog::with_signal(&child, Some(folder.path()), Self::STOP).expect("a shell")),
            child,
            folder,
        };

        wait_until("Pgpool-II", READY_TIMEOUT, async || {
            assert!(!signal::has_ended(&balancer.child), "{}", balancer.log());
            SqlClient::connect(balancer.folder.path().join(format!(".s.PGSQL.{port}"))).await
        })
        .await;
        balancer
    }

    /// The address for clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// What the balancer has logged.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Pgpool {
    fn drop(&mut self) {
        if let Some(pid) = signal::own_pid(&self.child) {
            let _ = kill(pid, Self::STOP);
        }
        self.watchdog = None;
        let _ = self.child.wait();
    }
}
