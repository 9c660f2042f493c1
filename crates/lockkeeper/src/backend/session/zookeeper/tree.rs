//! The nodes below the URL's path: where they are, who may use them, and which of them probably exist.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, CreateOptions, Permission};

use super::error::{DriverResult, if_present};
use super::mirror::ChildMirrors;
use super::node::serial_of;
use super::size::SessionSize;
use crate::backend::session::config::ConsensusConfig;
use crate::backend::session::path::escape;
use crate::backend::session::snapshot::Entry;
use crate::base::name::Name;

const MAX_KNOWN_PATHS: usize = 16_384;

pub(super) struct NodeTree {
    /// Empty, or a path without a trailing slash.
    pub(super) root: String,
    pub(super) uses_selector: bool,
    pub(super) size: SessionSize,
    pub(super) mirrors: ChildMirrors,
    /// The parents that may be empty, and when the session last deleted a child of each.
    emptied: Mutex<HashMap<String, Instant>>,
    /// The ACL of every new node.
    acl: Vec<Acl>,
    /// The parents that existed when they were last read. A wrong guess costs one round trip.
    known_paths: Mutex<HashSet<String>>,
    /// Starts each serial, so that it is unique among all sessions.
    serial_prefix: String,
    next_serial: AtomicU64,
    round_trips: Arc<AtomicU64>,
}

impl NodeTree {
    /// Takes the ACL for new nodes from the root, because ZooKeeper does not pass it down.
    ///
    /// A root that does not exist yet will belong to the user of the password, or else be open to all.
    pub(super) async fn open(
        client: &Client,
        config: &ConsensusConfig,
        mirrors: ChildMirrors,
        round_trips: Arc<AtomicU64>,
    ) -> DriverResult<Self> {
        let found = if_present(client.get_acl(or_slash(&config.root)).await)?;
        let has_login = config.options.login.user.is_some() || config.options.credentials.is_some();
        let own = Acl::new(
            Permission::ALL,
            if has_login { AuthId::authed() } else { AuthId::anyone() },
        );
        let mut acl = found.map(|(acl, _)| acl).unwrap_or_default();
        // The server hides password hashes from a user without the ADMIN permission.
        let is_hidden = |entry: &Acl| entry.scheme() == "digest" && entry.id().ends_with(":x");
        if acl.is_empty() || (has_login && acl.iter().any(is_hidden)) {
            acl.push(own);
        }
        Ok(Self {
            root: config.root.clone(),
            uses_selector: config.uses_selector,
            size: SessionSize::default(),
            mirrors,
            emptied: Mutex::default(),
            acl,
            known_paths: Mutex::default(),
            serial_prefix: format!("{:x}.", client.session_id().0),
            next_serial: AtomicU64::new(0),
            round_trips,
        })
    }

    pub(super) fn path_of(&self, name: &Name) -> String {
        format!("{}/{}", self.root, escape(name.as_str()))
    }

    pub(super) fn options(&self, mode: CreateMode) -> CreateOptions<'_> {
        mode.with_acls(Acls::new(&self.acl))
    }

    pub(super) fn next_serial(&self) -> String {
        format!(
            "{}{}",
            self.serial_prefix,
            self.next_serial.fetch_add(1, Ordering::Relaxed)
        )
    }

    pub(super) fn has_added(&self, entry: &Entry) -> bool {
        serial_of(&entry.key).is_some_and(|serial| serial.starts_with(&self.serial_prefix))
    }

    /// Counts requests that are sent without waiting for each other.
    pub(super) fn count_round_trip(&self) {
        self.round_trips.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn is_known(&self, path: &str) -> bool {
        self.known_paths().contains(path)
    }

    pub(super) fn set_known(&self, path: &str, exists: bool) {
        let mut known = self.known_paths();
        if !exists {
            known.remove(path);
        } else if !known.contains(path) {
            if known.len() == MAX_KNOWN_PATHS {
                known.clear();
            }
            known.insert(path.to_owned());
        }
    }

    pub(super) fn emptied(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.emptied.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn known_paths(&self) -> MutexGuard<'_, HashSet<String>> {
        self.known_paths.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) const fn or_slash(path: &str) -> &str {
    if path.is_empty() { "/" } else { path }
}
