//! How many connections a keeper begins while its server is in trouble.
//!
//! Hundreds of keepers do the same at once, and each TLS handshake costs the server milliseconds.

use std::net::SocketAddr;
use std::time::Duration;

use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::{
    Authority, Certificates, Ensemble, KubernetesCluster, Need, PostgresServer, RedisServer, Relay, ReplicatedGroup,
    Replication, SessionStore, Store, delayed, independent_masters, with_parameters,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::faults::redis::cluster::tolerant_cluster;
use crate::fixture::deployment::Topology::{
    self, Cluster, Etcd, Kubernetes, Postgres, Quorum, Replicas, Sentinel, Single, ZooKeeper,
};
use crate::fixture::{HOUR, LASTING, RelayedNamespace, ms};

/// How long a fault lasts. A hold with the default lease is due for a renewal meanwhile.
const FAULT: Duration = Duration::from_secs(11);

/// One attempt at once, one at its timeout, and then one in five seconds, with one to spare for a stalled machine.
const PACED: usize = 4;

/// The most attempts for a kind of connection that is retried after each connect timeout of two seconds.
const UNHURRIED: usize = 6;

/// Lets one keeper hold and wait, injects the fault, and adds forty callers that try. Returns after [`FAULT`].
async fn hold_wait_and_try(topology: Topology, url: &str, rivals_url: &str, fault: impl FnOnce()) {
    let keeper = Keeper::connect(url).await.unwrap();
    // Kubernetes has only elections, and a quorum only mutexes.
    let acquire = move |name: String, wait: Duration| {
        let keeper = keeper.clone();
        async move {
            let guard: Box<dyn Send> = match topology {
                Kubernetes => Box::new(keeper.election(name).max_wait(wait).campaign().await?),
                _ => Box::new(keeper.mutex(name).max_wait(wait).lock().await?),
            };
            Ok::<_, lockkeeper::Error>(guard)
        }
    };
    let _held = acquire("held".to_owned(), HOUR).await.unwrap();

    // The rival sends no renewals, so it opens no connections to a frozen Redis.
    let rival = Keeper::connect(rivals_url).await.unwrap();
    let _taken: Box<dyn Send> = match topology {
        Kubernetes => Box::new(
            rival
                .election("taken")
                .lease(Lease::fixed(HOUR))
                .campaign()
                .await
                .unwrap(),
        ),
        _ => Box::new(rival.mutex("taken").lease(Lease::fixed(HOUR)).lock().await.unwrap()),
    };
    let mut waiter = Box::pin(acquire("taken".to_owned(), HOUR));
    assert!(timeout(ms(300), &mut waiter).await.is_err());

    fault();
    let mut callers = JoinSet::new();
    for (number, wait) in (0..40).zip([Duration::ZERO, ms(100)].into_iter().cycle()) {
        let acquire = acquire.clone();
        callers.spawn(async move {
            loop {
                sleep(ms(20 + number)).await;
                drop(acquire(format!("free-{number}"), wait).await);
            }
        });
    }
    assert!(timeout(FAULT, waiter).await.is_err());
}

#[track_caller]
fn assert_at_most(limit: usize, connections: usize) {
    note!("{connections} connections, of at most {limit}");
    assert!((1..=limit).contains(&connections), "{connections} connections");
}

async fn assert_paced_while_frozen(topology: Topology, url: &str, servers: Vec<&RedisServer>, limit: usize) {
    let freeze = || {
        for server in &servers {
            server.freeze();
        }
    };
    hold_wait_and_try(topology, url, url, freeze).await;

    assert_at_most(limit, servers.into_iter().map(RedisServer::backlog).max().unwrap());
}

/// Returns how many connections `relay` accepts during the fault.
async fn connections_during(
    topology: Topology,
    url: &str,
    direct_url: &str,
    relay: &Relay,
    fault: impl FnOnce(),
) -> usize {
    let mut before = 0;
    let inject = || {
        before = relay.accepted();
        fault();
    };
    hold_wait_and_try(topology, url, direct_url, inject).await;

    relay.accepted() - before
}

/// Each limit is for one address. On Redis, a keeper has connections for callers, for background work and for signals.
#[test(
    multi_thread,
    timed = [Replicas, Cluster],
    long = [Single, Sentinel, Quorum, Etcd, ZooKeeper, Postgres, Kubernetes]
)]
async fn a_silent_server_gets_few_connections(topology: Topology) {
    match topology {
        Single => {
            let server = RedisServer::start();
            assert_paced_while_frozen(topology, &server.url(), vec![&server], 3 * PACED).await;
        }
        Replicas => {
            let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
            let master = &group.nodes()[0];
            let url = with_parameters(&master.url(), "replicas=1");
            // Renewals are a fourth kind.
            assert_paced_while_frozen(topology, &url, vec![master], 4 * PACED).await;
        }
        Sentinel => {
            let group = ReplicatedGroup::builder().replicas(0).start().await;
            let servers = group.sentinels().iter().chain(group.nodes()).collect();
            // The keeper and its rival also subscribe to each sentinel.
            assert_paced_while_frozen(topology, &group.url(), servers, 3 * PACED + 2 * UNHURRIED).await;
        }
        Cluster => {
            let cluster = tolerant_cluster(3).await;
            assert_paced_while_frozen(topology, &cluster.url(), cluster.nodes().collect(), 3 * PACED).await;
        }
        Quorum => {
            let (masters, url) = independent_masters(3);
            assert_paced_while_frozen(topology, &url, masters.iter().collect(), 3 * PACED).await;
        }
        Kubernetes => {
            let cluster = KubernetesCluster::shared().await;
            let relay = Relay::start(cluster.address());
            let namespace = cluster.fresh_namespace();
            let url = cluster.url_of(relay.address(), &namespace, KubernetesCluster::ADMIN_TOKEN);
            let connections =
                connections_during(topology, &url, &cluster.url(&namespace), &relay, || relay.hold()).await;
            // The kinds are a leader's requests, and all others.
            assert_at_most(UNHURRIED + PACED, connections);
        }
        _ => {
            let store = match topology {
                Etcd => Store::Etcd.into(),
                ZooKeeper => Store::ZooKeeper.into(),
                _ => SessionStore::Postgres,
            };
            let namespace = RelayedNamespace::on(store).await;
            let relay = &namespace.relay;
            let connections = connections_during(topology, &namespace.relayed_url(), &namespace.url(), relay, || {
                relay.hold();
            })
            .await;
            // On PostgreSQL and etcd, heartbeats make attempts of their own.
            assert_at_most(UNHURRIED + PACED, connections);
        }
    }
}

