//! Warns of a server that evicts keys when its memory is full. Locks have a TTL, so every such policy affects them.

use std::sync::Once;

use redis::Value;

use super::config::RedisConfig;
use super::reply::info_field;
use crate::base::SETUP_TARGET;

/// A warning that is logged once. The masters of a cluster share it.
pub(super) struct EvictionWarning(Once);

impl EvictionWarning {
    pub(super) const fn new() -> Self {
        Self(Once::new())
    }

    /// Logs the warning if this reply to `INFO memory` calls for it.
    pub(super) fn check(&self, config: &RedisConfig, memory: &Value) {
        // Redis Cloud has a limit, but does not report it.
        let has_limit = info_field(memory, "maxmemory") != Some("0");
        let policy = info_field(memory, "maxmemory_policy").filter(|policy| has_limit && *policy != "noeviction");
        let Some(policy) = policy else { return };

        self.0.call_once(|| {
            tracing::warn!(
                target: SETUP_TARGET,
                server = %config.server(), %policy,
                "a full server would evict held locks; set maxmemory-policy noeviction"
            );
        });
    }
}
