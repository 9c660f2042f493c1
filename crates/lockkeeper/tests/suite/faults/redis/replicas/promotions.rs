//! Forced failovers during which the sentinels show an incomplete picture of the new master.

use std::time::Duration;

use lockkeeper::Keeper;
use lockkeeper_testkit::one_replica::{
    Deployment, Servers, SilentReplica, url_of_sentinels, wait_for_replication_info,
};
use lockkeeper_testkit::replicated::{MASTER_NAME, set_info_period};
use lockkeeper_testkit::{RedisFeature, ReplicatedGroup, wait_until};
use redis::cmd;
use tokio::time::sleep;

use super::Setting;
use super::callers::Callers;
use crate::fixture::sentinel::{shown_instances, shown_master, wait_until_shown_as_down};
use crate::fixture::{HOUR, LONG_TIMEOUT, SOON, ms};

/// Removes the replica from the replies to `SENTINEL REPLICAS`. The sentinels can still promote it.
async fn hide_replica(servers: &Servers) {
    servers.replica().set_config("replica-announced", "no").await;
    for sentinel in servers.sentinels() {
        let is_hidden = async || shown_instances(sentinel, "REPLICAS").await.is_empty();
        wait_until("a hidden replica", LONG_TIMEOUT, is_hidden).await;
    }
}

/// Until the leader's news arrives, the listed sentinels show a healthy master without any replica.
#[test(long, multi_thread)]
async fn the_promotion_of_a_hidden_replica_by_an_unlisted_sentinel_loses_nothing() {
    RedisFeature::HiddenReplicas.require();
    let servers = Servers::start(Deployment::Sentinel, SilentReplica::StaysListed).await;
    let (leader, listed) = servers.sentinels().split_first().unwrap();
    let url = url_of_sentinels(listed);
    hide_replica(&servers).await;
    let mut active = Callers::new(&url, Setting::Default);
    active.wait_until_served().await;

    // The leader then asks the replica for `INFO` as the failover begins, and sees the promotion a second later.
    set_info_period(leader, HOUR).await;
    active.call_until(sleep(ms(1_200))).await;
    let () = leader.query(cmd("SENTINEL").arg("FAILOVER").arg(MASTER_NAME)).await;
    let promotion = wait_for_replication_info(servers.master(), "connected_slaves:0");
    active.call_until(promotion).await;

    let mut new = Callers::new(&url, Setting::Default);
    let news = async {
        for sentinel in listed {
            let port = servers.replica().address().port().to_string();
            wait_until("the news", LONG_TIMEOUT, async || {
                shown_master(sentinel).await["port"] == port
            })
            .await;
        }
    };
    active.call_until(new.call_until(news)).await;
    tokio::join!(active.wait_until_served(), new.wait_until_served());

    new.assert_outcome(&servers.replica().url()).await;
    active.assert_outcome(&servers.replica().url()).await;
}

/// A sentinel forgets the master's `runid` in a failover, and learns the new one only from its next `INFO`.
///
/// Each pod has a node and a sentinel. One that restarts gets a new address, and leaves a dead replica behind.
#[test(long, multi_thread)]
async fn locks_go_on_while_the_sentinels_show_the_new_master_without_a_runid() {
    RedisFeature::SentinelPeriods.require();
    let group = ReplicatedGroup::builder()
        .replicas(4)
        .down_after(Duration::from_secs(5));
    let group = group.start().await;
    let (leader, others) = group.sentinels().split_first().unwrap();
    let former_addresses = &group.nodes()[3..];
    for node in former_addresses {
        node.kill();
    }
    wait_until_shown_as_down(group.sentinels(), "REPLICAS", former_addresses.len()).await;
    let keeper = Keeper::connect(&group.url()).await.unwrap();
    let lock_once = async || keeper.mutex("name").max_wait(SOON).lock().await?.unlock().await;
    lock_once().await.unwrap();

    for sentinel in group.sentinels() {
        set_info_period(sentinel, HOUR).await;
    }
    let promoted = group.fail_over().await;
    wait_for_replication_info(&group.nodes()[promoted], "state=online").await;
    group.nodes()[0].kill();
    leader.kill();

    let outcome = lock_once().await;

    for sentinel in others {
        assert_eq!(shown_master(sentinel).await["runid"], "", "the fault has ended early");
    }
    outcome.unwrap();
}
