//! One connection for each tokio runtime that needs it.

use std::sync::{Arc, RwLock};

use tokio::runtime::Handle;

use super::reconnecting::ReconnectingConnection;
use super::server::Server;
use crate::base::{read_lock, write_lock};

/// Connections to one server, each of which is driven by the runtime that uses it.
#[derive(Default)]
pub(super) struct PerRuntime(RwLock<Vec<Arc<ReconnectingConnection>>>);

impl PerRuntime {
    pub(super) fn on(&self, runtime: &Handle, server: &Arc<Server>) -> Arc<ReconnectingConnection> {
        let id = runtime.id();
        let find = |all: &[Arc<ReconnectingConnection>]| all.iter().find(|one| one.runtime.id() == id).cloned();
        if let Some(found) = find(&read_lock(&self.0)) {
            return found;
        }

        let mut all = write_lock(&self.0);
        if let Some(found) = find(&all) {
            return found;
        }

        // This removes the entries of runtimes that have shut down, whose connections closed with them.
        all.retain(|connection| !connection.is_down());
        let added = ReconnectingConnection::new(server, runtime.clone());
        all.push(Arc::clone(&added));
        added
    }

    pub(super) fn all(&self) -> Vec<Arc<ReconnectingConnection>> {
        read_lock(&self.0).clone()
    }
}
