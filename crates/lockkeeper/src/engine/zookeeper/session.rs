//! A session, which moves to another member when its connection fails.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use tokio::time::Instant;
use zookeeper_client::Client;

use super::error::DriverResult;
use super::members::{SessionIdentity, ZooKeeperMembers};
use super::tree::NodeTree;
use super::watch::WatchingConnection;
use crate::base::name::Name;
use crate::engine::consensus::session::{Committed, NameAccess, NameChange, Session, SessionFuture, WatchEvent};
use crate::engine::consensus::snapshot::{Entry, Snapshot};
use crate::engine::{Cursor, Page, SessionProof, StepError};
use crate::error::Effect;

pub(super) struct ZooKeeperSession {
    members: Arc<ZooKeeperMembers>,
    identity: SessionIdentity,
    tree: NodeTree,
    latest: Mutex<Arc<WatchingConnection>>,
    /// Why and when reconnecting last failed. It is locked during an attempt.
    last_failure: tokio::sync::Mutex<Option<(StepError, Instant)>>,
}

impl ZooKeeperSession {
    pub(super) async fn open(members: Arc<ZooKeeperMembers>, round_trips: Arc<AtomicU64>) -> Result<Self, StepError> {
        let (connection, identity) = members.connect(None).await?;
        let config = &members.config;
        let tree = connection
            .run(async |client| NodeTree::open(&client, config, round_trips).await)
            .await?;
        Ok(Self {
            members,
            identity,
            tree,
            latest: Mutex::new(WatchingConnection::new(connection)),
            last_failure: tokio::sync::Mutex::default(),
        })
    }

    fn latest(&self) -> MutexGuard<'_, Arc<WatchingConnection>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an open connection. Callers that wait for the same attempt to reconnect share its result.
    async fn connected(&self) -> Result<Arc<WatchingConnection>, StepError> {
        let asked = Instant::now();
        let mut last_failure = self.last_failure.lock().await;
        if self.latest().connection.is_closed() {
            match &*last_failure {
                Some((error, ended)) if *ended > asked => return Err(error.clone()),
                _ if self.proof().is_gone() => return Err(StepError::not_sent("the session has expired")),
                _ => {}
            }
            let (connection, _) = (self.members.connect(Some(&self.identity)).boxed().await)
                .map_err(|error| StepError::none(error.cause))
                .inspect_err(|error| *last_failure = Some((error.clone(), Instant::now())))?;
            *self.latest() = WatchingConnection::new(connection);
        }
        Ok(Arc::clone(&self.latest()))
    }

    async fn run<T, F: Future<Output = DriverResult<T>>>(
        &self,
        requests: impl FnOnce(Arc<Client>) -> F,
    ) -> Result<T, StepError> {
        self.connected().await?.connection.run(requests).await
    }
}

impl NameAccess for ZooKeeperSession {
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        Box::pin(async move { Ok(self.commit(&[NameChange::of(name)]).await?.snapshots.remove(0)) })
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.run(async move |client| self.tree.inspect(&client, name).await)
            .map_err(|error| StepError::none(error.cause))
            .boxed()
    }

    fn list<'a>(&'a self, prefix: &'a str, _: Cursor) -> SessionFuture<'a, Page> {
        self.run(async move |client| Ok((self.tree.names(&client, prefix).await?, None)))
            .map_err(|error| StepError::none(error.cause))
            .boxed()
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        self.run(async move |client| self.tree.remove(&client, entries).await)
            .boxed()
    }
}

impl Session for ZooKeeperSession {
    fn proof(&self) -> &Arc<SessionProof> {
        &self.identity.proof
    }

    fn has_added(&self, entry: &Entry) -> bool {
        self.tree.has_added(entry)
    }

    fn entries(&self) -> SessionFuture<'_, Vec<(Name, Entry)>> {
        self.run(async |client| self.tree.own_entries(&client).await).boxed()
    }

    fn heartbeat(&self) -> SessionFuture<'_, ()> {
        Box::pin(async { self.connected().await?.connection.heartbeat().await })
    }

    fn commit<'a>(&'a self, changes: &'a [NameChange]) -> SessionFuture<'a, Committed> {
        Box::pin(async move {
            let mut effect = Effect::None;
            let so_far = &mut effect;
            let result = self
                .run(move |client| async move { self.tree.commit(&client, changes, so_far).await })
                .await;
            result.map_err(|error| StepError { effect, ..error })
        })
    }

    /// A request of an older connection is either ordered before this write, or refused because the session has moved.
    fn settle(&self) -> SessionFuture<'_, ()> {
        self.tree.count_round_trip();
        Box::pin(async { self.connected().await?.connection.write_nothing().await.map(drop) })
    }

    fn add_cooldown<'a>(&'a self, entry: &'a Entry, length: Duration) -> SessionFuture<'a, bool> {
        self.run(async move |client| self.tree.add_cooldown(&client, entry, length).await)
            .boxed()
    }

    fn watch(self: Arc<Self>, seen: Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent> {
        // A watch never reconnects. Its owner may stop polling it, and all other calls would wait for that attempt.
        let latest = Arc::clone(&self.latest());
        // Each waiter of a long queue would otherwise keep a copy of it.
        let Snapshot { name, revision, .. } = seen;
        Box::pin(async move {
            if entries.is_empty() {
                latest.watch_name(&self.tree, &name, revision).boxed().await
            } else {
                latest.watch_entries(&self.tree, &entries).await
            }
        })
    }

    fn close(&self) -> SessionFuture<'_, ()> {
        Box::pin(async {
            if self.proof().is_gone() {
                return Ok(());
            }
            self.connected().await?.connection.end_session().await
        })
    }
}

impl Drop for ZooKeeperSession {
    /// Watches refer to the connection too, and its pings would keep the session alive.
    fn drop(&mut self) {
        self.latest().connection.close();
    }
}

impl fmt::Debug for ZooKeeperSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ZooKeeperSession").field(&self.identity).finish()
    }
}
