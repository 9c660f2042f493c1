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

    pub(super) async fn probe(&self, shop: &Shop) {
        loop {
            self.asked.notified().await;
            self.latest.send_replace(shop.outage().await);
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
}
