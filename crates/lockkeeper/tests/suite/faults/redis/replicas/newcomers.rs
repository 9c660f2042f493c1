//! A keeper that connects long after a replica has gone missing does not repeat the pause.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lockkeeper::Keeper;
use lockkeeper_testkit::one_replica::{Absence, Deployment, Servers, SilentReplica, TAG, wait_for_confirmation};
use lockkeeper_testkit::{Relay, wait_until};
use tokio::time::sleep;

use super::{FULL_WAIT, PAUSE_ENDS_WITHIN};
use crate::fixture::LONG_TIMEOUT;
use crate::fixture::sentinel::shown_instances;

const VOTED: [Deployment; 2] = [Deployment::Sentinel, Deployment::Cluster(3)];

const KEEPERS: usize = 5;

/// Lets several new keepers try a free name, one after the other. Each must get it. Returns how long each try took.
async fn time_first_tries(url: &str, situation: &str) -> Vec<Duration> {
    let mut times = Vec::new();
    for number in 0..KEEPERS {
        let keeper = Keeper::connect(url).await.unwrap();
        let mutex = keeper.mutex(format!("{TAG}:{number}"));

        let began = Instant::now();
        let tried = mutex.try_lock().await;
        times.push(began.elapsed());

        assert!(tried.is_ok(), "{situation}, after {times:?}: {tried:?}");
    }
    note!("{situation}: {times:?}");
    times
}

/// A busy machine delays some tries, but a whole `WAIT` delays all. So this judges the median.
async fn assert_first_tries_are_quick(url: &str, situation: &str) {
    let mut times = time_first_tries(url, situation).await;

    times.sort_unstable();
    assert_in_time!(times[KEEPERS / 2] < FULL_WAIT, "{situation}: {times:?}");
}

#[test(multi_thread, long = VOTED)]
async fn a_first_try_is_quick_long_after_the_replica_has_failed(deployment: Deployment) {
    let scenario = async |absence: Absence| {
        let servers = Servers::start(deployment, SilentReplica::StaysListed).await;

        absence.begin(servers.master(), servers.replica()).await;
        sleep(PAUSE_ENDS_WITHIN).await;

        assert_first_tries_are_quick(&servers.url(), &format!("{absence:?}")).await;
    };
    join_all([Absence::Dead, Absence::Silent].map(scenario)).await;
}

#[test(multi_thread, long = VOTED)]
async fn a_first_try_succeeds_beside_a_replica_that_has_never_confirmed(deployment: Deployment) {
    let scenario = async |absence: Absence| {
        let servers = Servers::start(deployment, SilentReplica::StaysListed).await;

        absence.begin(servers.master(), servers.replica()).await;

        time_first_tries(&servers.url(), &format!("{absence:?}")).await;
    };
    join_all([Absence::Synchronizing, Absence::Loading, Absence::Listening].map(scenario)).await;
}

/// Sentinels never forget an address, so a replica that announces a new one counts twice.
#[test(long, multi_thread)]
async fn a_first_try_is_quick_if_the_sentinels_know_the_replica_under_two_addresses() {
    let servers = Servers::start(Deployment::Sentinel, SilentReplica::StaysListed).await;
    let alias = Relay::start(servers.replica().address());

    let port = alias.address().port().to_string();
    servers.replica().set_config("replica-announce-port", &port).await;
    servers.master().disconnect_replicas().await;
    wait_for_confirmation(servers.master()).await;
    for sentinel in servers.sentinels() {
        wait_until("two linked replicas", LONG_TIMEOUT, async || {
            let replicas = shown_instances(sentinel, "REPLICAS").await;
            let linked = replicas.iter().filter(|replica| replica["master-link-status"] == "ok");
            linked.count() == 2
        })
        .await;
    }

    assert_first_tries_are_quick(&servers.url(), "two addresses").await;
}
