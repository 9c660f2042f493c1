//! Follows the host name of a `redis://` URL to a new master.
//!
//! After a failover, a provider points the name at the promoted replica. If the old master stays up, the keeper's
//! connections stay open, and it would grant locks there beside the new master. So the keeper looks the name up for as
//! long as it has a connection. It does so even while it is idle, because its next acquire could not wait for several
//! lookups. [`rule`] decides when to move.

mod rule;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use tokio::time::sleep;

use self::rule::{LOOKUP_INTERVAL, MoveRule};
use super::config::RedisConfig;
use super::connection::admin::AdminConnection;
use super::endpoint::Master;
use super::host_name::HostName;
use super::restart::Restarts;
use crate::base::clock::{Clock, Moment};
use crate::connect::ask_resolver;

/// Follows the name until its engine is dropped.
pub(super) async fn follow(name: Weak<HostName>, clock: Arc<dyn Clock>) {
    let mut rule = MoveRule::default();
    loop {
        sleep(LOOKUP_INTERVAL).await;
        let Some(name) = name.upgrade() else { return };
        if !name.masters_in_use().is_empty() {
            check(&name, &mut rule, &*clock).await;
        }
    }
}

/// Looks the name up once, and moves if the rule says so. Does nothing if the lookup fails.
async fn check(name: &HostName, rule: &mut MoveRule, clock: &dyn Clock) {
    let endpoint = name.endpoint();
    let Some((host, port)) = endpoint.config.host_and_port() else {
        return;
    };

    // This has no timeout, because the system's lookup would go on, and each further one would block a thread.
    let addresses = ask_resolver(host, port).await.unwrap_or_default();
    if addresses.is_empty() {
        return;
    }

    if let Some(missed) = rule.note_lookup(&addresses, &name.masters_in_use())
        && let Some(found) = master_at(&endpoint.config, &addresses).await
        && rule.note_found(missed, &found)
    {
        tracing::warn!(
            server = %endpoint.config.server(), from = %missed.address, to = %found.address,
            "the host name leads to another master; moving there"
        );
        let restarts = Restarts::after_move(Arc::clone(&found.run_id), LOOKUP_INTERVAL, Moment::of(clock));
        name.move_to(found, restarts);
    }
}

/// Returns the first master at these addresses that tells its `run_id`.
async fn master_at(config: &RedisConfig, addresses: &[SocketAddr]) -> Option<Master> {
    for address in addresses {
        if let Ok(connection) = AdminConnection::open(&config.resolved_to(*address)).await
            && let Some(master) = connection.master()
        {
            return Some(master);
        }
    }
    None
}
