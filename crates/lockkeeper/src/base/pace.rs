//! Time limits that adapt to a slow server.
//!
//! A client cannot tell a lost request from a slow one. A fixed limit that finds the first quickly would never let the
//! second succeed. So a request gets four times as long as the one before it waited, up to an eighth of the lease.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::lease::whole_milliseconds;

/// A server that answers within a tenth of the lease must cost no hold. This leaves some room above that.
pub(crate) const LIMITS_PER_LEASE: u32 = 8;

/// An outage looks like a slow server too. Longer limits would delay the recovery from it, and each revocation.
const MAX_LIMIT: Duration = Duration::from_secs(15);

/// A call gives up after a silence of five response limits by default, so its second request may use all the rest.
const GROWTH: u32 = 4;

/// How many round trips it may take to connect and to log in.
const ROUND_TRIPS_PER_CONNECT: u32 = 4;

/// How long the last request waited, in milliseconds, whether or not it was answered.
#[derive(Debug, Default)]
pub(crate) struct ReplyPace(AtomicU64);

impl ReplyPace {
    pub(crate) const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    pub(crate) fn note(&self, waited: Duration) {
        self.0.store(whole_milliseconds(waited), Ordering::Relaxed);
    }

    /// Like [`note`](Self::note), for a request that may be quick although others are slow.
    #[cfg(feature = "etcd")]
    pub(crate) fn note_if_longer(&self, waited: Duration) {
        self.0.fetch_max(whole_milliseconds(waited), Ordering::Relaxed);
    }

    /// The limit for the next request. It is at least the `configured` one.
    pub(crate) fn limit(&self, configured: Duration, lease: Duration) -> Duration {
        limit_after(Duration::from_millis(self.0.load(Ordering::Relaxed)), configured, lease)
    }

    /// Like [`limit`](Self::limit), for an attempt to connect.
    pub(crate) fn connect_limit(&self, configured: Duration, lease: Duration) -> Duration {
        self.limit(configured, lease.saturating_mul(ROUND_TRIPS_PER_CONNECT))
    }

    /// Like [`limit`](Self::limit), where giving up costs the connection. It starts twice as high.
    #[cfg(any(feature = "etcd", feature = "zookeeper"))]
    pub(crate) fn silence_limit(&self, configured: Duration, lease: Duration) -> Duration {
        self.limit(limit_after(configured / 2, configured, lease), lease)
    }
}

/// The limit for a request after one that has `waited` this long.
pub(crate) fn limit_after(waited: Duration, configured: Duration, lease: Duration) -> Duration {
    waited
        .saturating_mul(GROWTH)
        .min(MAX_LIMIT)
        .min(lease / LIMITS_PER_LEASE)
        .max(configured)
}
