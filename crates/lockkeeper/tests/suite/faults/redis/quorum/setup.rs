//! What a quorum checks before it acquires: its nodes, their logins and the kind of object.

use std::assert_matches;

use lockkeeper::{Effect, Error, Keeper, NodeOutcome, Unlocked};
use lockkeeper_testkit::wait_until;
use redis::cmd;

use super::{THREE, up_for_a_day};
use crate::fixture::{ProxiedRedis, SOON, assert_unreachable, soon};

fn assert_unsupported<T: std::fmt::Debug>(outcome: Result<T, Error>) {
    let error = outcome.unwrap_err();
    assert_matches!(error, Error::Unsupported { .. });
    assert!(error.to_string().contains("or one server"), "{error}");
}

#[test(stores, multi_thread)]
async fn unsupported_objects_are_rejected_before_anything_is_sent() {
    let redis = ProxiedRedis::from(THREE);
    // A keeper that has locked before, or writes its process record, sends requests in the background.
    let builder = Keeper::builder().record_process(false);
    let keeper = builder.connect_lazy(&redis.url()).unwrap();

    for mutex in [keeper.fair_mutex("a"), keeper.redisson_fenced_mutex("a")] {
        let error = mutex.lock().await.unwrap_err();
        assert_matches!(error, Error::Unsupported { .. });
        assert_eq!(error.effect(), Effect::None);
        assert_matches!(mutex.try_lock().await, Err(Error::Unsupported { .. }));
    }
    let error = keeper.fair_mutex("a").lock().await.unwrap_err().to_string();
    assert!(error.contains("would have to be the same"), "{error}");

    let latch = keeper.latch("a");
    assert_matches!(latch.try_set_count(3).await, Err(Error::Unsupported { .. }));
    assert_matches!(latch.count().await, Err(Error::Unsupported { .. }));

    assert_unsupported(keeper.semaphore("a").try_acquire().await);
    assert_unsupported(keeper.counting_semaphore("a").try_acquire().await);
    assert_unsupported(keeper.rwlock("a").try_read().await);
    assert_unsupported(keeper.rwlock("a").try_write().await);
    assert_unsupported(keeper.election("a").try_campaign().await);
    assert_unsupported(keeper.election("a").leader().await);
    assert_unsupported(keeper.election("a").observe().changed().await);
    assert_unsupported(keeper.latch("a").count().await);
    assert_unsupported(keeper.barrier("a", 2).waiting().await);
    assert_unsupported(keeper.barrier("a", 2).wait().await);

    assert_eq!(keeper.round_trips(), 0);
    assert_eq!(redis.servers[0].keys().await, [""; 0]);
}

#[test(stores, multi_thread)]
async fn nodes_that_make_no_majority_are_rejected() {
    let redis = ProxiedRedis::quorum(3, lockkeeper::Layout::Redisson);
    let node = |index: usize| redis.proxies[index].url();

    for (nodes, fault) in [
        (vec![], "odd number"),
        (vec![node(0)], "odd number"),
        (vec![node(0), node(1)], "odd number"),
        (vec![node(0), node(1), node(1)], "the same node twice"),
    ] {
        let rejected = Keeper::connect(&format!("quorum:{}", nodes.join(" "))).await;
        lockkeeper_testkit::assert_invalid(rejected, fault);
    }

    let durable = [0, 1, 2].map(|index| node(index) + "?durable=true");
    let keeper = Keeper::connect(&format!("quorum:{}", durable.join(" "))).await.unwrap();
    keeper.mutex("a").lock().await.unwrap().unlock().await.unwrap();
}

/// One server with two addresses must not form a majority. The duplicate may be found long after connecting.
#[test(stores, multi_thread)]
async fn a_server_by_two_addresses_has_one_vote() {
    let redis = up_for_a_day();

    // The third node is the second server again, through its proxy. `quarantine` is the least uptime with which a
    // node votes, so it excludes none of these.
    let second_address = &redis.proxies[1];
    let nodes = [
        redis.servers[0].url(),
        redis.servers[1].url(),
        second_address.url() + "?quarantine=1ms",
    ];

    // Connecting would reject the duplicate, so it is unreachable at first.
    second_address.refuse_connections();
    let keeper = Keeper::connect(&format!("quorum:{}", nodes.join(" "))).await.unwrap();
    let mutex = keeper.mutex("a");
    mutex.lock().await.unwrap().unlock().await.unwrap();

    // Now only the two addresses of one server could form a majority.
    second_address.accept_connections();
    redis.servers[0].kill();

    wait_until("the second address to be met", SOON, async || {
        let error = mutex.try_lock().await.unwrap_err();
        let Error::NoQuorum { nodes, .. } = &error else {
            panic!("{error:?}")
        };
        match &nodes[2].outcome {
            NodeOutcome::Refused(_, reported) if reported.contains("same server") => Ok(()),
            _ => Err(error.to_string()),
        }
    })
    .await;
}

#[test(stores, multi_thread)]
async fn credentials_and_the_database_apply_to_all_nodes() {
    let servers: Vec<_> = (0..3)
        .map(|_| {
            lockkeeper_testkit::RedisServer::builder()
                .password("canary-hunter2")
                .start()
        })
        .collect();
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let url = |password: &str| format!("quorum://:{password}@{}/3?durable=true", hosts.join(","));

    let keeper = Keeper::connect(&url("canary-hunter2")).await.unwrap();
    let _guard = keeper.mutex("a").lock().await.unwrap();
    wait_until("records in database 3", SOON, async || {
        let mut count = 0;
        for server in &servers {
            let info: String = server.query(cmd("INFO").arg("keyspace")).await;
            // The lock, the clock key and the process record.
            count += usize::from(info.contains("db3:keys=3"));
        }
        count == 3
    })
    .await;

    // With a wrong password, a majority refuses, and the error shows no password.
    let error = Keeper::connect(&url("canary-wrong")).await.unwrap_err();
    let shown = format!("{error} {error:?}");
    assert!(!shown.contains("canary"), "{shown}");

    let Error::NoQuorum { nodes, .. } = error else {
        panic!("{error:?}")
    };
    let denied = |outcome: &NodeOutcome| matches!(outcome, NodeOutcome::Refused(lockkeeper::Refusal::Permission, _));
    assert!(
        nodes.iter().filter(|node| denied(&node.outcome)).count() >= 2,
        "{nodes:?}"
    );
}

#[test(wire, multi_thread)]
async fn connecting_needs_a_majority_and_no_more() {
    let redis = ProxiedRedis::quorum(3, lockkeeper::Layout::Redisson);
    redis.servers[1].kill();

    let keeper = Keeper::connect(&redis.url()).await.unwrap();
    let guard = soon("a majority", keeper.mutex("a").lock()).await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    redis.servers[2].kill();
    assert_unreachable(&soon("an answer", Keeper::connect(&redis.url())).await.unwrap_err());
}
