//! A server that answers reads at once, but writes only slowly. A dead admission webhook has that effect.

use std::time::Duration;

use lockkeeper::Lease;
use lockkeeper::simulation::Fault;
use tokio::time::{sleep, timeout};

use super::{Cluster, LEASE, wait_for_takeover, writes};
use crate::fixture::secs;

const DELAYS: [Fault; 4] = [
    Fault::DelayRequest(secs(4)),
    Fault::DelayReply(secs(4)),
    Fault::DelayRequest(secs(5)),
    Fault::DelayReply(secs(5)),
];

#[test(paused, model = DELAYS)]
async fn a_leader_keeps_its_term_and_is_replaced_after_a_crash(delay: Fault) {
    let cluster = Cluster::new();
    let (link, leader) = cluster.leader().await;
    let (_, standby) = cluster.standby().await;
    let term = leader.term();

    cluster.network.on(writes()).inject(delay);
    sleep(10 * LEASE).await;
    assert_eq!(leader.term(), term);

    link.crash();
    assert!(wait_for_takeover(&leader, &standby).await < 2 * LEASE);
    let term = standby.term();
    sleep(10 * LEASE).await;
    assert_eq!(standby.term(), term);
}

#[test(paused, model = [secs(15), LEASE])]
async fn a_leader_is_elected_if_each_write_takes_almost_a_third_of_the_lease(lease: Duration) {
    let cluster = Cluster::new();
    let (_, first) = cluster.leader().await;
    first.resign().await.unwrap();

    cluster.network.on(writes()).delay_requests(lease * 3 / 10);
    let candidates = [(); 3].map(|()| cluster.election().1.lease(Lease::renewed(lease)).stand().unwrap());
    let terms = || {
        candidates
            .iter()
            .filter_map(|candidate| candidate.term())
            .collect::<Vec<_>>()
    };

    sleep(5 * lease).await;
    let elected = terms();
    assert_eq!(elected.len(), 1);

    sleep(10 * lease).await;
    assert_eq!(terms(), elected);
}

#[test(paused, model = [Fault::Lose, Fault::DelayRequest(secs(12)), Fault::DelayRequest(secs(25))])]
async fn a_standby_that_cannot_write_reports_it(fault: Fault) {
    let cluster = Cluster::new();
    let (_, leader) = cluster.leader().await;
    let (link, election) = cluster.election();
    let standby = election.stand().unwrap();
    sleep(secs(2)).await;

    link.on(writes()).inject(fault);
    leader.resign().await.unwrap();

    // The replies to these reads must not hide the failing writes.
    let reading = async {
        while election.leader().await.is_ok() {
            sleep(secs(1)).await;
        }
    };
    tokio::select! {
        error = timeout(LEASE, standby.next_error()) => assert!(error.expect("an error").is_unreachable()),
        () = reading => panic!("a read has failed"),
    }
}
