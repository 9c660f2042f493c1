//! Finds out whether one address stands for several servers, as it does behind a sharding proxy.
//!
//! Such proxies differ. Some refuse a script whose keys are in different slots. Others silently send it to the server
//! of its first key. Neither the handshake nor the absence of an error tells the second kind from a single server.
//!
//! The *probe* detects it. The client writes a key with a random name, and then looks for that key with many scripts
//! that each have a different random first key. If one of them does not find it, that script has run on another server.
//! Ordinary locks work without the probe, because each acquire is a script for one name. It has only two users. One is
//! the *doctor*, which checks a deployment. The other is a keeper with `replicas=`, whose `WAIT` would reach only one
//! of the servers.
//!
//! Slots also matter for the *clock key*, a key that many names share, and from which scripts take their fencing
//! tokens. Scripts use one such key until the server refuses a script, possibly the probe, because its keys are in
//! different slots. From then on they use the clock key of their own slot. All keepers must use the same key for a
//! name, or its tokens could fall. So outside a cluster, only the server's own refusal causes this switch.

use std::sync::atomic::Ordering;

use redis::Value;

use super::{Connection, is_script_missing};
use crate::backend::recipes::script::{Script, ScriptCall};
use crate::backend::redis::refusal::server_refused;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

pub(crate) static PROBE: Script = Script::new("probe", &[], include_str!("probe.lua"));

/// The prefix of the keys that a probe uses.
pub(crate) const PROBE_PREFIX: &str = "lockkeeper_probe:";

/// How many scripts look for the probe's key, each routed by another random key.
///
/// If a server has a hundredth of all keys, only one probe in 20,000 misses it.
const ROUTES: usize = 1_000;

/// The script's reply on a server that has the probe's key.
const FOUND: Value = Value::Int(1);

/// How the keys behind one address are spread over servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sharding {
    /// One server has all keys.
    None,
    /// The server requires all keys of a script to be in one slot, as a cluster does.
    BySlot,
    /// A proxy spreads the keys by a rule of its own, which may ignore slots and hash tags.
    ByProxy,
    /// The probe has failed, for example because the user may not write its key.
    Unknown,
}

impl Connection {
    /// Whether the server is known to require that all keys of a script are in one slot.
    pub(in crate::backend::redis) fn checks_slots(&self) -> bool {
        self.server.config.of_cluster || self.has_refused_slots.load(Ordering::Relaxed)
    }

    /// Finds out how the keys are spread, by a probe if that is not known yet. The caller enforces the timeout.
    ///
    /// A probe without a clear result is an error, so that no caller mistakes it for proof of a single server.
    pub(in crate::backend::redis) async fn probe(&self) -> Result<Sharding, StepError> {
        if self.checks_slots() {
            return Ok(Sharding::BySlot);
        }
        // Sentinels name a real server, never a proxy.
        if self.server.config.has_sentinels() {
            return Ok(Sharding::None);
        }
        // An earlier probe or renewal has already revealed such a proxy.
        if self.server.is_spread() {
            return Ok(Sharding::ByProxy);
        }
        // The probe's key expires by itself, so a failed probe leaves nothing that the caller must undo.
        self.probe_round().await.map_err(|error| StepError::none(error.cause))
    }

    /// Runs the probe in one round trip: writes a key, looks for it on all routes, and removes it.
    async fn probe_round(&self) -> Result<Sharding, StepError> {
        // The seed comes from the system, because a simulation or the application may have seeded the thread's
        // generator. Two clients could then choose the same key.
        let mut random = fastrand::Rng::with_seed(u64::from_ne_bytes(crate::base::random::bytes()));
        let key = probe_key(random.u64(..));
        // These calls are pipelined right behind the write: all the lookups, and then the removal.
        let follow_ups = || {
            let mut routes = fastrand::Rng::with_seed(random.get_seed());
            let finds = (0..ROUTES).map(|_| probe_call(&probe_key(routes.u64(..)), &key, "find").1);
            finds.chain([probe_call(&key, &key, "remove").1]).collect()
        };
        let (script, write) = probe_call(&key, &key, "write");
        let (_, replies) = self.evaluate(script, &write, &follow_ups).await?;
        if replies.iter().all(|reply| *reply == FOUND) {
            return Ok(Sharding::None);
        }
        let errors = Vec::from_iter(replies.iter().filter_map(|reply| match reply {
            Value::ServerError(error) => Some(server_refused(&self.server.config, error)),
            _ => None,
        }));
        if errors.iter().any(is_cross_slot) {
            self.has_refused_slots.store(true, Ordering::Relaxed);
            return Ok(Sharding::BySlot);
        }
        // The final removal found both the key and the script, so they existed throughout. A request that missed the
        // key (reply 0) or the script must have run on another server.
        if replies.last() == Some(&FOUND) && (replies.contains(&Value::Int(0)) || errors.iter().any(is_script_missing))
        {
            self.server.note_spread();
            return Ok(Sharding::ByProxy);
        }
        let refusal = errors.into_iter().find(|error| !is_script_missing(error));
        Err(refusal.unwrap_or_else(|| StepError::not_sent("the server lost the probe's key or script")))
    }
}

/// Whether the server refused a request because its keys are in different slots.
pub(in crate::backend::redis) fn is_cross_slot(error: &StepError) -> bool {
    matches!(error.cause, Cause::Refused(Refusal::CrossSlot, _))
}

fn probe_key(number: u64) -> String {
    format!("{PROBE_PREFIX}{{{number:016x}}}")
}

/// Builds a call of the probe's script. `route` is its first key, which only decides where a proxy sends it.
pub(in crate::backend::redis) fn probe_call(route: &str, key: &str, action: &str) -> ScriptCall {
    PROBE.call(&[route, key], &[&action])
}
