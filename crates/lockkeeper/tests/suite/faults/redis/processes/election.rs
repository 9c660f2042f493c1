//! Elections whose leader process is killed or frozen.

use std::time::{Duration, Instant};

use lockkeeper::{Layout, Lease};

use crate::fixture::worker::Worker;
use crate::fixture::{ProxiedRedis, SOON, ms, soon};

/// A new leader follows within the lease plus a re-check.
#[test(timed, multi_thread)]
async fn a_killed_leader_costs_its_lease() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let lease = ms(1_200);
    let mut workers = Vec::new();
    for number in 0..3 {
        let mut worker = Worker::start(&redis.server().url(), Layout::Redisson);
        worker.send(&format!("campaign jobs node-{number} {}", lease.as_millis()));
        workers.push(Some(worker));
    }

    let observer = redis.direct().await;
    let mut observation = observer.election("jobs").observe();
    let mut last_term = None;
    let mut killed_at = None;

    // Each leader is killed in turn, until no candidate is left.
    for _ in 0..3 {
        let leader = soon("a leader", async {
            loop {
                if let Some(leader) = observation.changed().await.unwrap() {
                    break leader;
                }
            }
        })
        .await;

        assert!(leader.term > last_term, "{leader:?} after {last_term:?}");
        if let Some(killed_at) = killed_at {
            let gap = Instant::now() - killed_at;
            assert_in_time!(gap < lease + Duration::from_secs(2), "{gap:?}");
        }
        last_term = leader.term;

        let number: usize = leader.candidate.strip_prefix("node-").unwrap().parse().unwrap();
        let mut worker = workers[number].take().expect("the dead do not lead");
        assert_eq!(worker.answer().await, leader.term.unwrap().to_string());

        killed_at = Some(Instant::now());
        worker.0.kill().unwrap();
    }
}

/// A leader frozen past its lease sees the loss at its first check after resuming.
#[test(timed, multi_thread)]
async fn a_frozen_leader_finds_itself_deposed() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.direct().await;
    let mut worker = Worker::start(&redis.server().url(), Layout::Redisson);
    // The worker campaigns as "old", with a lease of 800 ms. Later it reports its hold's state in answer to "led".
    let term: u64 = worker.ask("campaign jobs old 800").await.parse().unwrap();

    worker.0.freeze();
    let election = keeper.election("jobs").candidate("new").max_wait(SOON);
    let next = election.lease(Lease::renewed(ms(5_000))).campaign().await.unwrap();
    assert!(next.token().get() > term);

    worker.0.thaw();
    let state = worker.ask("led").await;
    assert!(state.starts_with("Lost"), "{state}");
    assert_eq!(worker.ask("resign").await, "not ours");

    let leader = keeper.election("jobs").leader().await.unwrap().unwrap();
    assert_eq!(leader.candidate.as_str(), "new");
    assert_eq!(leader.term, Some(next.token()));
}
