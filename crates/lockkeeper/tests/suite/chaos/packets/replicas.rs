//! Partitions between a master and its replica, which confirms locks by default.

use std::net::SocketAddr;
use std::time::Duration;

use lockkeeper_testkit::one_replica::{
    Absence, Deployment, Servers, SilentReplica, url_of_sentinels, wait_for_replication_info,
};
use lockkeeper_testkit::{Network, RedisServer};
use tokio::time::sleep;

use self::Client::{Active, Idle, New};
use self::Reach::{All, MastersSide};
use self::Side::{MasterAlone, MasterAndSentinel, ShardMaster};
use crate::faults::redis::replicas::Setting;
use crate::faults::redis::replicas::callers::Callers;
use crate::faults::redis::replicas::missing::assert_locks_go_on;

/// How long the calls go on after the failover. That is longer than the pause before a replica is excused.
const AFTERMATH: Duration = Duration::from_secs(6);

/// The servers that are cut off from all others.
#[derive(Clone, Copy, Debug)]
enum Side {
    MasterAlone,
    /// The URL lists so many sentinels, beginning with the one on this side.
    MasterAndSentinel(usize),
    /// One of three.
    ShardMaster,
}

/// The servers that the keeper still reaches.
#[derive(Clone, Copy, Debug)]
enum Reach {
    All,
    MastersSide,
}

#[derive(Clone, Copy, Debug)]
enum Client {
    /// The keeper is in use all the time.
    Active,
    /// The keeper is used before the cut, and next when the master has dropped its replica.
    Idle,
    /// The keeper connects when the master has dropped its replica.
    New,
}

type Cut = (Side, Reach, Client);

/// With `replicas=0`, each of these loses locks, however the threads are scheduled.
const CERTAIN_LOSSES: [Cut; 6] = [
    (MasterAlone, MastersSide, Active),
    (MasterAlone, MastersSide, Idle),
    (MasterAndSentinel(3), MastersSide, Active),
    (MasterAndSentinel(3), MastersSide, Idle),
    (MasterAndSentinel(2), MastersSide, Active),
    (MasterAndSentinel(1), MastersSide, Active),
];

/// With `replicas=0`, these lose locks only if the keeper is faster than the failover, or than its sentinel's doubts.
const RACES: [Cut; 11] = [
    (MasterAlone, All, Active),
    (MasterAlone, All, Idle),
    (MasterAlone, All, New),
    (MasterAndSentinel(3), All, Active),
    (MasterAndSentinel(3), All, New),
    (MasterAndSentinel(1), MastersSide, Idle),
    (MasterAndSentinel(1), MastersSide, New),
    (ShardMaster, All, Active),
    (ShardMaster, MastersSide, Active),
    (ShardMaster, MastersSide, Idle),
    (ShardMaster, MastersSide, New),
];

#[test(multi_thread, packets = CERTAIN_LOSSES.into_iter().chain(RACES))]
async fn a_master_that_is_cut_off_loses_nothing(cut: Cut) {
    cut_master_off(cut, Setting::Default).await;
}

#[test(multi_thread, packets = CERTAIN_LOSSES)]
async fn with_replicas_0_a_master_that_is_cut_off_loses_locks(cut: Cut) {
    cut_master_off(cut, Setting::ReplicasZero).await;
}

/// The cut lasts until the master has dropped its replica, and the replica has been promoted.
async fn cut_master_off((side, reach, client): Cut, setting: Setting) {
    let network = Network::private();
    let deployment = match side {
        MasterAlone | MasterAndSentinel(_) => Deployment::Sentinel,
        ShardMaster => Deployment::Cluster(3),
    };
    let servers = Servers::start(deployment, SilentReplica::IsDropped).await;
    let url = match side {
        MasterAndSentinel(listed) => url_of_sentinels(&servers.sentinels()[..listed]),
        MasterAlone | ShardMaster => servers.url(),
    };

    let mut callers = Callers::new(&url, setting);
    if matches!(client, Active | Idle) {
        callers.wait_until_served().await;
    }
    if matches!(client, Active) {
        callers.start_older_work().await;
    }

    cut(&network, &servers, side, reach);
    callers.finish_older_work();
    let drop_of_replica = wait_for_replication_info(servers.master(), "connected_slaves:0");
    match client {
        Active => callers.call_until(drop_of_replica).await,
        Idle => drop_of_replica.await,
        New => {
            drop_of_replica.await;
            callers = Callers::new(&url, setting);
        }
    }

    let promotion = wait_for_replication_info(servers.replica(), "role:master");
    callers.call_until(promotion).await;
    callers.call_until(sleep(AFTERMATH)).await;
    if matches!(reach, All) {
        callers.wait_until_served().await;
    }
    callers.stop().await;

    // The sentinel that has missed the failover could otherwise undo it.
    servers.master().kill();
    network.heal();

    let new_master = match side {
        MasterAlone | MasterAndSentinel(_) => servers.replica().url(),
        ShardMaster => format!("redis+cluster://{}", servers.replica().address()),
    };
    callers.assert_outcome(&new_master).await;
}

fn cut(network: &Network, servers: &Servers, side: Side, reach: Reach) {
    let mut inside = vec![servers.master()];
    if matches!(side, MasterAndSentinel(_)) {
        inside.push(&servers.sentinels()[0]);
    }
    let mut outside = servers.all();
    outside.retain(|server| inside.iter().all(|other| other.address() != server.address()));

    match side {
        MasterAndSentinel(_) => network.separate(&pids_and_ports(&inside), &pids_and_ports(&outside)),
        MasterAlone | ShardMaster => network.isolate(servers.master().pid()),
    }
    if matches!(reach, MastersSide) {
        let addresses: Vec<SocketAddr> = outside.into_iter().map(RedisServer::address).collect();
        network.cut_clients(&addresses);
    }
}

fn pids_and_ports(servers: &[&RedisServer]) -> Vec<(u32, u16)> {
    servers
        .iter()
        .map(|server| (server.pid(), server.address().port()))
        .collect()
}

/// The keeper still reaches that sentinel, which soon takes the master for dead.
#[test(packets, multi_thread)]
async fn locks_go_on_without_the_replica_beside_a_sentinel_that_is_cut_off() {
    let network = Network::private();
    Absence::run_each(async |absence| {
        let servers = Servers::start(Deployment::Sentinel, SilentReplica::StaysListed).await;

        let fault = async {
            network.isolate(servers.sentinels()[0].pid());
            absence.begin(servers.master(), servers.replica()).await;
        };

        assert_locks_go_on(&servers.url(), absence, fault).await;
    })
    .await;
}
