//! Nodes that restart without data. The uptime rule keeps them from granting a lock that may still be held.

use std::assert_matches;

use lockkeeper::{Error, HoldState, Keeper, Lease, NodeOutcome, Refusal};
use lockkeeper_testkit::{RedisServer, wait_until};

use super::up_for_a_day;
use crate::fixture::{HOUR, ProxiedRedis, SOON, ms, soon, spawn};

#[test(wire, multi_thread)]
async fn a_node_that_restarted_empty_is_not_counted_within_the_lease() {
    let redis = up_for_a_day();
    let first = Keeper::connect(&redis.forgetful_url()).await.unwrap();
    let second = Keeper::connect(&redis.forgetful_url()).await.unwrap();
    let guard = first.mutex("a").lease(Lease::fixed(HOUR)).lock().await.unwrap();
    redis.wait_for_copies("a", 3).await;

    // Node 2 loses the lock without a restart, and node 1 with one.
    redis.remove(2, "a").await;
    redis.servers[1].restart_empty();
    // Only the node that has forgotten the lock could complete a majority.
    redis.servers[0].kill();

    let mutex = second.mutex("a").lease(Lease::fixed(HOUR));
    let counts_in = wait_until("a node that abstains", SOON, async || match mutex.try_lock().await {
        Err(Error::NoQuorum { nodes, .. }) => match nodes[1].outcome {
            NodeOutcome::Restarted { counts_in, .. } => Ok(counts_in),
            _ => Err(nodes),
        },
        other => panic!("two holders at once: {other:?}"),
    })
    .await;
    assert!(counts_in > HOUR / 2 && counts_in <= HOUR, "{counts_in:?}");
    assert_eq!(guard.state(), HoldState::Held);

    // A day passes.
    for server in &redis.servers[1..] {
        server.set_clock(2 * super::DAY_MS);
    }
    let late = Keeper::connect(&redis.forgetful_url()).await.unwrap();
    let next = late.mutex("a").lease(Lease::fixed(HOUR));
    let next = soon("a node that counts again", next.lock()).await.unwrap();
    assert!(next.token() > guard.token());
}

/// The hold survives while each node in turn restarts without data.
#[test(long, multi_thread)]
async fn a_renewed_hold_outlives_a_rolling_restart() {
    let redis = ProxiedRedis::quorum(3, lockkeeper::Layout::Plain);
    let first = Keeper::connect(&redis.forgetful_url()).await.unwrap();
    let second = Keeper::connect(&redis.forgetful_url()).await.unwrap();
    let lease = Lease::renewed(ms(1_500));

    let guard = soon("nodes that count", async {
        loop {
            if let Ok(guard) = redis.mutex(&first, "a").lease(lease).try_lock().await {
                return guard;
            }
            tokio::time::sleep(ms(20)).await;
        }
    })
    .await;
    redis.wait_for_copies("a", 3).await;

    let mutex = redis.mutex(&second, "a").lease(lease);
    let rival = spawn(async move {
        loop {
            if let Ok(guard) = mutex.try_lock().await {
                return guard;
            }
            tokio::time::sleep(ms(2)).await;
        }
    });

    for node in 0..3 {
        redis.servers[node].restart_empty();
        wait_until("the record on the node that restarted", SOON, async || {
            let found = first.inspect("a").await;
            found.is_ok_and(|found| {
                let holders = found.nodes[node].holders.as_ref();
                holders.is_some_and(|holders| holders.iter().any(|holder| holder.owner == guard.owner()))
            })
        })
        .await;

        assert!(!matches!(guard.state(), HoldState::Lost(_)), "node {node}");
        assert!(!rival.is_finished(), "two holders at once");
    }

    // The connection to the last node may still be the broken one.
    let unlocked = guard.unlock().await;
    assert_matches!(unlocked, Ok(_) | Err(Error::ReleaseUnconfirmed { .. }));
    soon("the rival", rival).await.unwrap().unlock().await.unwrap();
}

/// A node does not vote if the user may not read its uptime, unless it is declared durable.
#[test(stores, multi_thread)]
async fn a_node_that_does_not_report_its_uptime_does_not_count() {
    let server = || {
        RedisServer::builder()
            .user("app", "on >hunter2 ~* &* +@all -info")
            .start()
    };
    let servers: Vec<_> = (0..3).map(|_| server()).collect();
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let url = format!("quorum://app:hunter2@{}?quarantine=1ms", hosts.join(","));

    let keeper = Keeper::connect(&url).await.unwrap();
    let error = keeper.mutex("a").try_lock().await.unwrap_err();
    let Error::NoQuorum { nodes, .. } = &error else {
        panic!("{error:?}")
    };
    let refused = |outcome: &NodeOutcome| matches!(outcome, NodeOutcome::Refused(Refusal::Permission, _));
    assert!(
        nodes.iter().filter(|node| refused(&node.outcome)).count() >= 2,
        "{nodes:?}"
    );
    assert!(!format!("{error} {error:?}").contains("hunter2"));

    let keeper = Keeper::connect(&format!("{url}&durable=true")).await.unwrap();
    keeper.mutex("a").try_lock().await.unwrap().unlock().await.unwrap();
}
