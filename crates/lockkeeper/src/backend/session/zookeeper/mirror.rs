//! Keeps a copy of a long list of children, so that one listing serves all of a keeper's callers.
//!
//! A recursive watch names each child that is created or deleted, and its events arrive before any reply that shows
//! their effect. A parent's `cversion` counts those same changes. So a caller reads only the parent's `Stat`, and
//! applies as many events as that has counted. The result is what a listing would have returned.

use std::mem::take;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::time::sleep;
use zookeeper_client::{AddWatchMode, Client, EventType, PersistentWatcher, Stat};

use super::connection::ClosedFlag;
use super::error::{DriverResult, if_present};
use crate::backend::session::snapshot::{Entry, SHORT_QUEUE};
use crate::base::lock;
use crate::base::random::HashMap;
use crate::base::task;

/// A mirror and its watch end after this time without a read, or after twice that.
const MIRROR_IDLE_TIME: Duration = Duration::from_secs(2);

/// Parses the name of a child, if it is an entry.
pub(super) type ChildParser<'a> = &'a (dyn Fn(&str) -> Option<Entry> + Sync);

/// The children of one node.
pub(super) struct ChildMirror {
    pub(super) children: HashMap<String, Option<Entry>>,
    /// The parent at the time of `children`.
    pub(super) stat: Stat,
    watcher: PersistentWatcher,
    /// Polling the watcher after the end of its connection would panic.
    closed: ClosedFlag,
}

/// A parent that had many children. Its mirror is made at the next read, so a lone waiter needs none.
struct LongList {
    mirror: Arc<tokio::sync::Mutex<Option<ChildMirror>>>,
    is_recent: bool,
}

type LongLists = Mutex<HashMap<String, LongList>>;

pub(super) struct ChildMirrors {
    lists: Arc<LongLists>,
    /// The flag of the session's latest connection.
    closed: Mutex<ClosedFlag>,
}

impl ChildMirrors {
    pub(super) fn new(closed: ClosedFlag) -> Self {
        Self {
            lists: Arc::default(),
            closed: Mutex::new(closed),
        }
    }

    /// Makes new mirrors on another connection.
    pub(super) fn move_to(&self, closed: ClosedFlag) {
        *lock(&self.closed) = closed;
    }

    pub(super) fn is_long(&self, path: &str) -> bool {
        lock(&self.lists).contains_key(path)
    }

    /// Takes note of a listing.
    pub(super) fn note_listing(&self, path: &str, children: usize) {
        if children > SHORT_QUEUE && !self.is_long(path) {
            let mirror = Arc::default();
            let is_recent = true;
            lock(&self.lists).insert(path.to_owned(), LongList { mirror, is_recent });
            task::spawn(&Handle::current(), expire(Arc::downgrade(&self.lists), path.to_owned()));
        }
    }

    /// Reads the mirror of `path` at the time of `stat` or later. Returns `None` if the caller must list the children.
    pub(super) async fn read<T>(
        &self,
        client: &Client,
        (path, stat): (&str, &Stat),
        parse: ChildParser<'_>,
        read: impl FnOnce(&ChildMirror) -> Option<T>,
    ) -> DriverResult<Option<T>> {
        let mirror = lock(&self.lists).get_mut(path).map(|list| {
            list.is_recent |= usize::try_from(stat.num_children).is_ok_and(|children| children > SHORT_QUEUE);
            Arc::clone(&list.mirror)
        });
        let Some(mirror) = mirror else { return Ok(None) };
        let mut mirror = mirror.lock().await;
        *mirror = mirror.take().and_then(|old| old.advance(path, stat, parse));
        if mirror.is_none() {
            let closed = lock(&self.closed).clone();
            *mirror = ChildMirror::load(client, path, closed, parse).boxed().await?;
        }
        Ok(mirror.as_ref().and_then(read))
    }
}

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
    async fn load(
        client: &Client,
        path: &str,
        closed: ClosedFlag,
        parse: ChildParser<'_>,
    ) -> DriverResult<Option<Self>> {
        // The events can be counted only if no child changed while the watch began.
        let before = client.check_stat(path);
        let watcher = client.watch(path, AddWatchMode::PersistentRecursive);
        let after = client.check_stat(path);
        let (before, watcher, after) = (before.await?, watcher.await?, after.await?);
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
        // The listing already has these changes, so they only use up their events.
        Ok(mirror.advance(path, &listed, parse))
    }

    /// Applies the events up to `stat`. Returns `None` if one is missing.
    fn advance(mut self, path: &str, stat: &Stat, parse: ChildParser<'_>) -> Option<Self> {
        if self.closed.initialized() || stat.czxid != self.stat.czxid {
            return None;
        } else if stat.pzxid < self.stat.pzxid {
            return Some(self);
        }
        let mut changes = stat.cversion.wrapping_sub(self.stat.cversion);
        // The parent counts each child twice once it is deleted, and numbers the next child by those it has had.
        let mut next_number = i64::from(self.stat.cversion.wrapping_add(self.stat.num_children).cast_unsigned() / 2);
        while changes > 0 {
            let event = self.watcher.changed().now_or_never()?;
            let child = event.path.strip_prefix(path).and_then(|rest| rest.strip_prefix('/'));
            match (event.event_type, child.filter(|child| !child.contains('/'))) {
                (EventType::Session, _) => return None,
                (EventType::NodeCreated, Some(child)) => {
                    let entry = parse(child);
                    // The server withholds the events of nodes that this user may not read.
                    if entry.as_ref().is_some_and(|entry| entry.position > next_number) {
                        return None;
                    }
                    next_number += 1;
                    self.children.insert(child.to_owned(), entry);
                }
                (EventType::NodeDeleted, Some(child)) => drop(self.children.remove(child)),
                _ => continue,
            }
            changes -= 1;
        }
        self.stat = *stat;
        (usize::try_from(stat.num_children) == Ok(self.children.len())).then_some(self)
    }
}