/// In eight seconds, that makes two attempts with the default lease, and three with one of 18 seconds.
#[test(timed = [30_usize, 18_usize], multi_thread)]
async fn a_silent_postgres_gets_an_attempt_in_each_sixth_of_the_lease(seconds: usize) {
    let namespace = RelayedNamespace::on(SessionStore::Postgres).await;
    let relay = &namespace.relay;
    let keeper = Keeper::connect(&namespace.url_of(&[relay.address()])).await.unwrap();
    let lease = Lease::renewed(Duration::from_secs(seconds as u64));
    let _held = keeper.mutex("held").lease(lease).lock().await.unwrap();

    let before = relay.accepted();
    relay.hold();
    relay.cut();
    let calling = keeper.mutex("free").max_wait(HOUR);
    assert!(timeout(Duration::from_secs(8), calling.lock()).await.is_err());

    let attempts = relay.accepted() - before;
    assert_in_time!(attempts == 1 + 8 / (seconds / 6), "{attempts} attempts");
}

/// The standby may be promoted at any moment, so the pool asks it once a second, and each heartbeat a few times.
#[test(long, multi_thread)]
async fn a_standby_gets_few_connections_while_its_primary_is_silent() {
    let primary = PostgresServer::start().await;
    let standby = primary.start_standby(Replication::Asynchronous).await;
    let to_primary = primary.relay();
    let to_standby = standby.relay();
    let url = PostgresServer::url_of(&[to_primary.address(), to_standby.address()]);

    let connections = connections_during(Postgres, &url, &primary.url(), &to_standby, || to_primary.hold()).await;

    assert_at_most(26, connections);
}

