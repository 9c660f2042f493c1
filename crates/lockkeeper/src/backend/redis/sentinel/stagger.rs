//! Decides how long a lookup waits on a sentinel's silent connection before it also opens a new one.
//!
//! A sentinel may only have paused as its master died. If a whole fleet then connected, the handshakes would keep it
//! from failing over. But a NAT may also have forgotten the connection, and a short lease cannot wait until a ping has
//! shown that. So the wait follows the shortest lease that is being renewed.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::lease::DEFAULT_LEASE;
use crate::base::lock;
use crate::base::timeouts::{NO_REPLY_AFTER, connect_interval};

#[derive(Default)]
pub(crate) struct LookupStagger {
    shortest: Mutex<Option<RenewedLease>>,
}

struct RenewedLease {
    lease: Duration,
    renewed_at: Instant,
}

impl RenewedLease {
    fn has_expired(&self) -> bool {
        self.renewed_at.elapsed() >= self.lease
    }
}

impl LookupStagger {
    /// Notes that a request is about to renew this lease.
    pub(crate) fn note_renewal(&self, lease: Duration) {
        let mut shortest = lock(&self.shortest);
        if shortest
            .as_ref()
            .is_none_or(|known| lease <= known.lease || known.has_expired())
        {
            let renewed_at = Instant::now();
            *shortest = Some(RenewedLease { lease, renewed_at });
        }
    }

    pub(super) fn delay(&self) -> Duration {
        let lease = match &*lock(&self.shortest) {
            Some(shortest) if !shortest.has_expired() => shortest.lease,
            _ => DEFAULT_LEASE,
        };
        (connect_interval(lease) / 2).max(NO_REPLY_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test(paused)]
    async fn the_delay_follows_the_shortest_lease_until_that_has_expired() {
        let stagger = LookupStagger::default();
        let delay_ms_after_renewing = |seconds| {
            stagger.note_renewal(Duration::from_secs(seconds));
            stagger.delay().as_millis()
        };

        assert_eq!([600, 12, 1, 12].map(delay_ms_after_renewing), [2_500, 1_000, 250, 250]);

        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(stagger.delay().as_millis(), 2_500);
        assert_eq!(delay_ms_after_renewing(12), 1_000);
    }
}
