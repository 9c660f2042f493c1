//! A master with replicas and sentinels: started, failed over, cut off.
//!
//! Nodes are known by their index. Node 0 is the first master, and by default nodes 1 and 2 are its replicas.

use std::time::Duration;

use lockkeeper_testkit::{ReplicatedGroup, wait_until};
use redis::cmd;

const SOON: Duration = Duration::from_secs(20);

async fn set(group: &ReplicatedGroup, node: usize, key: &str) {
    group.nodes()[node].query::<()>(cmd("SET").arg(key).arg(1)).await;
}

async fn has(group: &ReplicatedGroup, node: usize, key: &str) -> bool {
    group.ask(node, cmd("EXISTS").arg(key)).await == Some(true)
}

#[test(long)]
async fn a_killed_master_is_replaced_and_comes_back_as_a_replica() {
    let group = ReplicatedGroup::start().await;
    assert_eq!(group.named_master().await, Some(0));
    assert_eq!(group.masters_by_role().await, vec![0]);

    set(&group, 0, "a").await;
    for replica in [1, 2] {
        wait_until("the copy", SOON, async || has(&group, replica, "a").await).await;
    }

    group.nodes()[0].kill();
    let promoted = group.wait_for_master_other_than(0).await;
    wait_until("the data", SOON, async || has(&group, promoted, "a").await).await;

    group.nodes()[0].restart_empty();
    group.wait_until_replicating().await;
    wait_until("one master", SOON, async || {
        let masters = group.masters_by_role().await;
        if masters == [promoted] {
            Ok(())
        } else {
            Err((masters, group.named_master().await, promoted))
        }
    })
    .await;
    wait_until("what the new master has", SOON, async || has(&group, 0, "a").await).await;
}

#[test(long)]
async fn a_failover_can_be_forced() {
    let group = ReplicatedGroup::builder()
        .replicas(1)
        .password("inside")
        .sentinel_password("outside")
        .start()
        .await;

    assert_eq!(group.fail_over().await, 1);
    group.wait_until_replicating().await;
    wait_until("one master", SOON, async || group.masters_by_role().await == [1]).await;
}

#[test(stores)]
async fn a_cut_link_lets_nothing_through_until_it_is_restored() {
    let group = ReplicatedGroup::builder().sentinels(0).proxied_links().start().await;
    set(&group, 0, "before").await;
    wait_until("the copy", SOON, async || has(&group, 1, "before").await).await;

    group.cut_link(1);
    let mut connection = group.nodes()[0].connection().await;
    let mut pipeline = redis::pipe();
    pipeline.cmd("SET").arg("during").arg(1).ignore();
    // `WAIT` takes a number of replicas and a timeout in milliseconds. First give the connected replica ample time,
    // and then wait briefly for both. The last reply is the number of replicas that have the write.
    pipeline.cmd("WAIT").arg(1).arg(20_000).ignore();
    pipeline.cmd("WAIT").arg(2).arg(200);
    let (confirmed,): (u64,) = pipeline.query_async(&mut connection).await.unwrap();

    assert_eq!(confirmed, 1);
    assert!(!has(&group, 1, "during").await, "only one of the two has it");
    assert!(has(&group, 2, "during").await, "only one of the two has it");

    group.restore_link(1).await;
    wait_until("the copy", SOON, async || has(&group, 1, "during").await).await;
}