/// A member without a leader also rejects each connection, but only after the TLS handshake.
#[test(long, multi_thread)]
async fn an_etcd_that_rejects_connections_gets_about_one_a_second() {
    let namespace = RelayedNamespace::on(Store::Etcd).await;
    let relay = &namespace.relay;
    let reject = || {
        relay.refuse_connections(usize::MAX);
        relay.cut();
    };

    let connections = connections_during(Etcd, &namespace.relayed_url(), &namespace.url(), relay, reject).await;

    // The pauses reach half a second or more after eight attempts. Heartbeats have a connection of their own.
    assert_at_most(2 * (8 + 22), connections);
}

/// Each reply is so late that the keeper suspects its connection, but arrives before a new one is open.
async fn assert_paced_while_slow(server: SocketAddr, url_of: impl FnOnce(SocketAddr) -> String) {
    let relay = Relay::start(delayed(server, ms(700)));
    let url = with_parameters(&url_of(relay.address()), LASTING);
    let keeper = Keeper::connect(&url).await.unwrap();
    let before = relay.accepted();

    let inspecting = async {
        loop {
            drop(keeper.inspect("a").await);
        }
    };
    drop(timeout(FAULT, inspecting).await);

    assert_at_most(PACED, relay.accepted() - before);
}

#[test(long, multi_thread)]
async fn a_slow_redis_gets_few_connections() {
    let server = RedisServer::start();
    assert_paced_while_slow(server.address(), |address| format!("redis://{address}")).await;
}

#[test(long, multi_thread)]
async fn a_slow_etcd_gets_few_connections() {
    let namespace = RelayedNamespace::on(Store::Etcd).await;
    assert_paced_while_slow(namespace.relay.address(), |address| namespace.url_of(&[address])).await;
}

/// The handshake fits into the connect timeout, but the login does not.
#[test(timed, multi_thread)]
async fn a_keeper_waits_for_its_connection_after_a_slow_tls_handshake() {
    Need::Tls.require();
    let tls = Certificates::new(&["127.0.0.1"]);
    let server = RedisServer::builder().tls(&tls.server, &tls.authority).start();
    let relay = Relay::start(delayed(server.tls_address(), ms(800)));

    Keeper::connect(&format!("rediss://{}?{}", relay.address(), tls.parameters()))
        .await
        .unwrap();

    assert_eq!(relay.accepted(), 1);
}

/// Without the slow handshake, the keeper would open another connection after half a second of silence.
#[test(timed, multi_thread)]
async fn an_overloaded_etcd_is_not_replaced_at_its_first_silence() {
    Need::Tls.require();
    let authority = Authority::new();
    let builder = Ensemble::builder(Store::Etcd).tls(&authority.issue(&["127.0.0.1"]), &authority);
    let etcd = builder.start().await;
    let relay = Relay::start(etcd.address(0));
    relay.delay_new_connections(ms(500));
    let url = with_parameters(&etcd.url_of(&[relay.address()]), &authority.parameter());
    let keeper = Keeper::connect_lazy(&url).unwrap();
    keeper.inspect("a").await.unwrap();

    let before = relay.accepted();
    relay.hold();
    assert!(timeout(ms(1_500), keeper.inspect("a")).await.is_err());

    assert_in_time!(relay.accepted() == before, "{} connections", relay.accepted());
}
