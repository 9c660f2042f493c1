//! Tells the open pages whether the database and the lock server reply.

use super::RunView;
use crate::sale::Shop;
use std::time::Duration;
use tokio::sync::watch;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Updates the view after each probe, even if nothing has changed. So a page can tell a quiet service from a frozen one.
pub(super) async fn report(shop: Shop, view: watch::Sender<RunView>) {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let is_watched = view.receiver_count() > 0;
        let outage = if is_watched { shop.outage().await } else { None };
        view.send_modify(|view| view.outage = outage);
    }
}
