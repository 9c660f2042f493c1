//! Sessions, entries and watches on etcd 3.4 and later, for the [session engine](crate::backend::session).
//!
//! A session is an etcd lease, and an entry is a key that is attached to that lease. In this folder, "lease" means such
//! an etcd lease. A *member* is one server of the cluster, and a *revision* is etcd's counter of writes.
//!
//! - `session.rs` and `access.rs` implement the engine's traits.
//! - `keys.rs` describes what they store, and `slots.rs` chooses the keys for new entries.
//! - `read.rs` reads and lists names, and `queue.rs` builds snapshots without transferring long queues.
//! - `group.rs` sends the writes of concurrent callers as one transaction, and `mark.rs` writes the mark of a job.
//! - `lease.rs` renews a session, and `fence.rs` stops its unanswered transactions.
//! - `feed.rs` watches names, `feed_table.rs` keeps track of those watches, and `mirror.rs` keeps a local copy of each
//!   watched name's keys.
//! - `client.rs` chooses the member, `connection.rs` speaks gRPC with it, and `transport.rs` opens the HTTP/2 channel.
//! - `messages.rs` has etcd's protobuf messages, `txn.rs` has helpers that build them, and `status.rs` converts etcd's
//!   errors.
//! - `member.rs` asks a member for its status, for the doctor.

mod access;
mod client;
mod connection;
mod feed;
mod feed_table;
mod fence;
mod group;
mod keys;
mod lease;
mod mark;
pub(crate) mod member;
mod messages;
mod mirror;
mod queue;
mod read;
mod session;
mod slots;
mod status;
mod transport;
mod txn;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use self::client::EtcdClient;
use self::session::EtcdSession;
use crate::backend::session::config::SessionConfig;
use crate::backend::session::snapshot::Entry;
use crate::backend::session::store::{Ensemble, NameAccess, Session, SessionFuture};
use crate::base::clock::Clock;
use crate::error::Error;

/// The keeper's access to an etcd cluster. All sessions share one connection for requests. They share another for
/// heartbeats, so that no request can delay those.
#[derive(Debug)]
pub(crate) struct EtcdCluster {
    client: Arc<EtcdClient>,
    heartbeat_client: Arc<EtcdClient>,
    clock: Arc<dyn Clock>,
}

impl EtcdCluster {
    /// Checks the addresses, without connecting.
    pub(crate) fn new(config: &SessionConfig, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        for authority in config.addresses() {
            transport::endpoint(&authority, config.options.tls.as_ref())?;
        }
        Ok(Self {
            client: EtcdClient::new(config),
            heartbeat_client: EtcdClient::new(config),
            clock,
        })
    }
}

impl Ensemble for EtcdCluster {
    fn open(self: Arc<Self>, timeout: Duration) -> SessionFuture<'static, Arc<dyn Session>> {
        self.client.serve_session(timeout);
        self.heartbeat_client.serve_session(timeout);
        Box::pin(async move { Ok(Arc::new(EtcdSession::open(&self, timeout).await?) as _) })
    }

    fn open_unattended(self: Arc<Self>, timeout: Duration) -> SessionFuture<'static, Arc<dyn Session>> {
        self.client.serve_session(timeout);
        Box::pin(async move { Ok(Arc::new(EtcdSession::open_unattended(&self, timeout).await?) as _) })
    }

    fn without_session(&self) -> SessionFuture<'_, Option<Arc<dyn NameAccess>>> {
        Box::pin(async {
            self.client.connection().await?;
            Ok(Some(Arc::clone(&self.client) as _))
        })
    }

    fn close_session_of<'a>(&'a self, entry: &'a Entry) -> SessionFuture<'a, ()> {
        Box::pin(async {
            let Some(id) = keys::lease_of(entry) else { return Ok(()) };
            lease::revoke(&self.client, id).await.map(drop)
        })
    }

    fn round_trips(&self) -> u64 {
        self.client.round_trips.load(Ordering::Relaxed)
    }
}
