use std::sync::{Arc, PoisonError, RwLock};

use tokio::runtime::{Handle, Id};

use super::reconnecting::ReconnectingConnection;
use super::server::Server;
use crate::engine::Lane;

/// The links to one node: one on the keeper's own runtime, and one on each runtime from which the keeper is used.
///
/// A connection is driven by the runtime it was made on, and may hang or end with it. So a foreground call takes the
/// link of its own runtime and changes no thread, and everything that must go on regardless takes the keeper's.
#[derive(Debug)]
pub(super) struct Connections {
    server: Arc<Server>,
    keeper: Handle,
    background: Arc<ReconnectingConnection>,
    foreground: RwLock<Vec<(Id, Arc<ReconnectingConnection>)>>,
}

impl Connections {
    pub(super) fn new(server: &Arc<Server>, keeper: Handle) -> Self {
        Self {
            server: Arc::clone(server),
            background: ReconnectingConnection::new(server, keeper.clone()),
            keeper,
            foreground: RwLock::default(),
        }
    }

    pub(super) fn keeper(&self) -> &Handle {
        &self.keeper
    }

    pub(super) fn background(&self) -> &Arc<ReconnectingConnection> {
        &self.background
    }

    /// The link for a call that is made on the runtime `current`.
    pub(super) fn choose(&self, lane: Lane, current: &Handle) -> Arc<ReconnectingConnection> {
        let id = current.id();
        if lane == Lane::Background || id == self.keeper.id() {
            return Arc::clone(&self.background);
        }
        let links = self.foreground.read().unwrap_or_else(PoisonError::into_inner);
        let found = links
            .iter()
            .find(|(of, _)| *of == id)
            .map(|(_, reconnecting)| Arc::clone(reconnecting));
        drop(links);
        found.unwrap_or_else(|| self.add(id, current))
    }

    /// The state has moved: see [`ReconnectingConnection::moved`].
    pub(super) fn moved(&self) {
        self.background.moved();
        let links = self.foreground.read().unwrap_or_else(PoisonError::into_inner);
        links.iter().for_each(|(_, reconnecting)| reconnecting.moved());
    }

    fn add(&self, id: Id, current: &Handle) -> Arc<ReconnectingConnection> {
        let mut links = self.foreground.write().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, reconnecting)) = links.iter().find(|(of, _)| *of == id) {
            return Arc::clone(reconnecting);
        }
        // Links of runtimes that ended are found out here: their connections ended with them.
        links.retain(|(_, reconnecting)| !reconnecting.is_down());
        let reconnecting = ReconnectingConnection::new(&self.server, current.clone());
        links.push((id, Arc::clone(&reconnecting)));
        reconnecting
    }

    #[cfg(test)]
    pub(super) fn foreground_links(&self) -> usize {
        self.foreground.read().unwrap_or_else(PoisonError::into_inner).len()
    }
}
