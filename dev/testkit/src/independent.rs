//! Independent masters for a quorum.

use crate::RedisServer;

/// Starts `count` masters and returns them with their URL: `quorum://127.0.0.1:port,..?durable=true`.
///
/// `durable` lets the masters vote despite their short uptime. That is safe because they never held a lock. A test that
/// restarts one must use a URL without `durable`.
///
/// # Panics
///
/// If one does not start.
#[must_use]
pub fn independent_masters(count: usize) -> (Vec<RedisServer>, String) {
    let masters: Vec<_> = (0..count).map(|_| RedisServer::start()).collect();
    let hosts: Vec<_> = masters.iter().map(|master| master.address().to_string()).collect();
    let url = format!("quorum://{}?durable=true", hosts.join(","));
    (masters, url)
}
