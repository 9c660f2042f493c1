//! A *mirror*: a local copy of a ZooKeeper node's long list of children, which all of a session's callers share.
//!
//! Each entry of a name is a child of that name's node, the *parent*. Without a mirror, each waiter in a long queue
//! would list all children, and the traffic would grow with the square of the queue's length. With it, the session
//! lists them once, and keeps the copy current with a recursive watch. That watch reports an *event* for each child
//! that is created or deleted.
//!
//! A read from the mirror must be as fresh as a listing would be. Two facts make that possible:
//!
//! - The parent's `Stat` (its metadata) has the field `cversion`, which rises by one for each such event.
//! - ZooKeeper delivers an event before any reply that shows its effect.
//!
//! So a caller fetches only the `Stat`. If `cversion` has risen by 3 since the mirror's last update, it applies the
//! next 3 events, which must have arrived already. The mirror then has exactly what a listing would have returned.
//!
//! This file uses two more fields of a `Stat`. Both are ids of transactions, which only rise. `czxid` is that of the
//! node's creation, and `pzxid` that of the last change of its children.

use std::mem::take;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::time::sleep;
use zookeeper_client::{AddWatchMode, Client, EventType, PersistentWatcher, Stat};

use super::connection::ClosedFlag;
use super::error::{DriverResult, if_present};
use super::node::LAST_NUMBER;
use crate::backend::session::snapshot::{Entry, SHORT_QUEUE};
use crate::base::lock;
use crate::base::random::HashMap;
use crate::base::task;

/// How often unused mirrors are dropped, with their watches. A mirror thus ends after one to two such periods without
/// use.
const MIRROR_IDLE_TIME: Duration = Duration::from_secs(2);

/// Parses the name of a child into an entry. Returns `None` for a child that is no entry.
pub(super) type ChildParser<'a> = &'a (dyn Fn(&str) -> Option<Entry> + Sync);

/// The children of one node.
pub(super) struct ChildMirror {
    /// The name of each child, with its parsed entry if it is one.
    pub(super) children: HashMap<String, Option<Entry>>,
    /// The parent's metadata at the time of `children`.
    pub(super) stat: Stat,
    watcher: PersistentWatcher,
    /// Whether the watcher's connection has closed. Polling the watcher after that would panic.
    closed: ClosedFlag,
}

/// A parent whose last listing had many children. Its mirror is made only at the next read, so a session that reads the
/// list just once makes none.
struct LongList {
    mirror: Arc<tokio::sync::Mutex<Option<ChildMirror>>>,
    /// Whether a read has found the list long since the last check for unused mirrors.
    is_recent: bool,
}

type LongLists = Mutex<HashMap<String, LongList>>;

/// The mirrors of one session, by the path of the parent.
pub(super) struct ChildMirrors {
    lists: Arc<LongLists>,
    /// The flag that is set when the session's latest connection closes. Each new mirror gets a clone of it.
    closed: Mutex<ClosedFlag>,
}

impl ChildMirrors {
    pub(super) fn new(closed: ClosedFlag) -> Self {
        Self {
            lists: Arc::default(),
            closed: Mutex::new(closed),
        }
    }

    /// Notes that the session has a new connection, which later mirrors will use.
    pub(super) fn move_to(&self, closed: ClosedFlag) {
        *lock(&self.closed) = closed;
    }

    /// Whether `path` has recently had many children, so that a read should try its mirror.
    pub(super) fn is_long(&self, path: &str) -> bool {
        lock(&self.lists).contains_key(path)
    }

    /// Notes how many children a listing has returned. If they are many, the next read of `path` makes a mirror.
    pub(super) fn note_listing(&self, path: &str, children: usize) {
        if children > SHORT_QUEUE && !self.is_long(path) {
            let mirror = Arc::default();
            let list = LongList {
                mirror,
                is_recent: true,
            };
            lock(&self.lists).insert(path.to_owned(), list);
            task::spawn(&Handle::current(), expire(Arc::downgrade(&self.lists), path.to_owned()));
        }
    }

    /// Calls `read` with the mirror of `path`, which is then at least as new as `stat`.
    ///
    /// Returns `None` if there is no usable mirror, so that the caller must list the children.
    pub(super) async fn read<T>(
        &self,
        client: &Client,
        (path, stat): (&str, &Stat),
        parse: ChildParser<'_>,
        read: impl FnOnce(&ChildMirror) -> Option<T>,
    ) -> DriverResult<Option<T>> {
        if is_counter_full(stat) {
            return Ok(None);
        }

        let mirror = {
            let mut lists = lock(&self.lists);
            let Some(list) = lists.get_mut(path) else {
                return Ok(None);
            };

            // Only a list that is still long counts as used. So the mirror of a queue that has become short expires.
            list.is_recent |= usize::try_from(stat.num_children).is_ok_and(|children| children > SHORT_QUEUE);
            Arc::clone(&list.mirror)
        };

        let mut mirror = mirror.lock().await;
        *mirror = mirror.take().and_then(|old| old.advance(path, stat, parse));
        if mirror.is_none() {
            let closed = lock(&self.closed).clone();
            *mirror = ChildMirror::load(client, path, closed, parse).boxed().await?;
        }
        Ok(mirror.as_ref().and_then(read))
    }
}

