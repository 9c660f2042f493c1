//! The signal connection on a cluster, where the versions of the driver treat `SUNSUBSCRIBE` differently.

use lockkeeper::{Keeper, Lease, MutexGuard};
use lockkeeper_testkit::{RedisCluster, RedisFeature, RedisServer, wait_until};
use redis::cmd;
use tokio::task::JoinHandle;

use super::{SOON, keeper, name_on, soon, tolerant_cluster};
use crate::fixture::{HOUR, spawn};

/// A held mutex, for which another keeper waits.
struct Wait {
    guard: MutexGuard,
    waiter: JoinHandle<MutexGuard>,
}

impl Wait {
    async fn begin(cluster: &RedisCluster, waiting: &Keeper, name: &str) -> Self {
        let holding = keeper(cluster).await;
        let guard = holding.mutex(name).lease(Lease::fixed(HOUR)).lock().await.unwrap();

        let mutex = waiting.mutex(name);
        let waiter = spawn(async move { mutex.lock().await.unwrap() });
        Self { guard, waiter }
    }

    /// Unlocks, and waits until the waiter has had its turn.
    async fn end(self) {
        self.guard.unlock().await.unwrap();
        let guard = soon("the waiter", self.waiter).await.unwrap();
        guard.unlock().await.unwrap();
    }
}

/// The id of a connection that has subscriptions.
async fn subscriber(node: &RedisServer) -> Option<String> {
    let list: String = node.query(cmd("CLIENT").arg(("LIST", "TYPE", "pubsub"))).await;
    list.split_whitespace().next().map(str::to_owned)
}

async fn wait_for_subscriber(node: &RedisServer) -> String {
    wait_until("a subscriber", SOON, async || subscriber(node).await.ok_or(())).await
}

async fn wait_for_no_subscriber(node: &RedisServer) {
    wait_until("no subscriber", SOON, async || subscriber(node).await.is_none()).await;
}

/// Waits for three mutexes in turn, and returns the distinct signal connections that served the waits.
async fn connections_of_three_waits(cluster: &RedisCluster, waiting: &Keeper) -> Vec<String> {
    let mut connections = Vec::new();
    for name in ["a", "b", "c"] {
        let wait = Wait::begin(cluster, waiting, name).await;
        connections.push(wait_for_subscriber(cluster.master(0)).await);

        wait.end().await;
        wait_for_no_subscriber(cluster.master(0)).await;
    }

    connections.dedup();
    connections
}

/// A keeper whose user may run every command but `command`.
async fn keeper_without(command: &str, cluster: &RedisCluster) -> Keeper {
    RedisFeature::ShardedChannels.require();
    let rules = ("on", ">hunter2", "~*", "&*", "+@all", format!("-{command}"));
    let () = cluster.master(0).query(cmd("ACL").arg(("SETUSER", "app", rules))).await;

    let url = cluster.url().replace("://", "://app:hunter2@");
    Keeper::connect(&url).await.unwrap()
}

#[test(wire, multi_thread)]
async fn a_keeper_keeps_its_first_signal_connection() {
    let cluster = tolerant_cluster(1).await;
    let waiting = keeper(&cluster).await;

    let connections = connections_of_three_waits(&cluster, &waiting).await;

    // A stall of the machine can make the connection time out.
    assert_in_time!(connections.len() == 1, "{connections:?}");
}

#[test(stores, multi_thread)]
async fn a_keeper_that_may_not_ping_keeps_its_first_signal_connection() {
    let cluster = tolerant_cluster(1).await;
    let node = cluster.master(0);
    let waiting = keeper_without("ping", &cluster).await;

    // A keeper pings a silent signal connection once a second. This wait lasts until a ping was refused.
    let long_wait = Wait::begin(&cluster, &waiting, "long").await;
    let first = wait_for_subscriber(node).await;
    wait_until("a refused heartbeat", SOON, async || {
        node.command_stats()
            .await
            .get("ping")
            .is_some_and(|pings| pings.rejected > 0)
    })
    .await;
    long_wait.end().await;
    wait_for_no_subscriber(node).await;

    let connections = connections_of_three_waits(&cluster, &waiting).await;

    assert_in_time!(connections == [&*first], "{first}, then {connections:?}");
}

#[test(stores, multi_thread)]
async fn a_keeper_that_may_not_unsubscribe_closes_the_connection_instead() {
    let cluster = tolerant_cluster(1).await;
    let waiting = keeper_without("sunsubscribe", &cluster).await;

    let connections = connections_of_three_waits(&cluster, &waiting).await;

    assert_eq!(connections.len(), 3, "{connections:?}");
}

/// The old master ends the subscription by itself, with a push that looks like a confirmation.
#[test(stores, multi_thread)]
async fn a_slot_that_moves_takes_only_its_own_subscriptions_along() {
    RedisFeature::ShardedChannels.require();
    let cluster = tolerant_cluster(2).await;
    let waiting = keeper(&cluster).await;
    let moving_name = name_on(&cluster, 0).await;
    let slot = cluster.slot(&moving_name).await;
    let staying_name = "b"; // It is on the first master too, in another slot.

    let moving = Wait::begin(&cluster, &waiting, &moving_name).await;
    let staying = Wait::begin(&cluster, &waiting, staying_name).await;
    wait_for_channel(&cluster, 0, &moving_name).await;
    wait_for_channel(&cluster, 0, staying_name).await;
    let first = subscriber(cluster.master(0)).await;

    cluster.begin_move(slot, cluster.master(0), cluster.master(1)).await;
    cluster.end_move(slot, cluster.master(0), cluster.master(1)).await;

    // The keeper replaces its signal connection to the old master, and subscribes to each name where it now is.
    wait_until("the end of the first connection", SOON, async || {
        subscriber(cluster.master(0)).await != first
    })
    .await;
    wait_for_channel(&cluster, 1, &moving_name).await;
    wait_for_channel(&cluster, 0, staying_name).await;

    moving.end().await;
    staying.end().await;
    for node in cluster.nodes() {
        wait_for_no_subscriber(node).await;
    }
}

async fn wait_for_channel(cluster: &RedisCluster, shard: usize, name: &str) {
    let channel = format!("redisson_lock__channel:{{{name}}}");
    wait_until("a subscription", SOON, async || {
        cluster.channels_of(shard).await.contains(&channel)
    })
    .await;
}
