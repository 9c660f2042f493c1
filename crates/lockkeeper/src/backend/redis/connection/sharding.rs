//! Finds out which names may share a script.
//!
//! One address may stand for several servers. Some proxies refuse a script with keys of different slots. Others send it
//! to the server of its first key, where it stores the other locks out of their callers' sight. Neither the handshake
//! nor the absence of an error tells such a proxy from a single server.
//!
//! So the client writes a key with a random name, and looks for it with scripts that random keys route. Only if all of
//! them find it are acquires and releases batched. This *probe* runs in the background, on a connection of its own.
//! Renewals need none, because a script that finds a hold has reached the right server.
//!
//! All keepers must agree on the clock key, so only a refusal by the server changes it. Each script names the one clock
//! key of the server, until the server refuses a script for its slots. That script may be the probe.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use redis::Value;
use tokio::time::{Instant, timeout};

use super::{Connection, is_script_missing};
use crate::backend::recipes::script::{Script, ScriptCall};
use crate::backend::redis::refusal::server_refused;
use crate::backend::redis::server::Server;
use crate::base::lock;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

pub(crate) static PROBE: Script = Script::new("probe", &[], include_str!("probe.lua"));

/// The start of the keys of a probe.
pub(crate) const PROBE_PREFIX: &str = "lockkeeper_probe:";

/// How many keys route the search. They all miss a server with a thousandth of the keys in one probe of 1.2 million.
pub(in crate::backend::redis) const ROUTES: usize = 14_000;

/// How many routes the first round trip has. It is short, because most refusals and most proxies show at once.
const FIRST_ROUND_LEN: usize = 16;

/// How many routes each further round trip has.
const ROUND_LEN: usize = 1_000;

/// How long a result is used, from the start of its probe. A provider may add shards without closing connections.
const RESULT_TTL: Duration = Duration::from_secs(60);

/// The time limit of a probe. The next one starts this long before a result expires, so batching does not pause.
const PROBE_LIMIT: Duration = Duration::from_secs(10);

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
    #[cfg(feature = "doctor")]
    Unknown,
}

/// What a keeper knows about the sharding behind one address.
#[derive(Default)]
pub(in crate::backend::redis) struct ShardingState {
    schedule: Mutex<ProbeSchedule>,
    /// Whether a key has been found on another server than the first key of a script. No later probe overrules this,
    /// because a probe can miss a server.
    is_spread: AtomicBool,
}

impl ShardingState {
    pub(in crate::backend::redis) fn is_spread(&self) -> bool {
        self.is_spread.load(Ordering::Relaxed)
    }

    pub(in crate::backend::redis) fn note_spread(&self) {
        self.is_spread.store(true, Ordering::Relaxed);
    }
}

/// Decides when a probe starts, and which steps may rely on its result.
#[derive(Default)]
struct ProbeSchedule {
    /// How many steps have suited a batch since the last probe began.
    steps: usize,
    /// When the last probe began.
    began: Option<Instant>,
    /// Whether that probe has failed, or has found several servers.
    has_failed: bool,
    proof: Option<OneServerProof>,
}

/// The result of a probe that found one server.
#[derive(Clone, Copy)]
struct OneServerProof {
    expires: Instant,
    /// The id of the probe's connection. A later connection may lead to another deployment.
    connection: u64,
}

impl ProbeSchedule {
    fn is_proven(&self, connection: u64, now: Instant) -> bool {
        (self.proof).is_some_and(|proof| connection < proof.connection && now < proof.expires)
    }

    /// Counts a step that suits a batch. Returns whether a probe must start now.
    ///
    /// A keeper sends at most one route for each such step. So probes add only a fraction to a server's load, however
    /// many processes start or reconnect.
    fn count_step(&mut self, connection: u64, now: Instant) -> bool {
        self.steps = self.steps.saturating_add(1);
        let is_content = self.has_failed || self.is_proven(connection, now);
        let pause = if is_content {
            RESULT_TTL - PROBE_LIMIT
        } else {
            PROBE_LIMIT
        };
        let is_due = self.steps >= ROUTES && self.began.is_none_or(|began| now >= began + pause);
        if is_due {
            (self.steps, self.began, self.has_failed) = (0, Some(now), false);
        }
        is_due
    }

    /// Records the end of the probe that `began`, with the id of its connection if it found one server.
    fn end_probe(&mut self, began: Instant, connection: Option<u64>) {
        let expires = began + RESULT_TTL;
        self.proof = connection.map(|connection| OneServerProof { expires, connection });
        self.has_failed = connection.is_none();
    }
}

/// Probes on a new connection, so that no other request waits behind the routes or for a silent shard.
async fn probe_in_background(server: Arc<Server>, began: Instant) {
    let probe = async {
        let connection = Connection::open(&server).await?;
        Ok::<_, StepError>((connection.probe(ROUTES).await?, connection.id))
    };
    let result = timeout(PROBE_LIMIT.saturating_sub(began.elapsed()), probe).await;
    tracing::debug!(server = %server.config.server(), ?result, "probed whether one server has all keys");
    let proof = match result {
        Ok(Ok((Sharding::None, connection))) => Some(connection),
        _ => None,
    };
    lock(&server.sharding.schedule).end_probe(began, proof);
}

impl Connection {
    /// Whether the server is known to check slots.
    pub(in crate::backend::redis) fn checks_slots(&self) -> bool {
        self.server.config.of_cluster || self.has_refused_slots.load(Ordering::Relaxed)
    }

