//! The outages that a hold with the default lease must survive: each [`Outage`], with each [`Placement`] of the
//! clients, on each kind of server.
//!
//! A rule for connecting that cures one of these easily harms another, so run all of them after changing one.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper_testkit::{MovableName, Network, Relay, delayed};
use tokio::time::{Instant, sleep, sleep_until};

use super::DEFAULT_LEASE;
use super::one_server::ServerKind::{self, Etcd, Postgres, Redis, Replicas};
use super::one_server::{Encryption, OneServer};
use super::workload::{Activity, Outcome, PROCESSOR, Workload};

const OUTAGE: Duration = Duration::from_secs(10);

/// How soon after the outage tries must work again.
const MAX_RECOVERY: Duration = Duration::from_secs(10);

const KEEPERS: u32 = 5;

#[derive(Clone, Copy, Debug)]
enum Outage {
    /// All packets are dropped.
    Cut,
    /// A proxy acknowledges all packets, but passes none on. Afterwards it serves only new connections.
    ProxyForgets,
    /// The server's address drops all packets for good. Afterwards its name leads to another address.
    ServerVanishes,
    /// The same, but the old address still accepts connections.
    ServerHangs,
}

#[derive(Clone, Copy, Debug)]
enum Placement {
    NoTls,
    /// After the outage, each TLS handshake takes a second.
    SlowHandshakes,
    /// TLS at a round trip of 150 ms.
    Distant,
}

/// The clients' way to the server: a name, and a relay at each address to which that name can lead.
struct Route {
    network: Network,
    name: MovableName,
    first: Relay,
    second: Relay,
}

impl Route {
    fn to(server: SocketAddr) -> Self {
        let first = Relay::start(server);
        let other_address = (Ipv4Addr::new(127, 0, 0, 2), first.address().port());
        Self {
            network: Network::private(),
            name: MovableName::of(first.address().ip()),
            second: Relay::between(other_address.into(), server),
            first,
        }
    }

    fn begin(&self, outage: Outage) {
        match outage {
            Outage::Cut | Outage::ServerVanishes => self.network.cut_clients(&[self.first.address()]),
            Outage::ProxyForgets | Outage::ServerHangs => self.first.hold(),
        }
    }

    fn end(&self, outage: Outage) {
        match outage {
            Outage::Cut => self.network.heal(),
            Outage::ProxyForgets => self.first.forget_connections(),
            Outage::ServerVanishes | Outage::ServerHangs => self.name.move_to(self.second.address().ip()),
        }
    }
}

async fn outcome_of(outage: Outage, placement: Placement, server: &OneServer) -> Outcome {
    let route = Route::to(match placement {
        Placement::Distant => delayed(server.address(), Duration::from_millis(150)),
        Placement::NoTls | Placement::SlowHandshakes => server.address(),
    });
    let url = server.url_at(&format!("{}:{}", route.name, route.first.address().port()));

    // The keepers start at different times, so the outage meets their renewals in every phase.
    let mut workload = Workload::default();
    for number in 0..KEEPERS {
        let next_start = Instant::now() + DEFAULT_LEASE / 3 / KEEPERS;
        workload
            .add_keeper(&url, &format!("{outage:?}:{number}"), Activity::Busy)
            .await;
        sleep_until(next_start).await;
    }

    route.begin(outage);
    sleep(OUTAGE).await;
    if matches!(placement, Placement::SlowHandshakes) {
        for relay in [&route.first, &route.second] {
            relay.delay_new_connections(Duration::from_secs(1));
        }
    }
    route.end(outage);

    let ended = Instant::now();
    sleep(DEFAULT_LEASE).await;
    let outcome = workload.outcome_since(ended);
    note!("{outage:?}: {outcome:.1?}");
    outcome
}

/// The outages run side by side, each on its own route to one server.
async fn assert_holds_survive_each_outage(kind: ServerKind, placement: Placement) {
    let _shared = PROCESSOR.read().await;
    let _namespace = Network::private();
    let encryption = match placement {
        Placement::NoTls => Encryption::None,
        Placement::SlowHandshakes | Placement::Distant => Encryption::Tls,
    };
    let server = OneServer::start(kind, encryption).await;

    let outages = [
        Outage::Cut,
        Outage::ProxyForgets,
        Outage::ServerVanishes,
        Outage::ServerHangs,
    ];
    let outcomes = join_all(outages.map(|outage| outcome_of(outage, placement, &server))).await;

    for (outage, outcome) in outages.into_iter().zip(outcomes) {
        assert_eq!(outcome.lost_holds, 0, "{outage:?}");
        assert!(outcome.recovery <= MAX_RECOVERY, "{outage:?}");
    }
}

#[test(multi_thread, packets = [Redis, Replicas, Postgres, Etcd])]
async fn holds_survive_without_tls(kind: ServerKind) {
    assert_holds_survive_each_outage(kind, Placement::NoTls).await;
}

#[test(multi_thread, packets = [Redis, Replicas, Postgres, Etcd])]
async fn holds_survive_with_slow_handshakes(kind: ServerKind) {
    assert_holds_survive_each_outage(kind, Placement::SlowHandshakes).await;
}

#[test(multi_thread, packets = [Redis, Replicas, Postgres, Etcd])]
async fn holds_survive_at_a_distance(kind: ServerKind) {
    assert_holds_survive_each_outage(kind, Placement::Distant).await;
}