/// The sequence number of a parent's next child, which is how many children were created before it.
///
/// `cversion` is creations plus deletions, and `num_children` is creations minus deletions, so their sum is twice the
/// creations.
fn next_sequence_number(parent: &Stat) -> i64 {
    i64::from(parent.cversion.wrapping_add(parent.num_children).cast_unsigned() / 2)
}

/// Whether the server has stopped counting creations. Each one then lowers `cversion`, so a mirror would miss events.
fn is_counter_full(parent: &Stat) -> bool {
    next_sequence_number(parent) == LAST_NUMBER
}

/// Removes the mirror of `path` once it is unused.
async fn expire(lists: Weak<LongLists>, path: String) {
    loop {
        sleep(MIRROR_IDLE_TIME).await;
        let Some(lists) = lists.upgrade() else { return };
        let mut lists = lock(&lists);
        if !lists.get_mut(&path).is_some_and(|list| take(&mut list.is_recent)) {
            lists.remove(&path);
            return;
        }
    }
}

impl ChildMirror {
    /// Starts the watch, and lists the children. Returns `None` if the node is missing, or if no exact copy could be
    /// made, as when a child changes while the watch is being set.
    async fn load(
        client: &Client,
        path: &str,
        closed: ClosedFlag,
        parse: ChildParser<'_>,
    ) -> DriverResult<Option<Self>> {
        // Counting events needs the exact `cversion` at which the watch began. So read the `Stat` before and after
        // setting the watch, and give up if a child has changed in between.
        let before = client.check_stat(path);
        let watcher = client.watch(path, AddWatchMode::PersistentRecursive);
        let after = client.check_stat(path);

        let before = before.await?;
        let watcher = watcher.await?;
        let after = after.await?;
        let Some(stat) = after.filter(|after| before.is_some_and(|before| before.pzxid == after.pzxid)) else {
            return Ok(None);
        };

        let Some((children, listed)) = if_present(client.get_children(path).await)? else {
            return Ok(None);
        };
        let children = children.into_iter().map(|child| (parse(&child), child));
        let mirror = Self {
            children: children.map(|(entry, child)| (child, entry)).collect(),
            stat,
            watcher,
            closed,
        };

        // Children may have changed between `stat` and the listing. The listing already shows those changes, but their
        // events are still queued, and would be miscounted later. So apply them here, which leaves `children` as
        // listed.
        Ok(mirror.advance(path, &listed, parse))
    }

    /// Applies the watch's events until the mirror matches `stat`.
    ///
    /// Returns `None` if the mirror is unusable: its connection has closed, the parent was created anew, its counter is
    /// full, or an event is missing.
    fn advance(mut self, path: &str, stat: &Stat, parse: ChildParser<'_>) -> Option<Self> {
        if self.closed.initialized() || stat.czxid != self.stat.czxid || is_counter_full(stat) {
            return None;
        } else if stat.pzxid < self.stat.pzxid {
            // Another caller has already advanced the mirror beyond `stat`.
            return Some(self);
        }

        let mut changes = stat.cversion.wrapping_sub(self.stat.cversion);
        let mut next_number = next_sequence_number(&self.stat);

        while changes > 0 {
            // The events have arrived before the reply with `stat`. So one that is not ready now is missing.
            let event = self.watcher.changed().now_or_never()?;
            let child = event.path.strip_prefix(path).and_then(|rest| rest.strip_prefix('/'));
            match (event.event_type, child.filter(|child| !child.contains('/'))) {
                (EventType::Session, _) => return None,
                (EventType::NodeCreated, Some(child)) => {
                    let entry = parse(child);
                    // A gap in the numbers means a missed event. The server withholds the events of nodes that this
                    // user may not read.
                    if entry.as_ref().is_some_and(|entry| entry.position > next_number) {
                        return None;
                    }
                    next_number += 1;
                    self.children.insert(child.to_owned(), entry);
                }
                (EventType::NodeDeleted, Some(child)) => drop(self.children.remove(child)),
                // Other events, such as those of deeper nodes, do not count in `cversion`.
                _ => continue,
            }
            changes -= 1;
        }

        self.stat = *stat;

        // As a last check for missed events, the mirror must have as many children as the server reports.
        (usize::try_from(stat.num_children) == Ok(self.children.len())).then_some(self)
    }
}
