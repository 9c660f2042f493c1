//! TLS on a real cluster. Every node is reached only over TLS, under the name that it announces.

use lockkeeper_testkit::{Certificates, Need, RedisCluster, RedisFeature, ServerBuilder, needs, wait_until};
use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, Lease, Unlocked};

use super::assert_encrypted;
use crate::faults::redis::cluster::{exists, name_on};
use crate::fixture::clock::SteeredClock;
use crate::fixture::{HOUR, spawn};

/// The timeout for a hung test. It allows for a failover of several seconds.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

/// Three masters that require client certificates, and whose own certificate is for `name`.
async fn start(
    name: &str,
    with_replicas: bool,
    options: fn(ServerBuilder) -> ServerBuilder,
) -> (RedisCluster, Certificates) {
    let tls = Certificates::new(&[name]);
    // A slow handshake must not cause a failover.
    let tolerant = |node: ServerBuilder| node.config("cluster-node-timeout", "10000");
    let options = |node| options(tolerant(node).tls_cluster(&tls.server, &tls.authority));
    (RedisCluster::start_with(3, with_replicas, options).await, tls)
}

fn url_of(cluster: &RedisCluster, tls: &Certificates, host: &str) -> String {
    format!("{}?{}", cluster.tls_url(host), tls.parameters())
}

/// Takes and frees a lock on every shard.
async fn use_every_shard(cluster: &RedisCluster, keeper: &Keeper) {
    for index in 0..3 {
        let name = name_on(cluster, index).await;
        let guard = keeper.mutex(&name).max_wait(LONG_TIMEOUT).lock().await.unwrap();
        assert!(
            exists(cluster.master(index), &name).await,
            "{name} is on master {index}"
        );
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    }
}

#[test(stores, multi_thread)]
async fn locks_of_every_shard_are_held_waited_for_and_renewed_over_tls() {
    needs!(Need::Tls);
    let (cluster, tls) = start("127.0.0.1", false, |node| node).await;
    let url = url_of(&cluster, &tls, "127.0.0.1");
    let clock = SteeredClock::running();
    let first = Keeper::builder().clock(clock.clone()).connect(&url).await.unwrap();
    let second = Keeper::connect(&url).await.unwrap();

    let mut held = Vec::new();
    for index in 0..3 {
        let name = name_on(&cluster, index).await;
        let lease = Lease::renewed(HOUR);
        let guard = first.mutex(&name).lease(lease).lock().await.unwrap();
        let waiting = spawn({
            let mutex = second.mutex(&name).max_wait(LONG_TIMEOUT);
            async move { mutex.lock().await }
        });

        let channel = format!("redisson_lock__channel:{{{name}}}");
        wait_until("a subscription in the shard", LONG_TIMEOUT, async || {
            let reported = cluster.channels_of(index).await;
            if reported.contains(&channel) {
                Ok(())
            } else {
                Err(reported)
            }
        })
        .await;
        held.push((guard, waiting));
    }

    let shortest = || held.iter().map(|(guard, _)| guard.remaining()).min().unwrap();
    clock.wait_for_renewal(shortest).await;
    assert_encrypted(cluster.nodes()).await;

    for (guard, waiting) in held {
        guard.unlock().await.unwrap();
        waiting.await.unwrap().unwrap().unlock().await.unwrap();
    }
}

#[test(long, multi_thread)]
async fn slots_that_move_and_masters_that_change_are_followed_over_tls() {
    needs!(Need::Tls);
    let (cluster, tls) = start("127.0.0.1", true, |node| node).await;
    let keeper = Keeper::connect(&url_of(&cluster, &tls, "127.0.0.1")).await.unwrap();
    let name = name_on(&cluster, 0).await;
    let slot = cluster.slot(&name).await;
    let from = cluster.master(0);
    let to = cluster.master(1);

    // A hold follows its slot to another master.
    let guard = keeper.mutex(&name).lock().await.unwrap();
    cluster.begin_move(slot, from, to).await;
    cluster.end_move(slot, from, to).await;

    guard.extend(LONG_TIMEOUT).await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    // Another hold survives the failover of its master.
    let name = name_on(&cluster, 2).await;
    let lease = Lease::renewed(Duration::from_secs(4));
    let guard = keeper.mutex(&name).lease(lease).lock().await.unwrap();
    cluster.fail_over(2).await;
    // Longer than the lease: it is renewed on the new master.
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert_encrypted([cluster.master(1), cluster.replica(2)].into_iter()).await;
}

#[test(stores, multi_thread)]
async fn nodes_are_verified_by_announced_or_configured_names() {
    RedisFeature::ClusterHostNames.require();
    needs!(Need::Tls);
    let announced = |node: ServerBuilder| {
        node.config("cluster-announce-hostname", "localhost")
            .config("cluster-preferred-endpoint-type", "hostname")
    };

    // The certificate is not valid for 127.0.0.1, so the client must use the names from the slot map.
    let (cluster, tls) = start("localhost", false, announced).await;
    use_every_shard(
        &cluster,
        &Keeper::connect(&url_of(&cluster, &tls, "localhost")).await.unwrap(),
    )
    .await;

    // The nodes announce only addresses, so the URL must state the certificate's name.
    let (cluster, tls) = start("redis.internal", false, |node| node).await;
    let keeper = Keeper::connect(&(url_of(&cluster, &tls, "127.0.0.1") + "&tls-server-name=redis.internal"))
        .await
        .unwrap();
    use_every_shard(&cluster, &keeper).await;

    let url = url_of(&cluster, &tls, "127.0.0.1");
    let error = Keeper::connect(&url).await.unwrap_err();
    assert_matches!(&error, Error::Tls { fault, .. } if fault.to_string() == "wrong name");
}

#[test(stores, multi_thread)]
async fn an_untrusted_cluster_connection_fails_without_plain_text_fallback() {
    needs!(Need::Tls);
    let (cluster, tls) = start("127.0.0.1", false, |node| node).await;
    let url = cluster.tls_url("127.0.0.1");
    let ca = tls.authority.file().display();

    for (url, fault) in [
        (url.clone(), "unknown issuer"),
        (format!("{url}?tls-ca={ca}"), "client certificate"),
    ] {
        let error = Keeper::connect(&url).await.unwrap_err();
        assert_matches!(&error, Error::Tls { fault: found, .. } if found.to_string() == fault, "{url}");
    }

    // The URL asks for TLS on the plain ports, and then for plain text on the TLS ports.
    let plain_ports = format!("{}?{}", cluster.url().replacen("redis", "rediss", 1), tls.parameters());
    let error = Keeper::connect(&plain_ports).await.unwrap_err();
    assert!(error.to_string().contains("for plain text"), "{error}");

    let error = Keeper::connect(&url.replacen("rediss", "redis", 1)).await.unwrap_err();
    assert!(
        error.is_unreachable() && error.to_string().contains("rediss://"),
        "{error}"
    );

    // With the right files it works, even from one seed node.
    let url = format!(
        "rediss+cluster://{}?{}",
        cluster.master(1).tls_address(),
        tls.parameters()
    );
    let keeper = Keeper::connect(&url).await.unwrap();
    use_every_shard(&cluster, &keeper).await;
    assert_encrypted(cluster.nodes()).await;
}
