//! The state that all connections of one engine share, and the estimate of the server's clock.
//!
//! A [`Server`] has the configuration and the current master, and collects what the connections learn about the
//! server. [`ServerOffset`] estimates the server's clock, which the client needs to give each request a use-by.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use futures_util::future::BoxFuture;

use super::config::RedisConfig;
use super::confirmation::Verdict;
use super::contention::Contention;
use super::master::membership::KnownNodes;
use super::master::{Alerts, CurrentMaster};
use super::sentinel::Sentinels;
use super::warnings::{Warning, Warnings};
use crate::base::clock::{Clock, Moment};
use crate::base::timeouts::ReplyPace;
use crate::engine::StepError;
use crate::error::Refusal;

/// Polls the masters of a cluster about the one with this node id.
pub(super) type ClusterVoters = Box<dyn Fn(String) -> BoxFuture<'static, Verdict> + Send + Sync>;

/// A logical server: a fixed address, or the current master of a host name or of a Sentinel deployment.
pub(super) struct Server {
    pub(super) config: RedisConfig,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) master: Arc<CurrentMaster>,
    pub(super) sentinels: Option<Arc<Sentinels>>,
    pub(super) contention: Contention,
    /// How long the last attempt to connect took. After a slow attempt, the next one gets a longer timeout.
    pub(super) connect_time: ReplyPace,
    /// Whether the last attempt to connect has failed.
    pub(super) has_failed_to_connect: AtomicBool,
    /// The cluster to which this server must belong.
    pub(super) cluster: Option<Arc<KnownNodes>>,
    pub(super) cluster_voters: Option<ClusterVoters>,
    /// `None` if the connections serve no locks, like those of the doctor.
    pub(super) warnings: Option<Arc<Warnings>>,
    /// Whether the address is known to be a sharding proxy, which spreads the keys over several servers.
    ///
    /// One script cannot reach keys on different servers, so the holds of different names are then renewed separately.
    is_spread: AtomicBool,
}

impl Server {
    pub(super) fn new(config: RedisConfig, clock: Arc<dyn Clock>, alerts: Arc<Alerts>) -> Self {
        let master = CurrentMaster::new(&config, &clock, alerts);
        let sentinels = |group| Arc::new(Sentinels::new(&config, group, Arc::clone(&master)));
        Self {
            sentinels: config.sentinels().map(sentinels),
            master,
            config,
            clock,
            contention: Contention::new(),
            connect_time: ReplyPace::new(),
            has_failed_to_connect: AtomicBool::new(false),
            cluster: None,
            cluster_voters: None,
            warnings: None,
            is_spread: AtomicBool::new(false),
        }
    }

    /// Whether replicas must confirm writes, as far as is known.
    pub(super) fn has_replicas(&self) -> bool {
        self.master.get().confirmer.rule().has_replicas()
    }

    /// Describes the server for a message. Behind sentinels, this includes the master's last known address.
    pub(super) fn description(&self) -> String {
        let master = self.master.get();
        if master.config.has_sentinels() {
            return self.config.server();
        }
        self.config.clone().announcing(&master.config).server()
    }

    pub(super) fn warn(&self, warning: Warning) {
        if let Some(warnings) = &self.warnings {
            warnings.log(&self.config, warning);
        }
    }

    pub(super) fn now(&self) -> Moment {
        Moment::of(&*self.clock)
    }

    pub(super) fn is_spread(&self) -> bool {
        self.is_spread.load(Ordering::Relaxed)
    }

    /// Notes that a proxy spreads the keys.
    ///
    /// This is never undone, because the client can prove only that there is such a proxy, and not that there is none.
    /// Its test (`connection/sharding.rs`) sends scripts with random keys, which may all reach one server by chance.
    pub(super) fn note_spread(&self) {
        self.is_spread.store(true, Ordering::Relaxed);
    }

    /// Why replicas cannot confirm behind a proxy that spreads the keys.
    pub(super) fn spread_error(&self) -> StepError {
        let detail = format!(
            "confirmation by replicas needs a single server, but {} spreads its keys over several; connect with \
             replicas=0",
            self.config.server()
        );
        StepError::refused(Refusal::Unsupported, detail)
    }

    pub(super) fn count_request(&self) {
        self.master.alerts.round_trips.fetch_add(1, Ordering::Relaxed);
    }
}

/// One connection's estimate of the server's clock minus the local clock, in microseconds.
///
/// A reply contains the server's time. The server has read that time after the request was sent and before the reply
/// arrived, so each reply gives a lower and an upper bound for the offset. For example, if a request is sent at local
/// time 10, and the reply arrives at 14 with the server time 112, the offset is between 98 and 102.
///
/// The estimate changes only if it lies outside these bounds. A slow reply has wide bounds, so it never spoils a good
/// estimate.
pub(super) struct ServerOffset(AtomicI64);

impl ServerOffset {
    /// Makes the first estimate. It assumes that the server read its clock halfway through the round trip.
    pub(super) fn new(server_time: u64, sent: Moment, received: Moment) -> Self {
        let (lowest, highest) = bounds(server_time, sent, received);
        Self(AtomicI64::new(lowest + (highest - lowest) / 2))
    }

    /// Moves the estimate into the bounds that a reply gives, if it is outside them.
    pub(super) fn learn(&self, server_time: u64, sent: Moment, received: Moment) {
        let (lowest, highest) = bounds(server_time, sent, received);
        let current = self.0.load(Ordering::Relaxed);
        if current < lowest || current > highest {
            // Concurrent replies may overwrite each other's estimate. Both are valid.
            self.0.store(current.clamp(lowest, highest), Ordering::Relaxed);
        }
    }

    /// Estimates the server's time at a local moment, in microseconds since 1970.
    pub(super) fn server_time(&self, at: Moment) -> u64 {
        microseconds(at)
            .saturating_add(self.0.load(Ordering::Relaxed))
            .max(0)
            .cast_unsigned()
    }
}

/// The lowest and the highest offset that agree with one reply.
fn bounds(server_time: u64, sent: Moment, received: Moment) -> (i64, i64) {
    let server_time = i64::try_from(server_time).unwrap_or(i64::MAX);
    // `microseconds` rounds down, so the reply may have arrived up to one microsecond later than it says.
    let lowest = server_time.saturating_sub(microseconds(received).saturating_add(1));
    let highest = server_time.saturating_sub(microseconds(sent));
    (lowest, highest.max(lowest))
}

fn microseconds(at: Moment) -> i64 {
    i64::try_from(at.as_nanos() / 1000).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(microseconds: u64) -> Moment {
        Moment::from_nanos(microseconds * 1000)
    }

    #[test]
    fn a_slow_reply_does_not_spoil_a_better_estimate() {
        let offset = ServerOffset::new(1_000_050, at(0), at(100));
        let guess = offset.server_time(at(100));
        assert!((1_000_099..=1_000_100).contains(&guess), "{guess}");

        // This request took two seconds to arrive, so the midpoint would be off by a second.
        offset.learn(3_000_000, at(200), at(2_000_200));
        assert_eq!(offset.server_time(at(100)), guess);
    }

    #[test]
    fn a_clock_that_stepped_is_followed() {
        let offset = ServerOffset::new(1_000_050, at(0), at(100));
        offset.learn(500, at(200), at(300));
        let guess = offset.server_time(at(300));
        assert!((499..=601).contains(&guess), "{guess}");

        offset.learn(9_000_000, at(400), at(500));
        let guess = offset.server_time(at(500));
        assert!((8_999_999..=9_000_101).contains(&guess), "{guess}");
    }
}
