//! Tells the open pages whether the database and the lock server reply.

use crate::sale::Shop;
use std::time::Duration;
use tokio::sync::{Notify, watch};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Probes in the background, so that a page never waits for a probe, and more pages cause no more of them.
#[derive(Default)]
pub(super) struct Outages {
    latest: watch::Sender<Option<&'static str>>,
    asked: Notify,
}

impl Outages {
    /// The result of the latest probe. Asks for the next one.
    pub(super) fn latest(&self) -> Option<&'static str> {
        self.asked.notify_one();
        *self.latest.borrow()
    }

    pub(super) async fn probe(&self, shop: &Shop, is_running: impl Fn() -> bool) {
        loop {
            self.asked.notified().await;
            let mut outage = shop.outage().await;
            if outage.is_none() && is_running() && shop.is_database_locked().await {
                outage = Some("another program seems to have locked the database");
            }
            self.latest.send_replace(outage);
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
}
