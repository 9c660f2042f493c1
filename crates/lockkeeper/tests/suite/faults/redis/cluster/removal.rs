//! A node that was taken out of the cluster, and still answers.

use lockkeeper::{Keeper, Lease, Unlocked};
use redis::cmd;

use super::{name_on, soon, tolerant_cluster};
use crate::fixture::HOUR;

#[test(stores, multi_thread)]
async fn holds_survive_the_removal_of_the_only_node_in_the_url() {
    let cluster = tolerant_cluster(2).await;
    let url = format!("redis+cluster://{}", cluster.master(0).address());
    let keeper = Keeper::connect(&url).await.unwrap();
    let mut guards = Vec::new();
    for shard in 0..2 {
        let mutex = keeper.mutex(name_on(&cluster, shard).await);
        guards.push(mutex.lease(Lease::fixed(HOUR)).lock().await.unwrap());
    }

    // The second master inherits all slots and keys.
    cluster.remove_master(0, 1).await;
    // Pausing it for 500 ms makes the removed node the first to return its slot map, which is empty.
    let () = cluster.master(1).query(cmd("CLIENT").arg("PAUSE").arg(500)).await;

    for guard in guards {
        guard.extend(HOUR * 2).await.unwrap();
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    }
    drop(soon("a new lock", keeper.mutex("new").lock()).await.unwrap());

    // A new keeper needs a node that is still a member.
    let error = Keeper::connect(&url).await.unwrap_err();
    assert!(error.to_string().contains("knows no slots"), "{error}");
    let newcomer = Keeper::connect(&cluster.url()).await.unwrap();
    drop(soon("a lock", newcomer.mutex("newer").lock()).await.unwrap());
}
