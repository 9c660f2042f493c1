//! When a keeper probes whether one server has all keys, and how long it relies on the result.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// How many keys route the search. They all miss a server with a thousandth of the keys in one probe of 1.2 million.
pub(super) const ROUTES: usize = 14_000;

/// How long a result is used, from the start of its probe. A provider may add shards without closing connections.
const RESULT_TTL: Duration = Duration::from_secs(60);

/// The time limit of a probe. The next one starts this long before a result expires, so batching does not pause.
pub(super) const PROBE_LIMIT: Duration = Duration::from_secs(10);

/// What a keeper knows about the sharding behind one address.
#[derive(Default)]
pub(super) struct ShardingState {
    pub(super) schedule: Mutex<ProbeSchedule>,
    /// Whether a key has been found on another server than the first key of a script. No later probe overrules this,
    /// because a probe can miss a server.
    is_spread: AtomicBool,
}

impl ShardingState {
    pub(super) fn is_spread(&self) -> bool {
        self.is_spread.load(Ordering::Relaxed)
    }

    pub(super) fn note_spread(&self) {
        self.is_spread.store(true, Ordering::Relaxed);
    }
}

/// Decides when a probe starts, and which steps may rely on its result.
#[derive(Default)]
pub(super) struct ProbeSchedule {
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
    pub(super) fn is_proven(&self, connection: u64, now: Instant) -> bool {
        (self.proof).is_some_and(|proof| connection < proof.connection && now < proof.expires)
    }

    /// Counts a step that suits a batch. Returns whether a probe must start now.
    ///
    /// A keeper sends at most one route for each such step. So probes add only a fraction to a server's load, however
    /// many processes start or reconnect.
    pub(super) fn count_step(&mut self, connection: u64, now: Instant) -> bool {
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
    pub(super) fn end_probe(&mut self, began: Instant, connection: Option<u64>) {
        let expires = began + RESULT_TTL;
        self.proof = connection.map(|connection| OneServerProof { expires, connection });
        self.has_failed = connection.is_none();
    }
}

#[cfg(all(test, repository))]
mod tests {
    use super::*;
    use crate::base::lock;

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
