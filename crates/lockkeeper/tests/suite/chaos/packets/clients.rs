//! Packets are dropped between the servers and their clients.

use std::time::Duration;

use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::{Network, PostgresServer, wait_until};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::deployment::Deployment::{
    self, Cluster, Etcd, PgBouncer, Postgres, Quorum, Redis, Replicas, Sentinel, ZooKeeper,
};
use super::{ClientFault, DEFAULT_LEASE, QuietHolders, SHORT_CUT};
use crate::chaos::checker::Promise;
use crate::fixture::{HOUR, LONG_TIMEOUT, soon, spawn, wait_for_listener};

#[test(multi_thread, packets = [Redis, Sentinel, Cluster, Quorum, Etcd, ZooKeeper, Postgres, PgBouncer])]
async fn holds_survive_and_never_overlap_under_short_cuts_and_loss(deployment: Deployment) {
    let network = Network::private();
    let servers = deployment.start().await;
    let holders = QuietHolders::start(&[&servers.url], "quiet").await;
    let mut run = deployment.start_callers(&servers.url).await;

    run.repeat(&ClientFault::CUTS_AND_LOSS, Duration::ZERO, async |run, fault| {
        fault.inject(&network, &servers.addresses).await;
        run.wait_until_served(1).await;
    })
    .await;

    run.check(Promise::Exclusion).await;
    holders.assert_all_survived().await;
}

/// Each keeper has one hold with `lease`, beside a longer one. They start at different times, so the cut meets their
/// renewals in every phase.
async fn assert_holds_survive_a_cut(deployment: Deployment, lease: Duration, cut: Duration) {
    let network = Network::private();
    let servers = deployment.start().await;
    let mut guards = Vec::new();
    for number in 0..10 {
        let keeper = Keeper::connect(&servers.url).await.unwrap();
        for lease in [2 * lease, lease] {
            let mutex = keeper.mutex(format!("{{{number}}}:{lease:?}"));
            guards.push(mutex.lease(Lease::renewed(lease)).lock().await.unwrap());
        }
        sleep(lease / 30).await;
    }

    network.cut_clients(&servers.addresses);
    sleep(cut).await;
    network.heal();
    sleep(lease - cut).await;

    QuietHolders { guards }.assert_all_survived().await;
}

#[test(multi_thread, packets = [Redis, Replicas, Sentinel, Cluster, Quorum])]
async fn the_default_lease_survives_a_cut_of_16_seconds(deployment: Deployment) {
    assert_holds_survive_a_cut(deployment, DEFAULT_LEASE, Duration::from_secs(16)).await;
}

#[test(multi_thread, packets = [Redis, Replicas, Sentinel, Cluster, Quorum])]
async fn a_lease_of_3_seconds_survives_a_cut_of_one(deployment: Deployment) {
    assert_holds_survive_a_cut(deployment, Duration::from_secs(3), Duration::from_secs(1)).await;
}

/// PostgreSQL and PgBouncer must be sent the end of each connection. The other stores find dead ones by themselves.
#[test(multi_thread, packets = [Redis, Etcd, ZooKeeper, Postgres, PgBouncer])]
async fn connections_return_to_their_number_after_short_cuts(deployment: Deployment) {
    let network = Network::private();
    let servers = deployment.start().await;
    let holders = QuietHolders::start(&[&servers.url], "quiet").await;

    let mut waiters = JoinSet::new();
    for guard in &holders.guards {
        let keeper = Keeper::connect_lazy(&servers.url).unwrap();
        let mutex = keeper.mutex(guard.name()).max_wait(HOUR);
        waiters.spawn(async move { mutex.lock().await });
    }

    // The waiters need a moment to open their connections for signals.
    sleep(SHORT_CUT).await;
    let connections = || network.connections_to(&servers.addresses).len();
    let before = connections();
    note!("{before} connections at first");

    for cut in ClientFault::THREE_CUTS {
        cut.inject(&network, &servers.addresses).await;
        note!("{} connections after a cut", connections());
    }

    wait_until(&format!("{before} connections"), LONG_TIMEOUT, async || {
        let count = connections();
        if count <= before { Ok(()) } else { Err(count) }
    })
    .await;

    holders.assert_all_survived().await;
    for granted in soon("the waiters", waiters.join_all()).await {
        drop(granted.unwrap());
    }
}

/// The kernel keeps the dead connection for a minute, so the waiter must not depend on its end.
#[test(packets, multi_thread)]
async fn a_waiter_on_postgres_is_served_while_its_listening_connection_is_dead() {
    let network = Network::private();
    let server = PostgresServer::builder().setting("log_statement", "all").start().await;
    let mutex_of_new_keeper = async || {
        let keeper = Keeper::connect(&server.url()).await.unwrap();
        keeper.mutex("a").lease(Lease::renewed(HOUR)).max_wait(HOUR)
    };

    let guard = mutex_of_new_keeper().await.lock().await.unwrap();
    let mutex = mutex_of_new_keeper().await;
    let waiter = spawn(async move { mutex.lock().await });
    wait_for_listener(&server).await;

    // The lock becomes free on the server, and the waiter's open connections drop all packets.
    network.cut_open_connections(&[server.address()]);
    server
        .sql(&format!("DELETE FROM lockkeeper.entry WHERE token = {}", guard.token()))
        .await;

    drop(soon("the waiter", waiter).await.unwrap().unwrap());
}
