//! Diagnoses of a cluster. In a report, `report[0]` is about the whole cluster, and one for each master follows.

use std::time::Duration;

use lockkeeper_testkit::{RedisCluster, RedisServer, wait_until};

use super::*;

async fn report_on(url: &str) -> Vec<Diagnosis> {
    diagnoses(url).await.unwrap()
}

#[test(stores)]
async fn a_cluster_is_checked_as_a_whole_and_master_by_master() {
    let cluster = RedisCluster::start(3, true).await;
    // No node may count as failed before the test kills a master.
    for node in cluster.nodes() {
        let _: () = node.query(&set("cluster-node-timeout", "60000")).await;
    }

    assert_any_node_leads_to_all_masters(&cluster).await;
    assert_confirmed_grants_change_the_guarantee(&cluster).await;
    assert_required_full_coverage_is_reported(&cluster).await;

    // A whole shard fails: first its replica, and then its master, which is the URL's first seed.
    cluster.replica(0).kill();
    wait_for_finding(&cluster, "masters-without-replica", Severity::Warning).await;

    cluster.master(0).kill();
    // From now on, the survivors soon count that master as failed, and then the cluster is down.
    for survivor in [cluster.master(1), cluster.master(2)] {
        let _: () = survivor.query(&set("cluster-node-timeout", "1000")).await;
    }
    assert_dead_master_is_reported(&cluster, cluster.master(0)).await;
    wait_for_finding(&cluster, "cluster-down", Severity::Serious).await;

    // With no node left, there is no report.
    cluster.nodes().for_each(RedisServer::kill);
    assert!(diagnoses(&cluster.url()).await.unwrap_err().is_unreachable());
}

/// One node is enough to find the others, and it may be a replica.
async fn assert_any_node_leads_to_all_masters(cluster: &RedisCluster) {
    let replica = cluster.replica(0).address();
    for url in [cluster.url(), format!("redis+cluster://{replica}")] {
        let report = report_on(&format!("{url}?replicas=0")).await;
        assert_eq!(report.len(), 4, "the whole, and each master");
        assert_eq!(report[0].guarantee.unwrap().deployment, "a cluster");
        assert_eq!(ids(&report[0]), ["slow-failover"], "{report:?}");
        for node in &report[1..] {
            assert_eq!(node.guarantee.unwrap().id, "P6");
            assert_eq!(severity(node, "unconfirmed-replicas"), Some(Severity::Warning));
            assert_eq!(severity(node, "replica"), None, "{node:?}");
        }
    }
}

async fn assert_confirmed_grants_change_the_guarantee(cluster: &RedisCluster) {
    let report = report_on(&format!("{}?replicas=1", cluster.url())).await;
    assert!(
        report[0].guarantee.unwrap().deployment.contains("all confirm"),
        "{report:?}"
    );
}

/// With this setting, one failed shard stops the others.
async fn assert_required_full_coverage_is_reported(cluster: &RedisCluster) {
    let _: () = cluster
        .master(1)
        .query(&set("cluster-require-full-coverage", "yes"))
        .await;
    assert_eq!(
        severity(&report_on(&cluster.url()).await[0], "all-or-none"),
        Some(Severity::Warning)
    );
}

async fn assert_dead_master_is_reported(cluster: &RedisCluster, master: &RedisServer) {
    let report = report_on(&cluster.url()).await;
    assert_eq!(
        severity(&report[0], "nodes-silent"),
        Some(Severity::Warning),
        "{report:?}"
    );

    let address = master.address().to_string();
    let dead = report.iter().find(|node| node.server == address).unwrap();
    assert_eq!(severity(dead, "master-unreachable"), Some(Severity::Serious));
}

/// Waits until the diagnosis of the whole cluster has this finding.
async fn wait_for_finding(cluster: &RedisCluster, id: &str, expected: Severity) {
    wait_until(id, Duration::from_secs(20), async || {
        let report = report_on(&cluster.url()).await;
        if severity(&report[0], id) == Some(expected) {
            Ok(())
        } else {
            Err(report)
        }
    })
    .await;
}

#[test(stores)]
async fn slots_without_a_master_are_reported() {
    let cluster = RedisCluster::start(1, false).await;
    let report = report_on(&cluster.url()).await;
    assert_eq!(severity(&report[0], "slots-without-master"), None, "{report:?}");

    let _: () = cluster
        .master(0)
        .query(redis::cmd("CLUSTER").arg("DELSLOTS").arg(7))
        .await;
    let report = report_on(&cluster.url()).await;
    assert_eq!(
        severity(&report[0], "slots-without-master"),
        Some(Severity::Serious),
        "{report:?}"
    );
}

#[test(stores)]
async fn a_node_timeout_above_a_third_of_the_default_lease_is_reported() {
    let cluster = RedisCluster::start(1, false).await;

    for (timeout, expected) in [("15000", Some(Severity::Note)), ("10000", None)] {
        let _: () = cluster.master(0).query(&set("cluster-node-timeout", timeout)).await;

        let report = report_on(&cluster.url()).await;
        assert_eq!(severity(&report[0], "slow-failover"), expected, "{report:?}");
    }
}
