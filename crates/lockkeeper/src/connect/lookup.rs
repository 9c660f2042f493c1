//! Resolves host names, anew for each attempt to connect.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time;

use crate::base::dns::{RunningLookup, unresolved_host};
use crate::base::task;
use crate::base::timeouts::MAX_REQUEST_TIMEOUT;

/// Returns the current addresses of a host, in the system's order of preference.
pub(super) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }

    // The list of running lookups is shared by all threads, so one simulation would see those of another.
    #[cfg(feature = "__simulation")]
    if super::simulated::network().is_some() {
        return ask_resolver(host, port).await;
    }

    // The system's lookup cannot be cancelled. A task keeps it listed for the callers that time out after this one.
    let running = RunningLookup::of(host);
    let host = host.to_owned();
    let lookup = task::run_on(&Handle::current(), async move {
        let _running = running;
        ask_resolver(&host, port).await
    });
    lookup.await.map_err(io::Error::other)?
}

/// Like [`resolve`], for a lookup that no caller waits for, and that is therefore not blamed for a timeout.
pub(crate) async fn ask_resolver(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    #[cfg(test)]
    if let Some(addresses) = super::names_for_tests::look_up(host).await {
        return Ok(addresses);
    }
    #[cfg(feature = "__simulation")]
    if let Some(network) = super::simulated::network() {
        return Ok(network.resolve(host));
    }
    Ok(tokio::net::lookup_host((host, port)).await?.collect())
}

/// Runs an attempt to connect to `servers` until `timeout`, or longer if one of them is then still being resolved.
///
/// While the first name server is dead, each lookup takes five seconds. Another attempt would have to wait as long.
///
/// # Errors
/// The time after which the attempt was given up.
pub(crate) async fn timeout_unless_resolving<T>(
    timeout: Duration,
    servers: impl FnOnce() -> String,
    attempt: impl Future<Output = T>,
) -> Result<T, Duration> {
    let mut attempt = pin!(attempt);
    if let Ok(output) = time::timeout(timeout, &mut attempt).await {
        return Ok(output);
    }
    if unresolved_host(&servers()).is_none() {
        return Err(timeout);
    }

    let extension = MAX_REQUEST_TIMEOUT.saturating_sub(timeout);
    time::timeout(extension, attempt).await.map_err(|_| timeout + extension)
}
