//! Changes of leader under faults, on two real API servers behind one address.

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
    let mut leaders = Vec::from_iter(terms.filter_map(|(index, term)| Some((index, term?))));
    leaders.retain(|(index, term)| candidacies[*index].term() == Some(*term));
    leaders
}

async fn keep_checking(candidacies: Candidacies) {
    let mut latest = None;
    loop {
        let leaders = leaders(&candidacies);
        assert!(leaders.len() <= 1, "two holders: {leaders:?}");
        for (_, term) in leaders {
            assert!(latest.replace(term) <= Some(term), "a token has fallen to {term}");
        }
        sleep(ms(1)).await;
    }
}

/// Breaks the requests that a candidate sends in the next 50 ms.
async fn disturb(relay: &Relay, kind: u8) {
    match kind {
        0 => relay.cut(),
        1 => relay.hold_replies(),
        _ => relay.hold_requests(),
    }
    sleep(ms(50)).await;
    if kind == 2 {
        // The client sees a broken connection, and its request arrives later.
        relay.strand();
        sleep(ms(50)).await;
    } else {
        relay.cut();
    }
    relay.release();
}

#[test(long, multi_thread)]
async fn leaders_change_under_faults() {
    let changes = run_length("LOCKKEEPER_CHANGES", 25);
    let seed = first_seed();
    note!("LOCKKEEPER_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let cluster = KubernetesCluster::start(2).await;
    let address = cluster.balancer(Ipv4Addr::LOCALHOST.into()).unwrap();
    let namespace = cluster.fresh_namespace();
    let relays = [(); CANDIDATES].map(|()| Relay::start(address));
    let elections: [Election; CANDIDATES] = relays.each_ref().map(|relay| {
        let url = cluster.url_of(relay.address(), &namespace, KubernetesCluster::ADMIN_TOKEN);
        let keeper = Keeper::connect_lazy(&url).unwrap();
        keeper.election("janitor").lease(Lease::renewed(LEASE))
    });
    let candidacies = Candidacies::new(Mutex::new(elections.iter().map(|one| one.stand().unwrap()).collect()));
    let checker = spawn(keep_checking(candidacies.clone()));
    let leader_after = async |term: Option<Token>| {
        let next = async || {
            leaders(&candidacies)
                .pop()
                .filter(|(_, next)| Some(*next) > term)
                .ok_or(term)
        };
        wait_until("the next leader", LONG_TIMEOUT, next).await
    };
    let resign = async |leader: usize| {
        let candidacy = candidacies.lock().unwrap()[leader].clone();
        // A fault may leave the outcome unknown.
        drop(candidacy.resign().await);
        candidacies.lock().unwrap()[leader] = elections[leader].stand().unwrap();
    };

    let mut latest = None;
    let mut counts = std::collections::BTreeMap::new();
    for change in 0..changes {
        let (leader, term) = leader_after(latest).await;
        latest = Some(term);
        let fault = match random.u8(..100) {
            0..1 => {
                let server = random.usize(..2);
                tokio::join!(cluster.restart(server), resign(leader));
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
                leader_after(latest).await;
                relays[leader].release();
                "network silent"
            }
            7..10 => {
                relays[leader].refuse_connections(usize::MAX);
                relays[leader].cut();
                leader_after(latest).await;
                relays[leader].refuse_connections(0);
                "connections refused"
            }
            10..20 => {
                let labels = json!({ "metadata": { "labels": { "change": change.to_string() } } });
                cluster.request_lease("PATCH", &namespace, "janitor", &labels);
                resign(leader).await;
                "label edited"
            }
            _ => {
                let victim = &relays[random.usize(..CANDIDATES)];
                let kind = random.u8(..3);
                tokio::join!(disturb(victim, kind), resign(leader));
                ["connection cut", "reply lost", "request late"][usize::from(kind)]
            }
        };
        *counts.entry(fault).or_insert(0) += 1;
        assert!(!checker.is_finished(), "two holders, or a token has fallen");
    }
    leader_after(latest).await;
    checker.abort();
    assert!(checker.await.unwrap_err().is_cancelled());
    note!("{changes} changes of leader: {counts:?}");
}

/// The successor is in time only if its watch has recovered, or if it polls.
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
