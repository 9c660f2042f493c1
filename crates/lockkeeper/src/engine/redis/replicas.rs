//! Who follows a master.

use tokio::time::Instant;

use super::config::RedisConfig;
use super::connection::Connection;
use super::reply::text;

/// Those that follow this master, if it tells.
pub(super) async fn replicas(connection: &Connection) -> Vec<RedisConfig> {
    let until = Instant::now() + connection.server().config.response_limit;
    let Ok(role) = connection.request(&redis::cmd("ROLE"), until).await else {
        return Vec::new();
    };
    let [role, _, replicas] = role.as_sequence().unwrap_or_default() else {
        return Vec::new();
    };
    if text(role) != Some("master") {
        return Vec::new();
    }
    let replicas = replicas.as_sequence().unwrap_or_default().iter();
    let addresses = replicas.filter_map(|replica| {
        let [host, port, ..] = replica.as_sequence()? else {
            return None;
        };
        Some((text(host)?, text(port)?.parse().ok()?))
    });
    addresses
        .map(|(host, port)| connection.endpoint_config().at(host, port))
        .collect()
}
