//! One server of an ensemble: its ports, its files and its process.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tempfile::TempDir;
use tokio::sync::oneshot;

use super::Store;
use crate::server::Running;
use crate::{Relay, free_address, network, signal};

/// Timeout for a reply to a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The address of the relay in front of a listener for other members.
pub(super) fn relayed(listener: SocketAddr) -> SocketAddr {
    ([127, 0, 0, 2], listener.port()).into()
}

#[derive(Debug, Default)]
pub(super) struct Condition {
    pub(super) running: Option<Running>,
    pub(super) frozen: bool,
    pub(super) isolated: bool,
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) plain: SocketAddr,
    pub(super) secure: SocketAddr,
    pub(super) peer: SocketAddr,
    /// Only ZooKeeper has a separate port for elections.
    pub(super) election: SocketAddr,
    pub(super) relays: Vec<Relay>,
    condition: Mutex<Condition>,
    folder: TempDir,
}

impl Member {
    pub(super) fn new(has_relays: bool) -> Self {
        let peer = free_address();
        let election = free_address();
        let listeners = [peer, election].into_iter().filter(|_| has_relays);
        Self {
            plain: free_address(),
            secure: free_address(),
            peer,
            election,
            relays: listeners
                .map(|listener| Relay::between(relayed(listener), listener))
                .collect(),
            condition: Mutex::default(),
            folder: TempDir::with_prefix("lockkeeper-member-").expect("a temporary folder"),
        }
    }

    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Replaces one of the member's folders by a copy of another.
    pub(super) fn copy_folder(&self, from: &str, to: &str) {
        drop(fs::remove_dir_all(self.folder().join(to)));
        let copied = Command::new("cp")
            .args(["-Rp", from, to])
            .current_dir(self.folder())
            .status();
        assert!(copied.expect("cp runs").success(), "cannot copy {from}");
    }

    pub(super) fn condition(&self) -> MutexGuard<'_, Condition> {
        self.condition.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn spawn(&self, command: &mut Command) -> io::Result<()> {
        let log = File::create(self.folder().join("server.log"))?;
        command.current_dir(self.folder()).stdin(Stdio::null());
        network::give_own_group(command);
        let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        self.condition().running = Some(Running::watched(child, self.folder())?);
        Ok(())
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.folder().join("server.log")).unwrap_or_default()
    }

    /// Whether the member is neither killed, frozen nor isolated. Panics if it has exited by itself.
    pub(super) fn is_unharmed(&self) -> bool {
        let condition = self.condition();
        let Some(running) = &condition.running else {
            return false;
        };
        assert!(!signal::has_ended(&running.child), "the server exited:\n{}", self.log());
        !condition.frozen && !condition.isolated
    }

    /// Whether the member is the leader, or `None` if it does not serve clients.
    pub(super) async fn leads(&self, store: Store) -> Option<bool> {
        match store {
            Store::Etcd => {
                let health = self.ask("GET /health HTTP/1.0\r\n\r\n").await.ok()?;
                health.find(r#""health":"true""#)?;
                let metrics = self.ask("GET /metrics HTTP/1.0\r\n\r\n").await.ok()?;
                Some(metrics.contains("\netcd_server_is_leader 1"))
            }
            Store::ZooKeeper => {
                let status = self.ask("srvr").await.ok()?;
                Some(!status.split_once("Mode: ")?.1.starts_with("follower"))
            }
        }
    }

    /// Sends `request` and reads to the end. Uses a thread, so that the caller's runtime needs no drivers.
    pub(super) async fn ask(&self, request: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&self.plain, STATUS_TIMEOUT)?;
        stream.set_read_timeout(Some(STATUS_TIMEOUT))?;
        stream.write_all(request.as_bytes())?;

        let (sender, reply) = oneshot::channel();
        std::thread::spawn(move || {
            let mut text = String::new();
            sender.send(stream.read_to_string(&mut text).map(|_| text))
        });
        reply.await.map_err(io::Error::other)?
    }
}
