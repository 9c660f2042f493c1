//! TLS to sentinels, and to the master that they name.

use lockkeeper_testkit::{Certificates, Need, ReplicatedGroup, needs, wait_until};
use std::time::Duration;

use lockkeeper::{HoldState, Keeper, Lease, Unlocked};

use super::assert_encrypted;
use crate::fixture::LONG_TIMEOUT;

#[test(long, multi_thread)]
async fn the_master_is_found_and_followed_over_tls() {
    needs!(Need::Tls);
    let tls = Certificates::new(&["127.0.0.1"]);
    let group = ReplicatedGroup::builder()
        .tls(&tls.server, &tls.authority)
        .start()
        .await;

    let parameters = tls.parameters();
    let keeper = Keeper::connect(&format!("{}?{parameters}", group.tls_url()))
        .await
        .unwrap();
    let guard = keeper
        .mutex("name")
        .lease(Lease::renewed(Duration::from_mins(1)))
        .lock()
        .await
        .unwrap();

    assert_encrypted(group.nodes()[..1].iter()).await;
    for sentinel in group.sentinels() {
        let port = format!(":{}", sentinel.tls_address().port());
        // Ignore this query's connection. The keeper's subscription and the other sentinels remain.
        wait_until("our subscription, over TLS", LONG_TIMEOUT, async || {
            let mut clients = sentinel.client_list().await;
            clients.retain(|client| !client.command().starts_with("client"));
            let is_there = clients.iter().any(|client| client.field("sub") == "1");
            let is_encrypted = clients.iter().all(|client| super::uses_port(client, &port));
            if is_there && is_encrypted { Ok(()) } else { Err(clients) }
        })
        .await;
    }

    // Wait for replication, so that the lock survives the failover.
    for replica in [1, 2] {
        wait_until("a copy", LONG_TIMEOUT, async || {
            let found: u64 = group.nodes()[replica].query(redis::cmd("EXISTS").arg("name")).await;
            if found == 1 { Ok(()) } else { Err(found) }
        })
        .await;
    }

    group.nodes()[0].kill();
    let promoted = group.wait_for_master_other_than(0).await;
    wait_until("the hold on the new master", LONG_TIMEOUT, async || {
        match guard.state() {
            HoldState::Held if keeper.inspect("name").await.is_ok_and(|seen| seen.is_held()) => Ok(()),
            state => Err(state),
        }
    })
    .await;

    assert_encrypted(group.nodes()[promoted..=promoted].iter()).await;
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}
