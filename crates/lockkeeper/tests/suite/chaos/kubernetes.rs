//! Changes of leader under faults, on two real API servers behind one address.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::{Candidacy, Election, Keeper, Lease, Token};
use lockkeeper_testkit::{KubernetesCluster, Network, Relay, first_seed, run_length, wait_until};
use serde_json::json;
use tokio::time::sleep;

use super::packets::ClientFault;
use crate::fixture::{LONG_TIMEOUT, SOON, ms, spawn};

const CANDIDATES: usize = 3;
const LEASE: Duration = Duration::from_secs(3);

type Candidacies = Arc<Mutex<Vec<Candidacy>>>;

/// The candidates that lead at one moment, with their terms. A term counts only if two readings in a row show it.
fn leaders(candidacies: &Candidacies) -> Vec<(usize, Token)> {
    let candidacies = candidacies.lock().unwrap();
    let terms = candidacies.iter().map(Candidacy::term).enumerate();
    let mut leaders: Vec<_> = terms.filter_map(|(index, term)| Some((index, term?))).collect();

    leaders.retain(|(index, term)| candidacies[*index].term() == Some(*term));
    leaders
}

/// Asserts every millisecond that at most one candidate leads, and that the terms never fall.
async fn keep_checking(candidacies: Candidacies) {
    let mut latest = None;
    loop {
        let leaders = leaders(&candidacies);
        assert!(leaders.len() <= 1, "two holders: {leaders:?}");
        for (_, term) in leaders {
            assert!(latest <= Some(term), "a token has fallen to {term}");
            latest = Some(term);
        }

        sleep(ms(1)).await;
    }
}

/// Waits for a leader whose term is higher than `previous`. Returns its index and its term.
async fn wait_for_leader_after(candidacies: &Candidacies, previous: Option<Token>) -> (usize, Token) {
    wait_until("the next leader", LONG_TIMEOUT, async || {
        let leader = leaders(candidacies).pop();
        leader.filter(|(_, term)| Some(*term) > previous).ok_or(previous)
    })
    .await
}

/// A fault that breaks the requests that a candidate sends in the next 50 ms.
#[derive(Clone, Copy)]
enum Disturbance {
    ConnectionCut,
    ReplyLost,
    /// The client sees a broken connection, and its request arrives later.
    RequestLate,
}

impl Disturbance {
    const ALL: [Self; 3] = [Self::ConnectionCut, Self::ReplyLost, Self::RequestLate];

    fn name(self) -> &'static str {
        match self {
            Self::ConnectionCut => "connection cut",
            Self::ReplyLost => "reply lost",
            Self::RequestLate => "request late",
        }
    }

    async fn inject(self, relay: &Relay) {
        match self {
            Self::ConnectionCut => relay.cut(),
            Self::ReplyLost => relay.hold_replies(),
            Self::RequestLate => relay.hold_requests(),
        }
        sleep(ms(50)).await;

        if let Self::RequestLate = self {
            relay.strand();
            sleep(ms(50)).await;
        } else {
            relay.cut();
        }
        relay.release();
    }
}

