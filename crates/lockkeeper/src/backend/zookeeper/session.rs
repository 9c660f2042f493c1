//! A session on ZooKeeper: implements the traits `Session` and `NameAccess`.
//!
//! A session has one connection at a time. When that fails, the next call resumes the session on a new connection,
//! usually to another member. The requests themselves are built by the session's `NodeTree`, in `read.rs` and
//! `write.rs`.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use zookeeper_client::Client;

use super::connection::{ZooKeeperConnection, empty_write};
use super::containers::{CONTAINER_IDLE_TIME, CONTAINERS_PER_REQUEST};
use super::error::DriverResult;
use super::members::{SessionIdentity, ZooKeeperEnsemble};
use super::node::or_slash;
use super::read::folders_of;
use super::tree::NodeTree;
use crate::backend::session::snapshot::{Entry, SHORT_QUEUE, Snapshot, TokenBlock};
use crate::backend::session::store::{Committed, NameAccess, NameChange, NewEntry, Session, SessionFuture, WatchEvent};
use crate::base::lease::whole_milliseconds;
use crate::base::lock;
use crate::base::name::Name;
use crate::base::task;
use crate::engine::{Cursor, Freshness, Page, SessionProof, StepError};
use crate::error::Effect;

pub(super) struct ZooKeeperSession {
    ensemble: Arc<ZooKeeperEnsemble>,
    identity: SessionIdentity,
    tree: NodeTree,
    /// The latest connection, which may have closed.
    latest: Mutex<Arc<ZooKeeperConnection>>,
    /// Why and when reconnecting last failed. The mutex is locked during each attempt to reconnect, so only one runs at
    /// a time.
    last_failure: tokio::sync::Mutex<Option<(StepError, Instant)>>,
    /// Locked while empty containers are being deleted. `close` waits for it, so that the session does not end in the
    /// middle of a deletion.
    deleting_containers: tokio::sync::Mutex<()>,
}

impl ZooKeeperSession {
    pub(super) async fn open(ensemble: Arc<ZooKeeperEnsemble>, timeout: Duration) -> Result<Arc<Self>, StepError> {
        let (connection, identity) = ensemble.open_session(timeout).await?;
        let closed = Arc::clone(&connection.closed);
        let tree = connection
            .run(async |client| NodeTree::open(&client, &ensemble, closed).await)
            .await?;
        let session = Arc::new(Self {
            ensemble,
            identity,
            tree,
            latest: Mutex::new(Arc::new(connection)),
            last_failure: tokio::sync::Mutex::default(),
            deleting_containers: tokio::sync::Mutex::default(),
        });

        let weak = Arc::downgrade(&session);
        task::spawn(&Handle::current(), async move {
            loop {
                sleep(CONTAINER_IDLE_TIME).await;
                let Some(session) = weak.upgrade() else { return };
                session.delete_containers(CONTAINER_IDLE_TIME).await;
            }
        });
        Ok(session)
    }

    /// Deletes the containers that have been empty for `idle` (see `containers.rs`). After a failure, they are left for
    /// the servers to delete.
    async fn delete_containers(&self, idle: Duration) {
        let _deleting = self.deleting_containers.lock().await;

        // Do not reconnect for this: if the latest connection has closed, the deletions simply fail. The engine may
        // have given the session up as lost, and then wants it to expire. Reconnecting would restart the session's
        // timeout, so its entries would block others for longer.
        let latest = Arc::clone(&lock(&self.latest));

        // A semaphore has two levels of containers: its own node, and below it the *folders* for its permits and its
        // waiters. Its own node is empty only after the folders are deleted, so there are two passes.
        for _ in 0..2 {
            for paths in self.tree.take_emptied(idle).chunks(CONTAINERS_PER_REQUEST) {
                // `run_at_once` bypasses the connection's limit on calls in flight. If the deletions queued behind the
                // lock calls, those would leave empty containers faster than they are deleted.
                let deleting = latest.run_at_once(async |client| self.tree.delete_containers(&client, paths).await);
                drop(deleting.await);
            }
        }
    }

    /// Returns an open connection. Callers that wait for the same attempt to reconnect share its result.
    async fn connected(&self) -> Result<Arc<ZooKeeperConnection>, StepError> {
        let asked = Instant::now();
        let mut last_failure = self.last_failure.lock().await;
        if lock(&self.latest).is_closed() {
            match &*last_failure {
                // An attempt has failed while this caller waited for the mutex.
                Some((error, ended)) if *ended > asked => return Err(error.clone()),
                _ if self.proof().is_gone() => return Err(StepError::not_sent("the session has expired")),
                _ => {}
            }

            let resumed = self.ensemble.resume_session(&self.identity).boxed().await;
            let resumed = resumed.map_err(|error| StepError::none(error.cause));
            if let Err(error) = &resumed {
                *last_failure = Some((error.clone(), Instant::now()));
            }
            let connection = resumed?;

            // A watch belongs to one connection, so later mirrors must be tied to the new one.
            self.tree.mirrors.move_to(Arc::clone(&connection.closed));
            *lock(&self.latest) = Arc::new(connection);
        }
        Ok(Arc::clone(&lock(&self.latest)))
    }

