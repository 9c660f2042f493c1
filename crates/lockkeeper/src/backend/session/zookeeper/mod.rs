//! ZooKeeper as a store of the session engine, with the nodes of Curator's recipes.
//!
//! The driver, `zookeeper-client`, speaks the protocol. This module chooses the member, times the requests and decides
//! what they prove. It needs ZooKeeper 3.6 or later.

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

pub(crate) use self::members::ZooKeeperEnsemble;
use self::session::ZooKeeperSession;
use crate::backend::session::store::{Ensemble, Session, SessionFuture};
use crate::base::clock::Moment;

impl Ensemble for ZooKeeperEnsemble {
    fn open(self: Arc<Self>, timeout: Duration) -> SessionFuture<'static, Arc<dyn Session>> {
        Box::pin(async move { Ok(ZooKeeperSession::open(self, timeout).await? as _) })
    }

    /// A node belongs to its session for good.
    fn max_waiting_timeout(&self) -> Option<Duration> {
        None
    }

    fn last_progress(&self) -> Moment {
        self.progress.get()
    }

    fn round_trips(&self) -> u64 {
        self.round_trips.load(Ordering::Relaxed)
    }
}

impl ZooKeeperEnsemble {
    /// Reads a node outside of the URL's path, in a session of its own. Returns `None` if the read fails.
    pub(crate) async fn read_node(&self, path: &str) -> Result<Option<Vec<u8>>, crate::engine::StepError> {
        let (connection, _) = self.connect(crate::base::lease::DEFAULT_LEASE, None).await?;
        let node = connection.run(async |client| client.get_data(path).await).await;
        drop(connection.end_session().await);
        Ok(node.ok().map(|(data, _)| data))
    }
}
