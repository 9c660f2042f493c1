//! Diagnoses of a cluster. The first of a report is that of the whole, and one for each master follows.

use std::time::Duration;

use lockkeeper_testkit::{RedisCluster, RedisServer, wait_until};

use super::*;

async fn all(url: &str) -> Vec<Diagnosis> {
    diagnoses(url).await.unwrap()
}

#[test(stores)]
async fn a_cluster_is_checked_as_a_whole_and_master_by_master() {
    let cluster = RedisCluster::start(3, true).await;
    // No node may count as failed before the test kills a master.
    for node in cluster.nodes() {
        let _: () = node.query(&set("cluster-node-timeout", "60000")).await;
    }

    // One node is enough to find the others, and it may be a replica.
    let replica = cluster.replica(0).address();
    for url in [cluster.url(), format!("redis+cluster://{replica}")] {
        let report = all(&url).await;
        assert_eq!(report.len(), 4, "the whole, and each master");
        assert_eq!(report[0].guarantee.unwrap().deployment, "a cluster");
        assert_eq!(ids(&report[0]), Vec::<&str>::new(), "{report:?}");
        for node in &report[1..] {
            assert_eq!(node.guarantee.unwrap().id, "P6");
            assert_eq!(severity(node, "unconfirmed-replicas"), Some(Severity::Warning));
            assert_eq!(severity(node, "replica"), None, "{node:?}");
        }
    }

    // With `replicas=1`, the guarantee is that of confirmed grants.
    let report = all(&format!("{}?replicas=1", cluster.url())).await;
    assert!(
        report[0].guarantee.unwrap().deployment.contains("confirm"),
        "{report:?}"
    );

    // With this setting, one failed shard stops the others.
    let _: () = cluster
        .master(1)
        .query(&set("cluster-require-full-coverage", "yes"))
        .await;
    assert_eq!(
        severity(&all(&cluster.url()).await[0], "all-or-none"),
        Some(Severity::Warning)
    );

    // A whole shard fails: first its replica, and then its master, which is the URL's first seed.
    cluster.replica(0).kill();
    wait_until("a master without a replica", Duration::from_secs(20), async || {
        let report = all(&cluster.url()).await;
        match severity(&report[0], "masters-without-replica") {
            Some(Severity::Warning) => Ok(()),
            _ => Err(report),
        }
    })
    .await;

    cluster.master(0).kill();
    for survivor in [cluster.master(1), cluster.master(2)] {
        let _: () = survivor.query(&set("cluster-node-timeout", "1000")).await;
    }
    let report = all(&cluster.url()).await;
    assert_eq!(
        severity(&report[0], "nodes-silent"),
        Some(Severity::Warning),
        "{report:?}"
    );
    let dead = cluster.master(0).address().to_string();
    let dead = report.iter().find(|one| one.server == dead).unwrap();
    assert_eq!(severity(dead, "master-unreachable"), Some(Severity::Serious));

    // Once the survivors count that master as failed, the cluster is down.
    wait_until(
        "a cluster that is down for one master",
        Duration::from_secs(20),
        async || {
            let report = all(&cluster.url()).await;
            match severity(&report[0], "cluster-down") {
                Some(Severity::Serious) => Ok(()),
                _ => Err(report),
            }
        },
    )
    .await;

    // With no node left, there is no report.
    cluster.nodes().for_each(RedisServer::kill);
    assert!(diagnoses(&cluster.url()).await.unwrap_err().is_unreachable());
}

#[test(stores)]
async fn slots_without_a_master_are_reported() {
    let cluster = RedisCluster::start(1, false).await;
    let report = all(&cluster.url()).await;
    assert_eq!(severity(&report[0], "slots-without-master"), None, "{report:?}");

    let _: () = cluster
        .master(0)
        .query(redis::cmd("CLUSTER").arg("DELSLOTS").arg(7))
        .await;
    let report = all(&cluster.url()).await;
    assert_eq!(
        severity(&report[0], "slots-without-master"),
        Some(Severity::Serious),
        "{report:?}"
    );
}
