//! Options for a PostgreSQL server, and the files that they become.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::{PostgresServer, programs};
use crate::{Authority, Identity};

/// Without `fsync`, a flushed commit still survives a crash of the server's processes.
const DEFAULT_SETTINGS: &str = "listen_addresses = '127.0.0.1'
fsync = off
shared_buffers = 32MB
dynamic_shared_memory_type = mmap
restart_after_crash = off
wal_keep_size = 256MB
log_checkpoints = off
";

/// Options for a [`PostgresServer`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct PostgresBuilder {
    settings: Vec<(String, String)>,
    access_rules: Option<String>,
    tls: Option<(Identity, PathBuf)>,
    pub(super) own_clock: bool,
}

impl PostgresBuilder {
    /// Adds or overrides a line of `postgresql.conf`. Unlike in production, `fsync` is off by default.
    pub fn setting(mut self, name: &str, value: impl ToString) -> Self {
        self.settings.push((name.to_owned(), value.to_string()));
        self
    }

    /// Replaces the lines of `pg_hba.conf`, which trust every client. The unix socket always trusts `postgres`.
    pub fn access_rules(mut self, lines: &str) -> Self {
        self.access_rules = Some(lines.to_owned());
        self
    }

    /// Offers TLS with this certificate, and accepts client certificates of the authority.
    ///
    /// Only [`access_rules`](Self::access_rules) with `hostssl` make the server require TLS.
    pub fn tls(mut self, identity: &Identity, authority: &Authority) -> Self {
        self.tls = Some((identity.clone(), authority.file().to_owned()));
        self
    }

    /// Gives the server a wall clock that [`PostgresServer::set_clock`] sets. It needs a C compiler.
    pub fn own_clock(mut self) -> Self {
        self.own_clock = true;
        self
    }

    /// Starts the server, and waits until it serves clients.
    ///
    /// # Panics
    ///
    /// If it does not start, with its log or with advice on installing it.
    pub async fn start(self) -> PostgresServer {
        crate::lanes::before_a_server_starts(super::is_server_available);
        PostgresServer::launch(self, None, programs::copy_template).await
    }

    pub(super) fn write_files(&self, data: &Path) {
        let write = |name: &str, text: String| {
            let path = data.join(name);
            fs::write(&path, text).expect("the folder is writable");
            // The server rejects a key that others can read.
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("our own file");
            programs::give_away(&path);
        };

        let mut settings = DEFAULT_SETTINGS.to_owned();
        if let Some((identity, authority)) = &self.tls {
            let read = |file| fs::read_to_string(file).expect("the identity's files exist");
            write("server.crt", read(identity.certificate()));
            write("server.key", read(identity.key()));
            write("authority.crt", read(authority));
            settings += "ssl = on\nssl_ca_file = 'authority.crt'\n";
        }
        for (name, value) in &self.settings {
            settings += &format!("{name} = '{}'\n", value.replace('\'', "''"));
        }
        write("postgresql.conf", settings);

        let trusting = "local all all trust\nhost all all 127.0.0.1/32 trust";
        let rules = self.access_rules.as_deref().unwrap_or(trusting);
        let own = "local all postgres trust\nhost replication postgres 127.0.0.1/32 trust";
        write("pg_hba.conf", format!("{own}\n{rules}\n"));
    }
}
