//! Finds out which names may share a script.
//!
//! One address may stand for several servers. Some proxies refuse a script with keys of different slots. Others send it
//! to the server of its first key, where it stores the other locks out of their callers' sight. Neither the handshake
//! nor the absence of an error tells such a proxy from a single server.
//!
//! So the client writes a key with a random name, and looks for it with scripts that other keys route. Only if all of
//! them find it does one server have all keys. Each connection does this before it first combines names.
//!
//! All keepers must agree on the clock key, so only a refusal by the server changes it. Each script names the one clock
//! key of the server, until the server refuses a script for its slots. That script may be the probe.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use redis::Value;
use tokio::time::{Instant, timeout};

use super::Connection;
use crate::backend::recipes::script::{Script, ScriptCall};
use crate::backend::redis::slot::slot_of;
use crate::base::lock;
use crate::engine::{Cause, StepError, Target};
use crate::error::Refusal;

pub(crate) static PROBE: Script = Script::new("probe", &[], include_str!("probe.lua"));

/// The start of the keys of a probe.
pub(crate) const PROBE_PREFIX: &str = "lockkeeper_probe:";

/// How many keys route the search. They all miss a server with a tenth of the keys in one deployment of 850.
const ROUTES: usize = 64;

/// How long a result is used. A provider may add shards without closing connections.
const RESULT_TTL: Duration = Duration::from_secs(60);

/// How long no connection probes after a probe got no reply. A silent shard would block each that does.
const PAUSE_AFTER_SILENCE: Duration = Duration::from_secs(10);

/// The reply of a server that has the key.
const FOUND: Value = Value::Int(1);

/// The code with which a server refuses keys of different slots.
const CROSS_SLOT: &str = "CROSSSLOT";

/// How the keys behind one address are spread over servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sharding {
    /// One server has all keys.
    None,
    /// The server checks slots, as a cluster does.
    BySlot,
    /// A proxy spreads the keys by a rule of its own, which may ignore slots and hash tags.
    ByProxy,
    /// There is no proof, for example because the user may not write the probe.
    Unknown,
}

impl Sharding {
    /// Targets may share a script if they are in the same group.
    pub(in crate::backend::redis) fn group_of(self, target: &Target) -> (u16, &str) {
        match self {
            Self::None => (0, ""),
            Self::BySlot => (slot_of(target.key()), ""),
            Self::ByProxy | Self::Unknown => (0, target.key()),
        }
    }
}

/// What one connection knows about the sharding.
#[derive(Default)]
pub(super) struct ShardingProof {
    /// The last result, and when it expires.
    result: Mutex<Option<(Sharding, Instant)>>,
    /// Held during a probe, so that concurrent callers share it.
    probing: tokio::sync::Mutex<()>,
    /// Whether the server has refused a script with keys of different slots.
    pub(super) has_refused_slots: AtomicBool,
}

impl Connection {
    /// Whether the server is known to check slots.
    pub(super) fn checks_slots(&self) -> bool {
        self.server.config.of_cluster || self.sharding.has_refused_slots.load(Ordering::Relaxed)
    }

    /// Returns the sharding if that needs no request.
    pub(in crate::backend::redis) fn known_sharding(&self) -> Option<Sharding> {
        if self.checks_slots() {
            return Some(Sharding::BySlot);
        }
        let (sharding, expiry) = (*lock(&self.sharding.result))?;
        (Instant::now() < expiry).then_some(sharding)
    }

    /// Returns the sharding, and probes it if necessary. The caller enforces the time limit.
    pub(in crate::backend::redis) fn sharding(&self) -> BoxFuture<'_, Sharding> {
        Box::pin(async move {
            if let Some(known) = self.known_sharding() {
                return known;
            }
            // The wait is limited, because the caller that probes may no longer be polled.
            let _probing = timeout(
                self.server.config.options.response_limit / 4,
                self.sharding.probing.lock(),
            )
            .await;
            if let Some(known) = self.known_sharding() {
                return known;
            }
            let unanswered = &self.server.unanswered_probe;
            let age = lock(unanswered).get_or_insert_with(Instant::now).elapsed();
            if age > PAUSE_AFTER_SILENCE {
                *lock(unanswered) = Some(Instant::now());
            } else if age > self.server.config.options.response_limit / 4 {
                return Sharding::Unknown;
            }
            let probed = self.probe().await;
            *lock(unanswered) = None;
            let (sharding, ttl) = match probed {
                Ok(sharding) => (sharding, RESULT_TTL),
                Err(error) if error.is_transient() => (Sharding::Unknown, Duration::from_secs(1)),
                Err(_) => (Sharding::Unknown, RESULT_TTL),
            };
            *lock(&self.sharding.result) = Some((sharding, Instant::now() + ttl));
            sharding
        })
    }

    /// Writes the key, looks for it and removes it, in one round trip.
    async fn probe(&self) -> Result<Sharding, StepError> {
        let key = probe_key(getrandom::u64().unwrap_or_else(|_| fastrand::u64(..)));
        let follow_ups = || {
            // The routes are always the same. Random ones would miss a small server sooner or later.
            let mut routes = fastrand::Rng::with_seed(0);
            let finds = (0..ROUTES).map(|_| probe_call(&probe_key(routes.u64(..)), &key, "find").1);
            finds.chain([probe_call(&key, &key, "remove").1]).collect()
        };
        let (script, write) = probe_call(&key, &key, "write");
        let (_, replies) = self.evaluate(script, &write, &follow_ups).await?;
        let has_code = |code| {
            let is_it = |reply: &Value| matches!(reply, Value::ServerError(error) if error.code() == code);
            replies.iter().any(is_it)
        };
        Ok(if replies.iter().all(|reply| *reply == FOUND) {
            Sharding::None
        } else if has_code(CROSS_SLOT) {
            self.sharding.has_refused_slots.store(true, Ordering::Relaxed);
            Sharding::BySlot
        } else if replies.last() == Some(&FOUND) && (replies.contains(&Value::Int(0)) || has_code("NOSCRIPT")) {
            // Key and script existed to the end, so a server that lacked them was another one.
            Sharding::ByProxy
        } else {
            Sharding::Unknown
        })
    }
}

/// The client's own refusal of names that cannot share a script.
pub(in crate::backend::redis) fn cross_slot() -> StepError {
    let detail = format!("{CROSS_SLOT} the names may be on different servers");
    StepError::none(Cause::Refused(Refusal::CrossSlot, detail))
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
