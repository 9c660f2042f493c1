//! Lists the replicas of a master.

use tokio::time::Instant;

use super::config::RedisConfig;
use super::connection::Connection;
use super::reply::{host_and_port, is_master};

/// Returns the replicas that `ROLE` reports. The list is empty if the request fails or the server is not a master.
pub(super) async fn replicas(connection: &Connection) -> Vec<RedisConfig> {
    let until = Instant::now() + connection.server.config.options.response_limit;
    let role = connection.request(&redis::cmd("ROLE"), until).await;
    let role = role.ok().filter(is_master);
    let replicas = role.as_ref().and_then(|role| role.as_sequence()?.get(2)?.as_sequence());
    let addresses = replicas.unwrap_or_default().iter().filter_map(host_and_port);
    let master = &connection.endpoint.config;
    addresses.map(|(host, port)| master.at(&host, port)).collect()
}
