//! Partitions between a master and its replica, which confirms locks by default.

use std::net::SocketAddr;
use std::time::Duration;

use lockkeeper_testkit::one_replica::{
    Absence, Deployment, Servers, SilentReplica, url_of_sentinels, wait_for_replication_info,
};
use lockkeeper_testkit::replicated::set_info_period;
use lockkeeper_testkit::{Network, RedisFeature, RedisServer};
use redis::cmd;
use tokio::time::sleep;

use self::Client::{Active, Idle, New};
use self::Reach::{All, MastersSide};
use self::Side::{MasterAlone, MasterAndSentinel, ShardMaster};
use crate::faults::redis::replicas::Setting;
use crate::faults::redis::replicas::callers::Callers;
use crate::faults::redis::replicas::missing::assert_locks_go_on;
use crate::faults::redis::replicas::voters::add_user_without_poll;
use crate::fixture::ms;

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
    assert_outcome_of_failover(&network, &servers, callers).await;
}

/// Ends the partition, and compares the callers' successes with what the promoted replica has.
async fn assert_outcome_of_failover(network: &Network, servers: &Servers, mut callers: Callers) {
    callers.stop().await;

    // The sentinel that has missed the failover could otherwise undo it.
    servers.master().kill();
    network.heal();

    let new_master = match servers {
        Servers::Group(_) => servers.replica().url(),
        Servers::Cluster(_) => format!("redis+cluster://{}", servers.replica().address()),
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

const RESETS: [(Deployment, Client); 4] = [
    (Deployment::Sentinel, Active),
    (Deployment::Sentinel, New),
    (Deployment::Cluster(3), Active),
    (Deployment::Cluster(3), New),
];

/// Both ends report the broken link at once, while the voters' last contact with the master is still recent.
#[test(multi_thread, packets = RESETS)]
async fn a_partition_that_resets_the_replicas_link_loses_nothing((deployment, client): (Deployment, Client)) {
    let network = Network::private();
    let servers = Servers::start(deployment, SilentReplica::StaysListed).await;
    let mut callers = Callers::new(&servers.url(), Setting::Default);
    if matches!(client, Active) {
        callers.wait_until_served().await;
    }

    // Whenever the partition begins, the sentinels' next `INFO` follows at once.
    for sentinel in servers.sentinels() {
        set_info_period(sentinel, ms(100)).await;
    }
    network.isolate(servers.master().pid());
    servers.master().disconnect_replicas().await;
    let _: u64 = servers
        .replica()
        .query(cmd("CLIENT").arg(("KILL", "TYPE", "master")))
        .await;

    let promotion = wait_for_replication_info(servers.replica(), "role:master");
    callers.call_until(promotion).await;
    callers.wait_until_served().await;

    assert_outcome_of_failover(&network, &servers, callers).await;
}

#[test(multi_thread, packets = [Deployment::Sentinel, Deployment::Cluster(3)])]
async fn a_master_that_is_cut_off_loses_nothing_if_the_poll_is_refused(deployment: Deployment) {
    let network = Network::private();
    RedisFeature::SubcommandRules.require();
    let servers = Servers::start(deployment, SilentReplica::IsDropped).await;
    let mut callers = Callers::new(&add_user_without_poll(&servers).await, Setting::Default);
    callers.wait_until_served().await;

    network.isolate(servers.master().pid());
    let promotion = wait_for_replication_info(servers.replica(), "role:master");
    callers.call_until(promotion).await;
    callers.call_until(sleep(AFTERMATH)).await;

    assert_outcome_of_failover(&network, &servers, callers).await;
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
