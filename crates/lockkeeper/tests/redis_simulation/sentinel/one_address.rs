//! The URL has one address that leads to several sentinels, as a Kubernetes Service does.

use lockkeeper::{Lease, MutexGuard};
use lockkeeper_redis_model::{Cut, Entrance, Fault, NodeId};
use tokio::time::sleep;

use super::{SENTINELS, subscribed_keeper, wait_for_question};
use crate::fixture::{Client, MASTER, REPLICA, SOON, Setup, Site, cut, ms, secs, soon, wait_until};

/// The sentinel that misses the failover.
const STALE: NodeId = SENTINELS[0];

/// The other two, which are a majority.
const INFORMED: [NodeId; 2] = [SENTINELS[1], SENTINELS[2]];

/// Cuts the master and one sentinel off, and waits until the others have promoted the replica. Keepers reach all.
async fn fail_over_in_partition(site: &Site) {
    site.begin(cut(Cut::Drop, &[MASTER, STALE], &[REPLICA, INFORMED[0], INFORMED[1]]));
    wait_until("the failover", || site.master_for("") == REPLICA).await;
    // Both sentinels of the majority have switched by then.
    sleep(secs(3)).await;
}

/// A site after [`fail_over_in_partition`], and a lock `held` on the true master. The old one would grant it again.
async fn partitioned() -> (Site, MutexGuard) {
    let site = Site::new(Setup::SentinelService, 1);
    fail_over_in_partition(&site).await;

    site.point_service(INFORMED[0]);
    let held = unconfirming_keeper(&site).await.mutex("held").lock().await.unwrap();
    (site, held)
}

/// A keeper that does not wait for replicas, so only its choice of a sentinel keeps it from the old master.
async fn unconfirming_keeper(site: &Site) -> Client {
    let client = site.connect("replicas=0").await.unwrap();
    wait_for_question(site, &client).await;
    client
}

#[test(paused)]
async fn a_keeper_leaves_a_sentinel_that_has_missed_the_failover_of_a_master_that_hangs() {
    let site = Site::new(Setup::SentinelService, 1);
    site.point_service(STALE);
    let client = subscribed_keeper(&site).await;
    let held = client.mutex("held").lease(Lease::renewed(secs(3_600)));
    let guard = held.lock().await.unwrap();
    fail_over_in_partition(&site).await;

    site.begin(Fault::Frozen(MASTER));
    site.point_service(INFORMED[0]);

    let free = client.mutex("free");
    soon("a grant", async { while free.try_lock().await.is_err() {} }).await;
    guard.unlock().await.unwrap();

    // Another subscription could lead back to the stale sentinel.
    let subscriptions = site.count(&client, "SUBSCRIBE");
    wait_for_question(&site, &client).await;
    assert_eq!(site.count(&client, "SUBSCRIBE"), subscriptions);
}

#[test(paused)]
async fn a_keeper_leaves_a_cut_off_sentinel_although_its_master_works() {
    let (site, _held) = partitioned().await;
    site.point_service(STALE);
    let held = unconfirming_keeper(&site).await.mutex("held");
    assert!(!held.is_locked().await.unwrap(), "it begins on the old master");

    site.point_service(INFORMED[0]);

    let moving = async {
        while !held.is_locked().await.unwrap_or(false) {
            sleep(ms(100)).await;
        }
    };
    soon("the true master", moving).await;
}

#[test(paused)]
async fn a_keeper_that_has_lost_its_sentinel_does_not_return_to_the_old_master() {
    let (site, _held) = partitioned().await;
    let client = unconfirming_keeper(&site).await;
    let attempts = || site.attempts(&client, Entrance::SentinelService);
    let before = attempts();

    site.point_service(STALE);
    site.kill_clients(INFORMED[0]);
    wait_until("two attempts", || attempts() >= before + 2).await;
    site.kill_clients(REPLICA);

    let second = client.mutex("held").max_wait(ms(500)).lock().await;
    drop(second.expect_err("two holders"));

    site.point_service(INFORMED[0]);
    drop(client.mutex("free").max_wait(SOON).lock().await.unwrap());
    let scripts_on_old_master = site.count_since(ms(0), |request| request.node == MASTER && request.is("EVALSHA"));
    assert_eq!(scripts_on_old_master, 0);
}

#[test(paused)]
async fn a_keeper_that_has_missed_the_failover_follows_the_last_sentinel() {
    let site = Site::new(Setup::SentinelService, 1);
    site.point_service(STALE);
    let client = unconfirming_keeper(&site).await;
    fail_over_in_partition(&site).await;

    // The survivor notices that it has no quorum.
    site.crash(INFORMED[1]);
    sleep(site.deployment.down_after + secs(2)).await;
    site.crash(MASTER);
    site.crash(STALE);
    site.point_service(INFORMED[0]);

    drop(client.mutex("free").max_wait(SOON).lock().await.unwrap());
}
