//! The URL has one address that leads to several sentinels, as a Kubernetes Service does.

use lockkeeper::{Lease, MutexGuard};
use lockkeeper_redis_model::{Cut, Entrance, Fault, NodeId};
use tokio::time::sleep;

use super::{SENTINELS, subscribed_keeper, wait_for_question};
use crate::fixture::{Client, MASTER, Model, REPLICA, SOON, Setup, cut, ms, secs, soon, wait_until};

/// The sentinel that misses the failover.
const STALE: NodeId = SENTINELS[0];

/// The other two, which are a majority.
const INFORMED: [NodeId; 2] = [SENTINELS[1], SENTINELS[2]];

/// Cuts the master and one sentinel off, and waits until the others have promoted the replica. Keepers reach all.
async fn fail_over_in_partition(model: &Model) {
    model.begin(cut(Cut::Drop, &[MASTER, STALE], &[REPLICA, INFORMED[0], INFORMED[1]]));
    wait_until("the failover", || model.master_for("") == REPLICA).await;
    // Both sentinels of the majority have switched by then.
    sleep(secs(3)).await;
}

/// A model after [`fail_over_in_partition`], and a lock `held` on the true master. The old one would grant it again.
async fn partitioned() -> (Model, MutexGuard) {
    let model = Model::new(Setup::SentinelService, 1);
    fail_over_in_partition(&model).await;

    model.point_service(INFORMED[0]);
    let held = unconfirming_keeper(&model).await.mutex("held").lock().await.unwrap();
    (model, held)
}

/// A keeper that does not wait for replicas, so only its choice of a sentinel keeps it from the old master.
async fn unconfirming_keeper(model: &Model) -> Client {
    let client = model.connect("replicas=0").await.unwrap();
    wait_for_question(model, &client).await;
    client
}

#[test(paused)]
async fn a_keeper_leaves_a_sentinel_that_has_missed_the_failover_of_a_master_that_hangs() {
    let model = Model::new(Setup::SentinelService, 1);
    model.point_service(STALE);
    let client = subscribed_keeper(&model).await;
    let held = client.mutex("held").lease(Lease::renewed(secs(3_600)));
    let guard = held.lock().await.unwrap();
    fail_over_in_partition(&model).await;

    model.begin(Fault::Frozen(MASTER));
    model.point_service(INFORMED[0]);

    let free = client.mutex("free");
    soon("a grant", async { while free.try_lock().await.is_err() {} }).await;
    guard.unlock().await.unwrap();

    // Another subscription could lead back to the stale sentinel.
    let subscriptions = model.count(&client, "SUBSCRIBE");
    wait_for_question(&model, &client).await;
    assert_eq!(model.count(&client, "SUBSCRIBE"), subscriptions);
}

#[test(paused)]
async fn a_keeper_leaves_a_cut_off_sentinel_although_its_master_works() {
    let (model, _held) = partitioned().await;
    model.point_service(STALE);
    let held = unconfirming_keeper(&model).await.mutex("held");
    assert!(!held.is_locked().await.unwrap(), "it begins on the old master");

    model.point_service(INFORMED[0]);

    let moving = async {
        while !held.is_locked().await.unwrap_or(false) {
            sleep(ms(100)).await;
        }
    };
    soon("the true master", moving).await;
}

#[test(paused)]
async fn a_keeper_that_has_lost_its_sentinel_does_not_return_to_the_old_master() {
    let (model, _held) = partitioned().await;
    let client = unconfirming_keeper(&model).await;
    let attempts = || model.attempts(&client, Entrance::SentinelService);
    let before = attempts();

    model.point_service(STALE);
    model.kill_clients(INFORMED[0]);
    wait_until("two attempts", || attempts() >= before + 2).await;
    model.kill_clients(REPLICA);

    let second = client.mutex("held").max_wait(ms(500)).lock().await;
    drop(second.expect_err("two holders"));

    model.point_service(INFORMED[0]);
    drop(client.mutex("free").max_wait(SOON).lock().await.unwrap());
    let scripts_on_old_master = model.count_since(ms(0), |request| request.node == MASTER && request.is("EVALSHA"));
    assert_eq!(scripts_on_old_master, 0);
}

#[test(paused)]
async fn a_keeper_that_has_missed_the_failover_follows_the_last_sentinel() {
    let model = Model::new(Setup::SentinelService, 1);
    model.point_service(STALE);
    let client = unconfirming_keeper(&model).await;
    fail_over_in_partition(&model).await;

    // The survivor notices that it has no quorum.
    model.crash(INFORMED[1]);
    sleep(model.deployment.down_after + secs(2)).await;
    model.crash(MASTER);
    model.crash(STALE);
    model.point_service(INFORMED[0]);

    drop(client.mutex("free").max_wait(SOON).lock().await.unwrap());
}
