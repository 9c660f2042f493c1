//! TLS, passwords, tenants, and servers without credentials.
//!
//! The ACL permissions of each object are tested in `src/backend/redis/tests/permissions/`.

mod anonymous;
mod cluster_user;
mod confirming_user;
mod passwords;
mod preloaded;
#[cfg(feature = "__full-tests")]
mod provider;
mod tenants;
#[cfg(feature = "__full-tests")]
mod tls;
#[cfg(feature = "__full-tests")]
mod tls_cluster;
#[cfg(feature = "__full-tests")]
mod tls_quorum;
#[cfg(feature = "__full-tests")]
mod tls_sentinel;

use lockkeeper_testkit::server::ConnectedClient;
use lockkeeper_testkit::{RedisFeature, RedisServer};

/// Whether a client has connected to `port`, as far as the server shows that.
fn uses_port(client: &ConnectedClient, port: &str) -> bool {
    !RedisFeature::ClientPorts.exists() || client.field("laddr").ends_with(port)
}

/// Asserts that the keeper is connected to each node, and only over TLS.
async fn assert_encrypted(nodes: impl Iterator<Item = &RedisServer>) {
    for node in nodes {
        let port = format!(":{}", node.tls_address().port());
        let clients = node.client_list().await;
        let ours: Vec<_> = clients
            .iter()
            .filter(|client| client.name().contains(":lockkeeper-"))
            .collect();
        assert!(!ours.is_empty(), "{clients:?}");
        assert!(ours.iter().all(|client| uses_port(client, &port)), "{clients:?}");
    }
}