    /// Whether a step may share a script with steps for other names. Starts a probe if one is due, and never waits.
    pub(super) fn may_combine_names(&self) -> bool {
        if self.checks_slots() {
            return false;
        }
        if self.server.config.is_one_server() {
            return true;
        }
        if self.server.sharding.is_spread() {
            return false;
        }
        let (now, mut schedule) = (Instant::now(), lock(&self.server.sharding.schedule));
        let (is_due, is_proven) = (schedule.count_step(self.id, now), schedule.is_proven(self.id, now));
        drop(schedule);
        if is_due {
            let probe = probe_in_background(Arc::clone(&self.server), now);
            self.batcher.runtime.spawn(probe.boxed());
        }
        is_proven
    }

    /// Runs a whole probe on this connection. The caller enforces the time limit.
    #[cfg(feature = "doctor")]
    pub(in crate::backend::redis) async fn sharding(&self) -> Sharding {
        self.probe(ROUTES).await.unwrap_or(Sharding::Unknown)
    }

    /// Probes with this many routes. The caller enforces the time limit.
    ///
    /// A probe without a result is an error, so that no caller takes it for one server.
    pub(in crate::backend::redis) async fn probe(&self, routes: usize) -> Result<Sharding, StepError> {
        if self.checks_slots() {
            return Ok(Sharding::BySlot);
        }
        if self.server.config.is_one_server() {
            return Ok(Sharding::None);
        }
        if self.server.sharding.is_spread() {
            return Ok(Sharding::ByProxy);
        }
        let (mut left, mut round_len) = (routes, FIRST_ROUND_LEN);
        while left > 0 {
            let len = left.min(std::mem::replace(&mut round_len, ROUND_LEN));
            // The probe's own key is no effect that a caller must undo.
            match self
                .probe_round(len)
                .boxed()
                .await
                .map_err(|error| StepError::none(error.cause))?
            {
                Sharding::None => left -= len,
                sharded => return Ok(sharded),
            }
        }
        Ok(Sharding::None)
    }

    /// Writes a key, looks for it by `len` routes and removes it, in one round trip.
    async fn probe_round(&self, len: usize) -> Result<Sharding, StepError> {
        // A simulation or an application may have seeded the thread's generator.
        let mut random = fastrand::Rng::with_seed(getrandom::u64().unwrap_or_else(|_| fastrand::u64(..)));
        let key = probe_key(random.u64(..));
        let follow_ups = || {
            let mut routes = fastrand::Rng::with_seed(random.get_seed());
            let finds = (0..len).map(|_| probe_call(&probe_key(routes.u64(..)), &key, "find").1);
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
            self.server.sharding.note_spread();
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

#[cfg(all(test, repository))]
mod tests {
    use super::*;

    impl ShardingState {
        /// Makes the next step that suits a batch start a probe.
        pub(in crate::backend::redis) fn make_due(&self) {
            lock(&self.schedule).steps = ROUTES;
        }

        /// Records a probe that has found one server, as if it had missed the others or had run before they came.
        pub(in crate::backend::redis) fn assume_one_server(&self) {
            lock(&self.schedule).end_probe(Instant::now(), Some(u64::MAX));
        }

        /// Whether the probe has found one server. `None` until it has ended.
        pub(in crate::backend::redis) fn verdict(&self) -> Option<bool> {
            let schedule = lock(&self.schedule);
            (schedule.has_failed || schedule.proof.is_some()).then_some(!schedule.has_failed)
        }
    }

    /// How many probes these steps start.
    fn probes(schedule: &mut ProbeSchedule, steps: usize, connection: u64, now: Instant) -> usize {
        (0..steps).filter(|_| schedule.count_step(connection, now)).count()
    }

    #[test]
    fn a_thousandth_of_the_keys_is_missed_less_than_once_in_a_million_probes() {
        assert!(0.999_f64.powi(ROUTES.try_into().unwrap()) < 1e-6);
    }

    #[test]
    fn each_route_is_paid_for_by_a_step() {
        let (mut schedule, start) = (ProbeSchedule::default(), Instant::now());
        for now in [start, start + RESULT_TTL] {
            assert_eq!(probes(&mut schedule, ROUTES - 1, 1, now), 0);
            assert_eq!(probes(&mut schedule, 1, 1, now), 1);
            assert!(!schedule.is_proven(1, now));
        }
    }

    #[test]
    fn a_proof_ends_with_time_a_new_connection_or_a_failed_probe() {
        let (mut schedule, start) = (ProbeSchedule::default(), Instant::now());
        schedule.end_probe(start, Some(2));
        assert!(schedule.is_proven(1, start + RESULT_TTL / 2));
        assert!(!schedule.is_proven(1, start + RESULT_TTL) && !schedule.is_proven(3, start));
        schedule.end_probe(start, None);
        assert!(!schedule.is_proven(1, start));
    }

    #[test]
    fn a_busy_keeper_repeats_the_probe_before_the_proof_expires_or_after_reconnecting() {
        for (proof, connection, seconds) in [(Some(2), 1, 50), (Some(2), 3, 10), (None, 1, 50)] {
            let (mut schedule, start) = (ProbeSchedule::default(), Instant::now());
            assert_eq!(probes(&mut schedule, 3 * ROUTES, 1, start), 1);
            schedule.end_probe(start, proof);
            let due = start + Duration::from_secs(seconds);
            assert_eq!(probes(&mut schedule, 1, connection, due - Duration::from_millis(1)), 0);
            assert_eq!(probes(&mut schedule, 1, connection, due), 1);
        }
    }
}
