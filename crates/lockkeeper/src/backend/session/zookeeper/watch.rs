//! Watches entries and names. All watches end with their connection.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt;
use futures_util::future::select_all;
use tokio::runtime::Handle;
use tokio::sync::watch;
use zookeeper_client::{AddWatchMode, EventType};

use super::connection::ZooKeeperConnection;
use super::error::if_present;
use super::read::revision_of;
use super::tree::NodeTree;
use crate::backend::session::snapshot::Entry;
use crate::backend::session::store::WatchEvent;
use crate::base::name::Name;
use crate::base::task;
use crate::engine::StepError;

/// What the watch of an entry's node has found.
#[derive(Clone, Debug, PartialEq, Eq)]
enum NodeWatch {
    Requested,
    Present,
    Ended(Result<EventType, StepError>),
}

/// A connection and the nodes that it watches.
pub(super) struct WatchingConnection {
    pub(super) connection: ZooKeeperConnection,
    /// A watch is shared, and stays until its node changes. Every entry is removed sooner or later, so cancelling the
    /// watch would only add a request to each hand-off.
    nodes: Mutex<HashMap<String, watch::Receiver<NodeWatch>>>,
}

impl WatchingConnection {
    pub(super) fn new(connection: ZooKeeperConnection) -> Arc<Self> {
        Arc::new(Self {
            connection,
            nodes: Mutex::default(),
        })
    }

    fn nodes(&self) -> MutexGuard<'_, HashMap<String, watch::Receiver<NodeWatch>>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for any change below a name, after the revision `seen`.
    pub(super) async fn watch_name(&self, tree: &NodeTree, name: &Name, seen: u64) -> Result<WatchEvent, StepError> {
        // The caller may stop polling this future, which must then not keep others waiting.
        let watching = self.connection.run_at_once(async |client| {
            tree.count_round_trip();
            let path = tree.path_of(name);
            let watcher = client.watch(&path, AddWatchMode::PersistentRecursive);
            let revision = revision_of(&client, path.clone()).await?;
            Ok((watcher.await?, revision))
        });
        let (mut watcher, revision) = watching.await?;
        if revision == seen {
            self.connection.event(watcher.changed()).await?;
        }
        Ok(WatchEvent::Changed)
    }

    /// Waits for a change of one of the entries, of which there is at least one.
    pub(super) async fn watch_entries(
        self: &Arc<Self>,
        tree: &NodeTree,
        entries: &[Entry],
    ) -> Result<WatchEvent, StepError> {
        if entries.iter().any(|entry| !self.nodes().contains_key(&entry.key)) {
            tree.count_round_trip();
        }
        let mut nodes: Vec<_> = entries.iter().map(|entry| self.watch_node(&entry.key)).collect();
        for node in &mut nodes {
            drop(node.wait_for(|state| *state != NodeWatch::Requested).await);
        }
        let mut ends = Vec::new();
        for node in &mut nodes {
            ends.push(node.wait_for(|state| *state != NodeWatch::Present).map(drop).boxed());
        }
        select_all(ends).await;

        let states: Vec<_> = nodes.iter().map(|node| node.borrow().clone()).collect();
        for state in &states {
            if let NodeWatch::Ended(Err(error)) = state {
                return Err(error.clone());
            }
        }
        // Events arrive in the order of their transactions, and the keeper's thread runs their tasks in that order.
        let others_exist = states[1..].iter().all(|state| *state == NodeWatch::Present);
        Ok(match states[0] {
            NodeWatch::Ended(Ok(EventType::NodeDeleted)) if others_exist => WatchEvent::FirstRemoved { revision: 0 },
            _ => WatchEvent::Changed,
        })
    }

    fn watch_node(self: &Arc<Self>, path: &str) -> watch::Receiver<NodeWatch> {
        let start = |path: &String| {
            let (this, path, (state, receiver)) =
                (Arc::clone(self), path.clone(), watch::channel(NodeWatch::Requested));
            task::spawn(&Handle::current(), async move {
                let event = this.next_event(&path, &state).await;
                this.nodes().remove(&path);
                state.send_replace(NodeWatch::Ended(event));
            });
            receiver
        };
        self.nodes().entry(path.to_owned()).or_insert_with_key(start).clone()
    }

    async fn next_event(&self, path: &str, state: &watch::Sender<NodeWatch>) -> Result<EventType, StepError> {
        // Unlike `exists`, this leaves no watch on a node that is gone.
        let found = self
            .connection
            .run(async |client| if_present(client.get_and_watch_data(path).await));
        let Some((.., watcher)) = found.await? else {
            return Ok(EventType::NodeDeleted);
        };
        state.send_replace(NodeWatch::Present);
        Ok(self.connection.event(watcher.changed()).await?.event_type)
    }
}
