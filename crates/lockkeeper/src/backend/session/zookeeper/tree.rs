//! `NodeTree`: what one ZooKeeper session knows about the nodes below the URL's path, the *root*.
//!
//! It maps names to paths, has the ACL for new nodes, and remembers which parent nodes probably exist. A write must
//! create a missing parent in the same transaction, so without that guess it would first have to ask whether the parent
//! exists. `read.rs`, `write.rs` and `containers.rs` add the methods that send requests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::time::Instant;
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, CreateOptions, Permission};

use super::connection::ClosedFlag;
use super::error::{DriverResult, if_present};
use super::members::ZooKeeperEnsemble;
use super::mirror::ChildMirrors;
use super::node::{self, serial_of};
use super::size::SessionSize;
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
    /// Whether elections are shared with the `LeaderSelector` of Curator, the Java client, instead of its
    /// `LeaderLatch`.
    pub(super) uses_selector: bool,
    /// The total length of the paths of the session's nodes, which must stay below a limit.
    pub(super) size: SessionSize,
    /// Local copies of long lists of children.
    pub(super) mirrors: ChildMirrors,
    /// The parents that may be empty, and when the session last deleted a child of each.
    pub(super) emptied: Mutex<HashMap<String, Instant>>,
    /// The ACL of every new node.
    acl: Vec<Acl>,
    /// The parents that existed when they were last read. A wrong guess costs one round trip.
    known_paths: Mutex<HashSet<String>>,
    /// The session's id. It starts the *serial* in the name of each new node, which makes that name unique among all
    /// sessions.
    serial_prefix: String,
    next_serial: AtomicU64,
    round_trips: Arc<AtomicU64>,
}

impl NodeTree {
    /// Creates the tree, and reads the root's ACL. New nodes get a copy of it, because ZooKeeper does not inherit ACLs.
    ///
    /// If the root does not exist yet, new nodes belong to the logged-in user. Without a login, they are open to all.
    pub(super) async fn open(client: &Client, ensemble: &ZooKeeperEnsemble, closed: ClosedFlag) -> DriverResult<Self> {
        let config = &ensemble.config;
        let found = if_present(client.get_acl(or_slash(&config.root)).await)?;
        let has_login = config.options.login.user.is_some() || config.options.credentials.is_some();
        let own = if has_login { AuthId::authed() } else { AuthId::anyone() };
        let mut acl = found.map(|(acl, _)| acl).unwrap_or_default();
        // The server hides password hashes from a user without the ADMIN permission. It shows `x` in their place. A
        // copy of such an ACL entry matches no user, so add an entry for the logged-in user.
        let is_hidden = |entry: &Acl| entry.scheme() == "digest" && entry.id().ends_with(":x");
        if acl.is_empty() || (has_login && acl.iter().any(is_hidden)) {
            acl.push(Acl::new(Permission::ALL, own));
        }
        Ok(Self {
            root: config.root.clone(),
            uses_selector: config.uses_selector,
            size: SessionSize::default(),
            mirrors: ChildMirrors::new(closed),
            emptied: Mutex::default(),
            acl,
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
        node::parse(parent, self.folder_in(parent), child, self.uses_selector)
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

    pub(super) fn set_known(&self, path: &str, exists: bool) {
        let mut known = lock(&self.known_paths);
        if !exists {
            known.remove(path);
        } else if !known.contains(path) {
            if known.len() == MAX_KNOWN_PATHS {
                known.clear();
            }
            known.insert(path.to_owned());
        }
    }
}

/// Turns the empty root path into `/`, as ZooKeeper spells it.
pub(super) const fn or_slash(path: &str) -> &str {
    if path.is_empty() { "/" } else { path }
}
