//! One connection for each tokio runtime that needs it.

use std::sync::{Arc, PoisonError, RwLock};

use tokio::runtime::Handle;

use super::reconnecting::ReconnectingConnection;
use super::server::Server;

/// Connections to one server, each of which is driven by the runtime that uses it.
#[derive(Default)]
pub(super) struct PerRuntime(RwLock<Vec<Arc<ReconnectingConnection>>>);

impl PerRuntime {
    pub(super) fn on(&self, runtime: &Handle, server: &Arc<Server>) -> Arc<ReconnectingConnection> {
        let id = runtime.id();
        let find = |all: &[Arc<ReconnectingConnection>]| all.iter().find(|one| one.runtime.id() == id).cloned();
        if let Some(found) = find(&self.0.read().unwrap_or_else(PoisonError::into_inner)) {
            return found;
        }

        let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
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
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
