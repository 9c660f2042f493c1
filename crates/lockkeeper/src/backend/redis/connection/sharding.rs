//! Finds out whether one address stands for several servers, as it does behind a sharding proxy.
//!
//! Such proxies differ in how they treat a script whose keys are in different slots. `Sharding` names the two kinds:
//!
//! - A `BySlot` proxy refuses the script, as a cluster does.
//! - A `ByProxy` proxy silently sends it to the server of its first key. Neither the handshake nor the absence of an
//!   error tells such a proxy from a single server.
//!
//! The *probe* detects a `ByProxy` proxy. The client writes a key with a random name, and then looks for that key with
//! many scripts that each have a different random first key. If one of them does not find it, that script has run on
//! another server.
//!
//! Ordinary locks work behind such a proxy, because each acquire is one script for one name. So most keepers never run
//! the probe. It runs in only two cases:
//!
//! - The doctor checks a deployment.
//! - Replicas confirm a keeper's grants. That takes `WAIT`, a command without a key, which a proxy might send to
//!   another server than the grant.
//!
//! # Sharding and the clock key
//!
//! Sharding also matters for fencing tokens. A script that grants a lock updates the *clock key*, which remembers the
//! tokens that are used, so that they keep rising even if the server's clock steps back (`recipes/store/token.rs`).
//! That key is usually in another slot than the lock, and not every server accepts such a script. So `checks_slots`
//! decides which clock key a script gets:
//!
//! - Normally all names with one prefix share one clock key.
//! - A cluster or a `BySlot` proxy would refuse the script, so there each slot has a clock key of its own. A connection
//!   to a cluster uses these from the start. Any other connection switches to them when the server first refuses a
//!   script, such as the probe, because of its slots.
//!
//! Finding a `ByProxy` proxy does not cause that switch. If it did, only the few keepers that run the probe would
//! switch. Two keepers could then use different clock keys for one name, and its tokens could fall. A refusal is a safe
//! trigger, because every keeper gets it.

use std::sync::atomic::Ordering;

use redis::Value;

use super::{Connection, is_script_missing};
use crate::backend::recipes::script::{Script, ScriptCall};
use crate::backend::redis::probe_key::{probe_key, random_probe_key};
use crate::backend::redis::refusal::unless_refused;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

pub(crate) static PROBE: Script = Script::new("probe", &[], include_str!("probe.lua"));

/// How many scripts look for the probe's key. Each has another random first key, its *route*.
#[derive(Clone, Copy)]
pub(in crate::backend::redis) enum ProbeSize {
    /// Finds shards of similar size. It is cheap enough for each run of the CLI.
    Quick = 64,
    /// Misses a server with only a hundredth of all keys about once in 20,000 probes.
    Thorough = 1_000,
}

// The replies of the script.
const FOUND: Value = Value::Int(1);
const NOT_FOUND: Value = Value::Int(0);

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
    pub(in crate::backend::redis) async fn probe(&self, size: ProbeSize) -> Result<Sharding, StepError> {
        if self.checks_slots() {
            return Ok(Sharding::BySlot);
        }

        // Sentinels name a real server, never a proxy.
        if self.server.config.has_sentinels() {
            return Ok(Sharding::None);
        }

        // The client may already know of a proxy that spreads the keys, from an earlier probe or from a renewal. One
        // script renews many holds, and such a proxy sends it to the server of the first hold only. The holds on other
        // servers then look lost. If renewing one of them alone succeeds, that reveals the proxy (`redis/renewal.rs`).
        if self.server.is_spread() {
            return Ok(Sharding::ByProxy);
        }

        // The probe's key expires by itself, so a failed probe leaves nothing that the caller must undo.
        self.probe_round(size)
            .await
            .map_err(|error| StepError::none(error.cause))
    }

    /// Writes a key, looks for it on all routes, and removes it. That is one pipeline, so that no key stays behind.
    async fn probe_round(&self, size: ProbeSize) -> Result<Sharding, StepError> {
        let key = random_probe_key();

        // There is nothing to remove yet, but the key's server gets the script.
        let removal = probe_call(&key, &key, "remove");
        self.evaluate(&removal, None).await?;

        let mut calls = redis::pipe();
        calls.add_command(probe_call(&key, &key, "write").1);
        for _ in 0..size as usize {
            calls.add_command(probe_call(&probe_key(fastrand::u64(..)), &key, "find").1);
        }
        let replies = self.send_all(calls.add_command(removal.1)).await?;
        if replies.iter().all(|reply| *reply == FOUND) {
            return Ok(Sharding::None);
        }

        let refusal = |reply| unless_refused(&self.server.config, reply).err();
        let errors: Vec<_> = replies.iter().filter_map(refusal).collect();
        if errors.iter().any(is_cross_slot) {
            self.has_refused_slots.store(true, Ordering::Relaxed);
            return Ok(Sharding::BySlot);
        }

        // A lookup may have found no key, or a server that lacks the script. That alone does not prove a second server,
        // because the key could have expired, or the script cache could have been flushed. The final removal rules that
        // out. If it has run and found the key, then the key's server still had the script and the key after all
        // lookups. So the failed lookup has run on another server.
        if replies.last() == Some(&FOUND) && (replies.contains(&NOT_FOUND) || errors.iter().any(is_script_missing)) {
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

/// Builds a call of the probe's script. `route` is its first key, which only decides where a proxy sends it.
pub(in crate::backend::redis) fn probe_call(route: &str, key: &str, action: &str) -> ScriptCall {
    PROBE.call(&[route, key], &[&action])
}
