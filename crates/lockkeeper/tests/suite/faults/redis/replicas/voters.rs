//! The replica is missing, and the voters cannot vouch for the master. The error says what to do.

use std::time::Duration;

use lockkeeper::Keeper;
use lockkeeper_testkit::one_replica::{Deployment, Servers, SilentReplica, TAG, url_of_sentinels};
use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{RedisFeature, ReplicatedGroup, acl_rules, with_parameters};
use redis::cmd;

use super::callers::Callers;
use super::{PAUSE_ENDS_WITHIN, Setting};
use crate::fixture::sentinel::wait_until_shown_as_down;

/// The command with which a keeper polls the voters.
const fn poll_command(servers: &Servers) -> &'static str {
    match servers {
        Servers::Group(_) => "SENTINEL SENTINELS",
        Servers::Cluster(_) => "CLUSTER NODES",
    }
}

/// Adds a user who may send everything except the poll, and returns its URL.
pub(crate) async fn add_user_without_poll(servers: &Servers) -> String {
    let forbidden = poll_command(servers).replace(' ', "|");
    let (voters, url) = match servers {
        Servers::Group(group) => (
            group.sentinels().iter().collect(),
            with_parameters(&servers.url(), "sentinel-login=shop:hunter2"),
        ),
        Servers::Cluster(_) => (servers.all(), servers.url().replace("://", "://shop:hunter2@")),
    };

    let rules = format!("on >hunter2 ~* &* +@all -{forbidden}");
    for voter in voters {
        let () = voter
            .query(cmd("ACL").arg(("SETUSER", "shop", acl_rules(&rules))))
            .await;
    }
    url
}

async fn assert_try_fails_naming(keeper: &Keeper, text: &str) {
    let error = keeper.mutex(format!("{TAG}:tried")).try_lock().await.unwrap_err();
    assert!(error.to_string().contains(text), "{error}");
}

#[test(multi_thread, long = [Deployment::Sentinel, Deployment::Cluster(3)])]
async fn a_refused_poll_excuses_no_replica_and_is_named(deployment: Deployment) {
    RedisFeature::SubcommandRules.require();
    let servers = Servers::start(deployment, SilentReplica::StaysListed).await;
    let mut callers = Callers::new(&add_user_without_poll(&servers).await, Setting::Default);
    callers.wait_until_served().await;

    servers.replica().freeze();

    callers.assert_unserved_for(PAUSE_ENDS_WITHIN).await;
    callers.stop().await;
    assert_try_fails_naming(callers.keeper(), poll_command(&servers)).await;

    servers.replica().thaw();
    callers.wait_until_served().await;
}

/// The keeper cannot tell the dead sentinels from a majority on the other side of a partition.
#[test(long, multi_thread)]
async fn among_more_dead_sentinels_than_live_ones_the_error_names_the_reset() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(7);
    let group = group.down_after(Duration::from_secs(3)).start().await;
    let (live, dead) = group.sentinels().split_at(3);
    let mut callers = Callers::new(&url_of_sentinels(live), Setting::Default);
    callers.wait_until_served().await;
    callers.stop().await;

    for sentinel in dead {
        sentinel.kill();
    }
    wait_until_shown_as_down(live, "SENTINELS", dead.len()).await;
    group.nodes()[1].kill();

    assert_try_fails_naming(callers.keeper(), "SENTINEL RESET").await;

    for sentinel in live {
        let _: u32 = sentinel.query(cmd("SENTINEL").arg("RESET").arg(MASTER_NAME)).await;
    }
    callers.wait_until_served().await;
}
