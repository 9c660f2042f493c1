//! Implements watches on ZooKeeper. All watches fail when their connection closes.
//!
//! There are two kinds of watch:
//!
//! - A watch of particular entries sets a one-time ZooKeeper watch on each of their nodes.
//! - A watch of a whole name sets a recursive watch on the name's node, which also reports changes of all nodes below
//!   it.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::select_all;
use tokio::runtime::Handle;
use tokio::sync::watch;
use zookeeper_client::{AddWatchMode, EventType};

use super::connection::{NodeWatch, ZooKeeperConnection};
use super::error::if_present;
use super::read::revision_of;
use super::tree::NodeTree;
use crate::backend::session::snapshot::Entry;
use crate::backend::session::store::WatchEvent;
use crate::base::lock;
use crate::base::name::Name;
use crate::base::task;
use crate::engine::StepError;

impl ZooKeeperConnection {
    /// Waits until anything stored under a name has changed since the caller's last snapshot.
    pub(super) async fn watch_name(&self, tree: &NodeTree, name: &Name, seen: u64) -> Result<WatchEvent, StepError> {
        // A connection limits its calls in flight, and `run` occupies a slot until its call ends. But the caller may
        // keep this future without polling it, which would block that slot for other calls. So use `run_at_once`, which
        // takes no slot.
        let watching = self.run_at_once(async |client| {
            tree.count_round_trip();
            let path = tree.path_of(name);
            let watcher = client.watch(&path, AddWatchMode::PersistentRecursive);
            let revision = revision_of(&client, path.clone()).await?;
            Ok((watcher.await?, revision))
        });
        let (mut watcher, revision) = watching.await?;

        // If the name has changed before the watch was set, no event will report that, so return at once.
        if revision == seen {
            self.event(watcher.changed()).await?;
        }
        Ok(WatchEvent::Changed)
    }

    /// Waits for a change of one of the entries. `entries` must not be empty.
    pub(super) async fn watch_entries(
        self: &Arc<Self>,
        tree: &NodeTree,
        entries: &[Entry],
    ) -> Result<WatchEvent, StepError> {
        // The requests for the new watches go out together, so they count as one round trip in the statistics.
        if !entries.iter().all(|entry| lock(&self.watched).contains_key(&entry.key)) {
            tree.count_round_trip();
        }
        let mut nodes: Vec<_> = entries.iter().map(|entry| self.watch_node(&entry.key)).collect();

        // Wait until every watch is set, and then until one of them ends.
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

        // A waiter may take `FirstRemoved` as its grant, which would be wrong if its own entry had been deleted before
        // the first. Such a deletion would show in `states` by now: ZooKeeper delivers events in the order of their
        // transactions, and the keeper's thread runs the watches' tasks in that order.
        let others_exist = states[1..].iter().all(|state| *state == NodeWatch::Present);
        Ok(match states[0] {
            NodeWatch::Ended(Ok(EventType::NodeDeleted)) if others_exist => WatchEvent::FirstRemoved {
                revision: None,
                // This watch cannot tell whether further entries are ahead of the waiter's, so it promises nothing.
                none_ahead: false,
            },
            _ => WatchEvent::Changed,
        })
    }

    /// Returns the state of the watch on a node, and starts that watch if necessary. All local callers share it.
    fn watch_node(self: &Arc<Self>, path: &str) -> watch::Receiver<NodeWatch> {
        let mut watched = lock(&self.watched);
        if let Some(receiver) = watched.get(path) {
            return receiver.clone();
        }

        let (state, receiver) = watch::channel(NodeWatch::Requested);
        watched.insert(path.to_owned(), receiver.clone());

        let this = Arc::clone(self);
        let path = path.to_owned();
        task::spawn(&Handle::current(), async move {
            let event = this.next_event(&path, &state).await;
            lock(&this.watched).remove(&path);
            state.send_replace(NodeWatch::Ended(event));
        });
        receiver
    }

    /// Sets a watch on the node, reports that through `state`, and waits for its event. A missing node counts as
    /// deleted.
    async fn next_event(&self, path: &str, state: &watch::Sender<NodeWatch>) -> Result<EventType, StepError> {
        // Set the watch by reading the node's data, which sets none if the node is missing. The request `exists` would
        // set one anyway. That watch would stay on the server and never fire, because an entry's path is never used
        // again.
        let found = self.run(async |client| if_present(client.get_and_watch_data(path).await));
        let Some((.., watcher)) = found.await? else {
            return Ok(EventType::NodeDeleted);
        };

        state.send_replace(NodeWatch::Present);
        Ok(self.event(watcher.changed()).await?.event_type)
    }
}