    async fn run<T, F: Future<Output = DriverResult<T>>>(
        &self,
        requests: impl FnOnce(Arc<Client>) -> F,
    ) -> Result<T, StepError> {
        self.connected().await?.run(requests).await
    }
}

impl NameAccess for ZooKeeperSession {
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.commit_one(NameChange::of(name))
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.run(async move |client| self.tree.inspect(&client, name).await)
            .map_err(|error| StepError::none(error.cause))
            .boxed()
    }

    fn look<'a>(&'a self, names: &'a [Name], freshness: Freshness) -> SessionFuture<'a, Vec<Snapshot>> {
        Box::pin(async move { Ok(self.commit(&NameChange::reads(names, freshness)).await?.snapshots) })
    }

    fn watch_name(self: Arc<Self>, seen: &Snapshot) -> SessionFuture<'static, WatchEvent> {
        self.watch(seen, Vec::new())
    }

    fn list<'a>(&'a self, prefix: &'a str, _: Cursor) -> SessionFuture<'a, Page> {
        // ZooKeeper returns all names at once, so there is no cursor for a next page.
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

    fn tokens_at(&self, revision: u64) -> TokenBlock {
        TokenBlock::of_transaction(revision)
    }

    fn entries(&self) -> SessionFuture<'_, Vec<(Name, Entry)>> {
        self.run(async |client| self.tree.own_entries(&client).await).boxed()
    }

    fn heartbeat(&self) -> SessionFuture<'_, ()> {
        Box::pin(async { self.connected().await?.heartbeat().await })
    }

    fn touch(&self) -> SessionFuture<'_, ()> {
        self.settle()
    }

    fn commit<'a>(&'a self, changes: &'a [NameChange]) -> SessionFuture<'a, Committed> {
        Box::pin(async move {
            // `tree.commit` sends several requests: some reads, and the write. A request's error does not say whether
            // the write had been sent. For example, after a lost reply to an earlier read, nothing has changed. So
            // `tree.commit` notes in `effect` whether it may have written, and that replaces the error's own effect.
            let mut effect = Effect::None;
            let so_far = &mut effect;
            let result = self
                .run(move |client| async move { self.tree.commit(&client, changes, so_far).await })
                .await;
            result.map_err(|error| StepError { effect, ..error })
        })
    }

    /// Makes sure that no unanswered request of this session can still take effect.
    ///
    /// One write that changes nothing is enough, because an unanswered request was sent in one of two ways:
    ///
    /// - On the current connection. ZooKeeper keeps the order there, so the request runs before this write.
    /// - On an older connection. Unless it has run already, the leader refuses it, because the session has moved to a
    ///   new connection.
    fn settle(&self) -> SessionFuture<'_, ()> {
        self.tree.count_round_trip();
        self.run(async |client| empty_write(&client).await).boxed()
    }

    /// Stores a job's mark as a persistent node, whose data is its TTL in milliseconds.
    fn add_mark<'a>(&'a self, name: &'a Name, start: i64, ttl: Duration) -> SessionFuture<'a, ()> {
        let mark = NewEntry {
            text: Some(whole_milliseconds(ttl).to_string().into()),
            ..NewEntry::mark(start)
        };
        self.commit_one(NameChange::adding(name, mark)).map_ok(drop).boxed()
    }

    fn is_crowded<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, bool> {
        self.tree.count_round_trip();
        self.run(async move |client| {
            let found = client.check_stat(&self.tree.path_of(name)).await?;
            Ok(found.is_some_and(|stat| usize::try_from(stat.num_children).unwrap_or(0) > SHORT_QUEUE))
        })
        .boxed()
    }

    fn count_unpaged(&self) -> SessionFuture<'_, usize> {
        self.tree.count_round_trip();
        self.run(async move |client| {
            let found = client.check_stat(or_slash(&self.ensemble.config.root)).await?;
            Ok(found.map_or(0, |stat| usize::try_from(stat.num_children).unwrap_or(0)))
        })
        .boxed()
    }

    /// Deletes the empty containers of a name: a semaphore's folders if it has any, and then the name's own node.
    /// Returns whether any was deleted.
    fn delete_empty_parents<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, bool> {
        self.run(async move |client| {
            let path = self.tree.path_of(name);
            let had_folders =
                self.tree.has_folders(&path) && self.tree.delete_containers(&client, &folders_of(&path)).await?;
            Ok(self.tree.delete_containers(&client, &[path]).await? || had_folders)
        })
        .boxed()
    }

    fn watch(self: Arc<Self>, seen: &Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent> {
        // A watch never reconnects. Its caller may stop polling the future in the middle of an attempt to reconnect.
        // That attempt would keep `last_failure` locked, and all other calls would wait for it forever.
        let latest = Arc::clone(&lock(&self.latest));
        let name = seen.name.clone();
        let revision = seen.revision;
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
            self.delete_containers(Duration::ZERO).await;
            self.connected().await?.end_session().await
        })
    }
}

impl Drop for ZooKeeperSession {
    /// Closes the connection explicitly, because a pending watch may still own a reference to it. The driver pings the
    /// server on an open connection, and would so keep the session and its entries alive.
    fn drop(&mut self) {
        lock(&self.latest).close();
    }
}

impl fmt::Debug for ZooKeeperSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ZooKeeperSession").field(&self.identity).finish()
    }
}