/// Each round ends the current term: by a fault that outlasts the lease, or by a resignation during a fault.
#[test(long, multi_thread)]
async fn leaders_change_under_faults() {
    let changes = run_length("LOCKKEEPER_CHANGES", 25);
    let seed = first_seed();
    note!("LOCKKEEPER_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);

    // Each candidate reaches the two servers through a relay of its own.
    let cluster = KubernetesCluster::start(2).await;
    let address = cluster.balancer(Ipv4Addr::LOCALHOST.into()).unwrap();
    let namespace = cluster.fresh_namespace();
    let relays = [(); CANDIDATES].map(|()| Relay::start(address));
    let elections: [Election; CANDIDATES] = relays.each_ref().map(|relay| {
        let url = cluster.url_of(relay.address(), &namespace, KubernetesCluster::ADMIN_TOKEN);
        let keeper = Keeper::connect_lazy(&url).unwrap();
        keeper.election("janitor").lease(Lease::renewed(LEASE))
    });

    let standing = elections.iter().map(|election| election.stand().unwrap()).collect();
    let candidacies = Candidacies::new(Mutex::new(standing));
    let checker = spawn(keep_checking(candidacies.clone()));

    let resign_and_stand_again = async |leader: usize| {
        let candidacy = candidacies.lock().unwrap()[leader].clone();
        // A fault may leave the outcome unknown.
        drop(candidacy.resign().await);
        candidacies.lock().unwrap()[leader] = elections[leader].stand().unwrap();
    };

    let mut latest = None;
    let mut counts = BTreeMap::new();
    for change in 0..changes {
        let (leader, term) = wait_for_leader_after(&candidacies, latest).await;
        latest = Some(term);

        // The ranges are percentages.
        let fault = match random.u8(..100) {
            0..1 => {
                let server = random.usize(..2);
                tokio::join!(cluster.restart(server), resign_and_stand_again(leader));
                "server killed"
            }
            1..3 => {
                cluster.etcd().freeze(0);
                sleep(LEASE + ms(random.u64(..1_000))).await;
                cluster.etcd().thaw(0);
                "etcd frozen"
            }
            3..7 => {
                relays[leader].hold();
                wait_for_leader_after(&candidacies, latest).await;
                relays[leader].release();
                "network silent"
            }
            7..10 => {
                // All further connections are refused, until the count is set to 0 again.
                relays[leader].refuse_connections(usize::MAX);
                relays[leader].cut();
                wait_for_leader_after(&candidacies, latest).await;
                relays[leader].refuse_connections(0);
                "connections refused"
            }
            10..20 => {
                let labels = json!({ "metadata": { "labels": { "change": change.to_string() } } });
                cluster.request_lease("PATCH", &namespace, "janitor", &labels);
                resign_and_stand_again(leader).await;
                "label edited"
            }
            _ => {
                let victim = &relays[random.usize(..CANDIDATES)];
                let disturbance = Disturbance::ALL[usize::from(random.u8(..3))];
                tokio::join!(disturbance.inject(victim), resign_and_stand_again(leader));
                disturbance.name()
            }
        };

        *counts.entry(fault).or_insert(0) += 1;
        assert!(!checker.is_finished(), "two holders, or a token has fallen");
    }

    wait_for_leader_after(&candidacies, latest).await;
    checker.abort();
    assert!(checker.await.unwrap_err().is_cancelled());
    note!("{changes} changes of leader: {counts:?}");
}

/// The leader keeps its term through the faults, and then resigns. A successor must follow soon, which needs a standby
/// whose watch has recovered from the faults, or that polls.
#[test(packets, multi_thread)]
async fn a_leader_keeps_its_term_under_short_cuts_and_loss() {
    let network = Network::private();
    let cluster = KubernetesCluster::start(1).await;
    let url = cluster.url(&cluster.fresh_namespace());

    let stand = |_| Keeper::connect_lazy(&url).unwrap().election("janitor").stand().unwrap();
    let candidacies = Candidacies::new(Mutex::new((0..CANDIDATES).map(stand).collect()));
    let checker = spawn(keep_checking(candidacies.clone()));
    let current_leader = async || leaders(&candidacies).pop().ok_or("none");
    let (leader, term) = wait_until("a leader", LONG_TIMEOUT, current_leader).await;

    for fault in ClientFault::CUTS_AND_LOSS {
        fault.inject(&network, &[cluster.address()]).await;
    }
    assert_eq!(leaders(&candidacies), [(leader, term)]);

    let candidacy = candidacies.lock().unwrap().remove(leader);
    candidacy.resign().await.unwrap();
    wait_until("a successor", SOON, current_leader).await;

    checker.abort();
    assert!(checker.await.unwrap_err().is_cancelled());
}
