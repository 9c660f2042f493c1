//! Sessions, entries and watches on ZooKeeper 3.6 and later, for the session engine.
//!
//! Each name is a node, and each entry is normally an ephemeral sequential child of it: the servers number such nodes
//! in order, and delete them when their session ends. A semaphore's entries lie one level deeper. The nodes follow the
//! recipes of Curator, the usual Java client, so that both libraries respect each other's locks.
//!
//! The *driver*, the crate `zookeeper-client`, speaks the protocol. The code here chooses the *member* (the server),
//! applies timeouts, and decides which replies prove that a session is alive.
//!
//! - `session.rs` implements the engine's traits, using `read.rs`, `write.rs` and `watch.rs`.
//! - `node.rs` describes the names of the nodes.
//! - `members.rs` finds a member, `connection.rs` runs requests on it, and `liveness.rs` has the rule for the proof.

mod acl;
mod connection;
mod containers;
mod error;
mod liveness;
mod members;
mod mirror;
mod node;
mod probe;
mod read;
mod session;
mod size;
mod tree;
mod tunnel;
mod watch;
mod write;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use zookeeper_client::Client;

use self::error::{DriverResult, if_present};
pub(crate) use self::members::ZooKeeperEnsemble;
use self::session::ZooKeeperSession;
use crate::backend::session::store::{Ensemble, Session, SessionFuture};
use crate::base::clock::Moment;
use crate::base::lease::DEFAULT_LEASE;
use crate::engine::StepError;

impl Ensemble for ZooKeeperEnsemble {
    fn open(self: Arc<Self>, timeout: Duration) -> SessionFuture<'static, Arc<dyn Session>> {
        Box::pin(async move { Ok(ZooKeeperSession::open(self, timeout).await? as _) })
    }

    /// ZooKeeper cannot move a node to another session, so a caller must wait in the session of its lease.
    fn max_waiting_timeout(&self) -> Option<Duration> {
        None
    }

    fn last_progress(&self) -> Option<Moment> {
        Some(self.progress.get())
    }

    fn round_trips(&self) -> u64 {
        self.round_trips.load(Ordering::Relaxed)
    }
}

/// The doctor's questions.
impl ZooKeeperEnsemble {
    /// Runs `requests` in a session of their own. The outer error is that of connecting.
    async fn ask_alone<T, F: Future<Output = DriverResult<T>>>(
        &self,
        requests: impl FnOnce(Arc<Client>) -> F,
    ) -> Result<Result<T, StepError>, StepError> {
        let (connection, _) = self.open_session(DEFAULT_LEASE).await?;
        let answer = connection.run(requests).await;
        drop(connection.end_session().await);
        Ok(answer)
    }

    /// Reads a node by its absolute path. Returns `None` if connecting succeeds but the read fails.
    pub(crate) async fn read_node(&self, path: &str) -> Result<Option<Vec<u8>>, StepError> {
        let node = self.ask_alone(async |client| client.get_data(path).await).await?;
        Ok(node.ok().map(|(data, _)| data))
    }

    /// Whether the ACL of the URL's path lets everybody change locks.
    ///
    /// Returns `None` if the path does not exist, and `false` if this client cannot connect or may not read the ACL.
    pub(crate) async fn is_root_open(&self) -> Option<bool> {
        let root = node::or_slash(&self.config.root);
        let asking = self.ask_alone(async |client| if_present(client.get_acl(root).await));
        let Ok(Ok(found)) = asking.await else {
            return Some(false);
        };
        found.map(|(acl, _)| acl::is_open(&acl))
    }

    /// Whether everybody could change the nodes that this client creates.
    pub(crate) async fn creates_open_nodes(&self) -> bool {
        let asking = self.ask_alone(async |client| acl::of_new_nodes(&client, self).await);
        matches!(asking.await, Ok(Ok(acl)) if acl::is_open(&acl))
    }
}
