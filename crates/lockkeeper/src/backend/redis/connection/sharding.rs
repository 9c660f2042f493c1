//! Finds out whether one address stands for several servers.
//!
//! Some proxies refuse a script with keys of different slots. Others send it to the server of its first key. Neither
//! the handshake nor the absence of an error tells such a proxy from a single server.
//!
//! So the client writes a key with a random name, and looks for it with scripts that random keys route. Only the doctor
//! and a keeper with `replicas=` need this *probe*, because each acquire has a script of its own.
//!
//! All keepers must agree on the clock key, so only a refusal by the server changes it. Each script names the one clock
//! key of the server, until the server refuses a script for its slots. That script may be the probe.

use std::sync::atomic::Ordering;

use redis::Value;

use super::{Connection, is_script_missing};
use crate::backend::recipes::script::{Script, ScriptCall};
use crate::backend::redis::refusal::server_refused;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

pub(crate) static PROBE: Script = Script::new("probe", &[], include_str!("probe.lua"));

/// The start of the keys of a probe.
pub(crate) const PROBE_PREFIX: &str = "lockkeeper_probe:";

/// How many keys route a probe. They all miss a server with a hundredth of the keys in one probe of 20,000.
const ROUTES: usize = 1_000;

/// The reply of a server that has the key.
const FOUND: Value = Value::Int(1);

/// How the keys behind one address are spread over servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sharding {
    /// One server has all keys.
    None,
    /// The server checks slots, as a cluster does.
    BySlot,
    /// A proxy spreads the keys by a rule of its own, which may ignore slots and hash tags.
    ByProxy,
    /// The probe has failed, for example because the user may not write its key.
    Unknown,
}

impl Connection {
    /// Whether the server is known to check slots.
    pub(in crate::backend::redis) fn checks_slots(&self) -> bool {
        self.server.config.of_cluster || self.has_refused_slots.load(Ordering::Relaxed)
    }

    /// Runs a probe. The caller enforces the time limit.
    ///
    /// A probe without a result is an error, so that no caller takes it for one server.
    pub(in crate::backend::redis) async fn probe(&self) -> Result<Sharding, StepError> {
        if self.checks_slots() {
            return Ok(Sharding::BySlot);
        }
        // Sentinels name a real server, never a proxy.
        if self.server.config.has_sentinels() {
            return Ok(Sharding::None);
        }
        if self.server.is_spread() {
            return Ok(Sharding::ByProxy);
        }
        // The probe's own key is no effect that a caller must undo.
        self.probe_round().await.map_err(|error| StepError::none(error.cause))
    }

    /// Writes a key, looks for it by all routes and removes it, in one round trip.
    async fn probe_round(&self) -> Result<Sharding, StepError> {
        // A simulation or an application may have seeded the thread's generator.
        let mut random = fastrand::Rng::with_seed(u64::from_ne_bytes(crate::base::random::bytes()));
        let key = probe_key(random.u64(..));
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
        // If key and script existed to the end, a server that lacked them was another one.
        if replies.last() == Some(&FOUND) && (replies.contains(&Value::Int(0)) || errors.iter().any(is_script_missing))
        {
            self.server.note_spread();
            return Ok(Sharding::ByProxy);
        }
        let refusal = errors.into_iter().find(|error| !is_script_missing(error));
        Err(refusal.unwrap_or_else(|| StepError::not_sent("the server lost the probe's key or script")))
    }
}

/// Whether a request was refused because its names cannot share a script.
pub(in crate::backend::redis) fn is_cross_slot(error: &StepError) -> bool {
    matches!(error.cause, Cause::Refused(Refusal::CrossSlot, _))
}

fn probe_key(number: u64) -> String {
    format!("{PROBE_PREFIX}{{{number:016x}}}")
}

pub(in crate::backend::redis) fn probe_call(route: &str, key: &str, action: &str) -> ScriptCall {
    PROBE.call(&[route, key], &[&action])
}
