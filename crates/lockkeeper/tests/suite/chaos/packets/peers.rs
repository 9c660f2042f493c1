//! A master or leader is cut off from the other servers, and replaced, while its clients still reach it.
//!
//! Each cut lasts for a whole lease after the failover, so a keeper that stays with the old server loses its holds.

use lockkeeper_testkit::{Network, PostgresServer, RedisCluster, ReplicatedGroup, Replication, Store, wait_until};
use tokio::time::sleep;

use super::{DEFAULT_LEASE, QuietHolders, SHORT_CUT, add_keepers};
use crate::chaos::checker::Promise;
use crate::chaos::driver::Run;
use crate::chaos::job::HOT;
use crate::chaos::sentinel::run_on;
use crate::chaos::session::jobs;
use crate::faults::redis::cluster::name_on;
use crate::faults::session::members::{quick_to_elect, url_from};
use crate::fixture::LONG_TIMEOUT;

/// Asserts that the holds outlast a lease and that the callers are served, while the old server is still cut off.
async fn assert_keepers_have_moved(holders: QuietHolders, run: &Run) {
    sleep(DEFAULT_LEASE).await;
    holders.assert_all_survived().await;
    run.wait_until_served(1).await;
}

/// The quiet keepers are connected only to the old master, so its outdated slot map is the first to arrive.
#[test(packets, multi_thread)]
async fn keepers_leave_a_deposed_master_of_a_cluster() {
    let network = Network::private();
    let cluster = RedisCluster::start(3, true).await;
    let names = [name_on(&cluster, 0).await, name_on(&cluster, 1).await];
    let holders = QuietHolders::start(&[cluster.url()], &names[0]).await;
    let mut run = run_on(&names);
    add_keepers(&mut run, &[cluster.url()]).await;

    network.isolate(cluster.master(0).pid());
    let role = async || cluster.replica(0).info_field("replication", "role").await;
    wait_until("a new master", LONG_TIMEOUT, async || role().await == "master").await;

    assert_keepers_have_moved(holders, &run).await;

    network.heal();
    cluster.wait_for_takeover(0).await;
    run.wait_until_served(1).await;
    run.check(Promise::Exclusion).await;
}

#[test(packets, multi_thread)]
async fn keepers_leave_a_deposed_master_under_sentinel() {
    let network = Network::private();
    let group = ReplicatedGroup::start().await;
    let holders = QuietHolders::start(&[group.url()], "quiet").await;
    let mut run = run_on(&[HOT, "warm"]);
    add_keepers(&mut run, &[group.url()]).await;

    network.isolate(group.nodes()[0].pid());
    group.wait_for_master_other_than(0).await;

    assert_keepers_have_moved(holders, &run).await;

    network.heal();
    group.wait_until_replicating().await;
    run.wait_until_served(1).await;
    run.check(Promise::Exclusion).await;
}

#[test(multi_thread, packets = Store::ALL)]
async fn keepers_leave_a_deposed_leader(store: Store) {
    let network = Network::private();
    let ensemble = quick_to_elect(store).await;
    let urls = [0, 1, 2].map(|first| url_from(&ensemble, first, 3));
    let holders = QuietHolders::start(&urls, "quiet").await;
    let mut run = Run::new(jobs(), LONG_TIMEOUT);
    add_keepers(&mut run, &urls).await;

    let deposed = ensemble.leader().await;
    network.isolate(ensemble.pid(deposed));
    sleep(SHORT_CUT).await;

    assert_keepers_have_moved(holders, &run).await;

    network.heal();
    assert_ne!(ensemble.leader().await, deposed, "the cut has caused no election");
    run.wait_until_served(1).await;
    run.check(Promise::Exclusion).await;
}

#[test(packets, multi_thread)]
async fn keepers_leave_a_deposed_primary_of_postgres() {
    let network = Network::private();
    let primary = PostgresServer::start().await;
    let standby = primary.start_standby(Replication::Synchronous).await;
    let urls = [
        PostgresServer::url_of(&[primary.address(), standby.address()]),
        PostgresServer::url_of(&[standby.address(), primary.address()]),
    ];
    let holders = QuietHolders::start(&urls, "quiet").await;
    let mut run = Run::new(jobs(), LONG_TIMEOUT);
    add_keepers(&mut run, &urls).await;

    // The standby is the primary's only peer.
    network.isolate(standby.pid());
    run.sleep_up_to(SHORT_CUT).await;
    standby.promote().await;

    assert_keepers_have_moved(holders, &run).await;
    run.check(Promise::Exclusion).await;
}
