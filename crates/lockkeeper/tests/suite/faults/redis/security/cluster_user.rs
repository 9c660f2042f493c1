//! The permissions that a cluster needs in addition to those of the objects.

use std::time::Duration;

use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::{RedisCluster, RedisFeature, wait_until};
use redis::cmd;
use tokio::task::JoinHandle;

use crate::fixture::spawn;

const SOON: Duration = Duration::from_secs(20);

/// These replace `cluster`, `pubsub`, `publish`, `subscribe` and `unsubscribe`.
///
/// `confirming_user.rs` covers `cluster|nodes`, which a keeper sends only while a replica is missing.
const NEEDED: [&str; 8] = [
    "cluster|slots",
    "cluster|myid",
    "cluster|replicas",
    "pubsub|shardnumsub",
    "asking",
    "spublish",
    "ssubscribe",
    "sunsubscribe",
];

async fn set_user(cluster: &RedisCluster, missing: Option<&str>) {
    let mut command = cmd("ACL");
    command.arg(&["SETUSER", "app", "reset", "on", ">hunter2", "~*", "&*", "+@all"]);
    command.arg(&["-cluster", "-pubsub", "-publish", "-subscribe", "-unsubscribe"]);
    for needed in NEEDED {
        let sign = if missing == Some(needed) { '-' } else { '+' };
        command.arg(format!("{sign}{needed}"));
    }

    for node in cluster.nodes() {
        let _: () = node.query(&command).await;
        let _: () = node.query(cmd("ACL").arg("LOG").arg("RESET")).await;
    }
}

/// The commands that were refused anywhere.
async fn refused(cluster: &RedisCluster) -> Vec<String> {
    let mut refused = Vec::new();
    for node in cluster.nodes() {
        let log: Vec<std::collections::HashMap<String, redis::Value>> = node.query(cmd("ACL").arg("LOG")).await;
        let objects = log.into_iter().filter_map(|mut entry| entry.remove("object"));
        refused.extend(objects.filter_map(|object| redis::from_redis_value::<String>(object).ok()));
    }
    refused
}

/// Waits until the waiter for "job" has subscribed or finished, or until any command was refused.
async fn wait_for_listener<T>(cluster: &RedisCluster, waiter: &JoinHandle<T>) {
    let channel = "redisson_lock__channel:{job}";
    wait_until("a listener", SOON, async || {
        let mut is_reached = waiter.is_finished();
        for node in cluster.nodes() {
            let (_, subscribers): (String, u64) = node.query(cmd("PUBSUB").arg("SHARDNUMSUB").arg(channel)).await;
            is_reached |= subscribers > 0;
        }
        is_reached |= !refused(cluster).await.is_empty();
        is_reached
    })
    .await;
}

/// Waits for one lock, then acquires another during a slot migration.
async fn use_every_permission(cluster: &RedisCluster) -> Result<(), Error> {
    let url = cluster.url().replace("://", "://app:hunter2@");
    let holder = Keeper::connect(&url).await?;
    let waiting = Keeper::connect(&url).await?;
    let wait = Duration::from_secs(3);

    let guard = holder.mutex("job").max_wait(wait).lock().await?;
    let next = spawn(async move { waiting.mutex("job").max_wait(wait).lock().await });
    wait_for_listener(cluster, &next).await;

    guard.unlock().await?;
    next.await.expect("no panic")?.unlock().await?;

    let slot = cluster.slot("moving").await;
    let shard = cluster.first_master_of(slot);
    let from = cluster.master(shard);
    let to = cluster.master(1 - shard);
    cluster.begin_move(slot, from, to).await;

    // Both nodes may refuse the script until the migration ends, because some of its keys do not exist.
    let moved = holder.mutex("moving").max_wait(Duration::from_millis(300)).lock().await;
    drop(moved);

    for node in [from, to] {
        let _: () = node.query(cmd("CLUSTER").arg("SETSLOT").arg(slot).arg("STABLE")).await;
    }
    Ok(())
}

#[test(long, multi_thread)]
async fn each_permission_for_a_cluster_is_needed() {
    RedisFeature::SubcommandRules.require();
    let cluster = RedisCluster::start(2, false).await;

    set_user(&cluster, None).await;
    use_every_permission(&cluster).await.unwrap();
    assert_eq!(refused(&cluster).await, Vec::<String>::new());

    for missing in NEEDED {
        set_user(&cluster, Some(missing)).await;
        // Without some of these permissions the calls succeed, only more slowly.
        let outcome = use_every_permission(&cluster).await;
        wait_until("a refusal", SOON, async || {
            let refused = refused(&cluster).await;
            if refused.iter().any(|command| command == missing) {
                Ok(())
            } else {
                Err((missing, refused, &outcome))
            }
        })
        .await;
    }
}
