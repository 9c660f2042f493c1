//! A cluster comes up, moves slots and fails over.

use lockkeeper_testkit::RedisCluster;
use redis::cmd;

#[test(long, multi_thread)]
async fn a_cluster_serves_each_slot_by_its_master_and_fails_over() {
    // Three masters, each with a replica.
    let cluster = RedisCluster::start(3, true).await;
    let slot = cluster.slot("a").await;
    let index = cluster.first_master_of(slot);
    let _: String = cluster.master(index).query(cmd("SET").arg("a").arg(1)).await;

    cluster.fail_over(index).await;

    let value: i64 = cluster.replica(index).query(cmd("GET").arg("a")).await;
    assert_eq!(value, 1);
}

#[test(stores, multi_thread)]
async fn a_slot_moves_with_its_keys() {
    // Three masters without replicas. The slot moves from its master to the next one.
    let cluster = RedisCluster::start(3, false).await;
    let slot = cluster.slot("a").await;
    let index = cluster.first_master_of(slot);
    let from = cluster.master(index);
    let to = cluster.master((index + 1) % 3);
    let _: String = from.query(cmd("SET").arg("a").arg(1)).await;

    cluster.begin_move(slot, from, to).await;
    cluster.end_move(slot, from, to).await;

    let value: i64 = to.query(cmd("GET").arg("a")).await;
    assert_eq!(value, 1);
}
