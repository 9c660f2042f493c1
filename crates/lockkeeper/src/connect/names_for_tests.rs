//! Host names for the tests on real servers.
//!
//! The system's resolver cannot be changed without privileges, and a dead name server would affect the whole machine.
//! So a table has the addresses of these names, and can delay the lookups of each.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time;

/// A delay that no test outlasts.
pub(crate) const NEVER: Duration = Duration::from_hours(1);

#[derive(Default)]
struct HostEntry {
    /// `None` leaves the name to the system's resolver.
    addresses: Option<Vec<SocketAddr>>,
    delay: Option<Duration>,
    /// How many lookups have begun.
    lookups: usize,
}

static HOSTS: Mutex<BTreeMap<String, HostEntry>> = Mutex::new(BTreeMap::new());

fn with_entry<T>(host: &str, action: impl FnOnce(&mut HostEntry) -> T) -> T {
    action(HOSTS.lock().unwrap().entry(host.to_owned()).or_default())
}

pub(crate) fn publish_addresses(host: &str, addresses: Vec<SocketAddr>) {
    with_entry(host, |entry| entry.addresses = Some(addresses));
}

pub(crate) fn delay_lookups(host: &str, delay: Duration) {
    with_entry(host, |entry| entry.delay = Some(delay));
}

pub(crate) fn lookups_of(host: &str) -> usize {
    with_entry(host, |entry| entry.lookups)
}

/// Waits for the host's delay, if it has one, and returns its published addresses.
pub(super) async fn look_up(host: &str) -> Option<Vec<SocketAddr>> {
    with_entry(host, |entry| entry.lookups += 1);
    if let Some(delay) = with_entry(host, |entry| entry.delay) {
        time::sleep(delay).await;
    }
    with_entry(host, |entry| entry.addresses.clone())
}
