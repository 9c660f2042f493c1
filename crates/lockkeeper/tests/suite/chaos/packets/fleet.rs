//! Hundreds of keepers reconnect at once, to a server on which each TLS handshake takes milliseconds.

use lockkeeper_testkit::{Network, setting};
use tokio::time::{Instant, sleep};

use super::one_server::ServerKind::{self, Etcd, Postgres, Redis};
use super::one_server::{Encryption, OneServer};
use super::workload::{Activity, PROCESSOR, Workload};
use super::{DEFAULT_LEASE, SHORT_CUT};

/// The most connections of one kind that a keeper may open, on average.
const MAX_CONNECTIONS: u64 = 4;

#[derive(Clone, Copy)]
enum FleetFault {
    Cut,
    /// The server restarts during the cut, so no TLS session can be resumed.
    Restart,
}

async fn assert_fleet_keeps_its_holds(kind: ServerKind, activity: Activity, fault: FleetFault) {
    let _alone = PROCESSOR.write().await;
    let network = Network::private();
    let server = OneServer::start(kind, Encryption::Tls).await;
    let url = server.url_at(&server.address().to_string());

    // On the other stores, a busy keeper takes several times as much of the processor.
    let usual_size = if matches!(kind, Redis) { 150 } else { 75 };
    let keepers = setting("LOCKKEEPER_KEEPERS").unwrap_or(usual_size);
    let mut workload = Workload::default();
    for number in 0..keepers {
        workload.add_keeper(&url, &number.to_string(), activity).await;
    }

    // A restart ends only when the server can be reached, so another task must end the cut.
    let address = server.address();
    network.cut_clients(&[address]);
    let healing = tokio::spawn(async move {
        sleep(SHORT_CUT).await;
        network.heal_and_count_connections(address);
        (network, Instant::now())
    });
    if matches!(fault, FleetFault::Restart) {
        server.restart().await;
    }
    let (network, ended) = healing.await.unwrap();
    sleep(SHORT_CUT + DEFAULT_LEASE).await;

    let outcome = workload.outcome_since(ended);
    let opened = network.counted_connections();
    note!("{keepers} keepers have opened {opened} connections: {outcome:.1?}");

    let kinds = match activity {
        Activity::Idle => 1,
        Activity::Busy => 3,
    };
    assert!((1..=keepers * kinds * MAX_CONNECTIONS).contains(&opened));
    assert_eq!(outcome.lost_holds, 0);
}

#[test(packets, multi_thread)]
async fn an_idle_fleet_keeps_its_holds_through_a_cut() {
    assert_fleet_keeps_its_holds(Redis, Activity::Idle, FleetFault::Cut).await;
}

#[test(packets = [Redis, Etcd, Postgres], multi_thread)]
async fn a_busy_fleet_keeps_its_holds_through_a_cut(kind: ServerKind) {
    assert_fleet_keeps_its_holds(kind, Activity::Busy, FleetFault::Cut).await;
}

#[test(packets = [Redis, Etcd, Postgres], multi_thread)]
async fn a_busy_fleet_keeps_its_holds_through_a_restart(kind: ServerKind) {
    assert_fleet_keeps_its_holds(kind, Activity::Busy, FleetFault::Restart).await;
}
