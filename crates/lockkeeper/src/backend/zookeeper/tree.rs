//! `NodeTree`: what one ZooKeeper session knows about the nodes below the URL's path, the *root*.
//!
//! Each name has a node below the root, which is the *parent* of that name's entries. `NodeTree` maps names to those
//! paths, and has the ACL for new nodes.
//!
//! It also remembers which parents probably exist. A parent is deleted when it has been empty for a while, and a write
//! must then create it again in the same transaction. Without a guess, each write would first have to ask whether the
//! parent exists.
//!
//! `read.rs`, `write.rs` and `containers.rs` add the methods that send requests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::time::Instant;
use zookeeper_client::{Acl, Acls, Client, CreateMode, CreateOptions};

use super::acl;
use super::connection::ClosedFlag;
use super::error::DriverResult;
use super::members::ZooKeeperEnsemble;
use super::mirror::ChildMirrors;
use super::node::{self, serial_of};
use super::size::SessionSize;
use crate::backend::session::config::CuratorElection;
use crate::backend::session::path::escape;
use crate::backend::session::snapshot::Entry;
use crate::base::lock;
use crate::base::name::Name;
use crate::base::random::{HashMap, HashSet};

/// The most paths in `known_paths`. When the set is full, it is cleared.
const MAX_KNOWN_PATHS: usize = 16_384;

pub(super) struct NodeTree {
    /// The URL's path, without a trailing slash. It may be empty.
    pub(super) root: String,
    pub(super) election: CuratorElection,
    pub(super) size: SessionSize,
    pub(super) mirrors: ChildMirrors,
    /// The parents that may be empty, and when the session last deleted a child of each.
    pub(super) emptied: Mutex<HashMap<String, Instant>>,
    /// The ACL of every new node.
    acl: Vec<Acl>,
    /// The parents that existed when they were last read. One may be gone by now, which costs a write one more round
    /// trip.
    known_paths: Mutex<HashSet<String>>,
    /// The start of each *serial*: the session's id and a dot.
    ///
    /// A serial is this prefix and a counter. The name of each new entry contains one, so no two entries ever get the
    /// same path, even in different sessions.
    serial_prefix: String,
    next_serial: AtomicU64,
    round_trips: Arc<AtomicU64>,
}

impl NodeTree {
    /// Creates the tree, and reads the ACL for new nodes.
    pub(super) async fn open(client: &Client, ensemble: &ZooKeeperEnsemble, closed: ClosedFlag) -> DriverResult<Self> {
        let config = &ensemble.config;
        Ok(Self {
            root: config.root.clone(),
            election: config.election,
            size: SessionSize::default(),
            mirrors: ChildMirrors::new(closed),
            emptied: Mutex::default(),
            acl: acl::of_new_nodes(client, ensemble).await?,
            known_paths: Mutex::default(),
            serial_prefix: format!("{:x}.", client.session_id().0),
            next_serial: AtomicU64::new(0),
            round_trips: Arc::clone(&ensemble.round_trips),
        })
    }

    pub(super) fn path_of(&self, name: &Name) -> String {
        format!("{}/{}", self.root, escape(name.as_str()))
    }

    /// The *folder* in a path: the part that follows the node of a name, such as `leases` in `<root>/<name>/leases`,
    /// which contains a semaphore's permits. `None` for the name's own node.
    pub(super) fn folder_in<'a>(&self, path: &'a str) -> Option<&'a str> {
        path.strip_prefix(&self.root)?.split('/').nth(2)
    }

    /// Parses a child of a name's node, or of one of its folders. Returns `None` if it is no entry.
    pub(super) fn entry(&self, parent: &str, child: &str) -> Option<Entry> {
        node::parse(parent, self.folder_in(parent), child, self.election)
    }

    pub(super) fn options(&self, mode: CreateMode) -> CreateOptions<'_> {
        mode.with_acls(Acls::new(&self.acl))
    }

    pub(super) fn next_serial(&self) -> String {
        let number = self.next_serial.fetch_add(1, Ordering::Relaxed);
        format!("{}{number}", self.serial_prefix)
    }

    /// Whether this session has created the entry, judging by the serial in its name.
    pub(super) fn has_added(&self, entry: &Entry) -> bool {
        serial_of(&entry.key).is_some_and(|serial| serial.starts_with(&self.serial_prefix))
    }

    /// Counts one round trip. Requests that are sent together, without waiting for each other, count as one.
    pub(super) fn count_round_trip(&self) {
        self.round_trips.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn is_known(&self, path: &str) -> bool {
        lock(&self.known_paths).contains(path)
    }

    pub(super) fn note_read<T>(&self, path: &str, found: Option<&T>) {
        match found {
            Some(_) => self.note_existing(path),
            None => self.note_missing(path),
        }
    }

    pub(super) fn note_missing(&self, path: &str) {
        lock(&self.known_paths).remove(path);
    }

    pub(super) fn note_existing(&self, path: &str) {
        let mut known = lock(&self.known_paths);
        if !known.contains(path) {
            if known.len() == MAX_KNOWN_PATHS {
                known.clear();
            }
            known.insert(path.to_owned());
        }
    }
}
