//! Candidates under random faults: one leader at a time, rising terms, and a leader again once the faults stop.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::simulation::{Call, Fault, Link, seed};
use lockkeeper::{Election, Keeper, Lease, Token};
use lockkeeper_testkit::lanes::Runtime;
use lockkeeper_testkit::{first_seed, repetitions, run_length};
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, NAME};
use crate::fixture::{SteeredClock, ms, secs, spawn};

const CANDIDATES: usize = 4;
const MAX_LEASE_MS: u64 = 9_000;

/// The latest term, and until when its leader may be working.
type LatestTerm = Arc<Mutex<Option<(Token, Instant)>>>;

fn up_to(most_ms: u64) -> Duration {
    ms(fastrand::u64(..most_ms))
}

fn random_fault(_: &Call) -> Option<Fault> {
    let faults = [
        Fault::Lose,
        Fault::LoseReply,
        Fault::DelayRequest(up_to(20_000)),
        Fault::DelayReply(up_to(4_000)),
        Fault::Repeat(up_to(20_000)),
        Fault::RefuseConnection,
        Fault::ResetAfterRequest,
        Fault::ResetInsteadOfReply,
        Fault::Partition(up_to(12_000)),
        Fault::Freeze(up_to(4_000)),
    ];
    // Each of the ten faults strikes one call in a hundred.
    faults.get(fastrand::usize(..100)).copied()
}

/// Campaigns again and again, and checks each term against the one before. Some campaigns are cancelled.
async fn keep_campaigning(election: Election, latest: LatestTerm, terms: Arc<Mutex<u64>>) {
    loop {
        sleep(up_to(500)).await;
        let Ok(Ok(leadership)) = timeout(up_to(20_000), election.campaign()).await else {
            continue;
        };

        let term = leadership.token();
        if let Some((previous, works_until)) = *latest.lock().unwrap() {
            assert!(works_until <= Instant::now(), "two holders: {previous} and {term}");
            assert!(previous < term, "a token has fallen: {term} after {previous}");
        }
        *terms.lock().unwrap() += 1;

        // The leader works for a random time, and keeps announcing its deadline.
        let end = Instant::now() + up_to(8_000);
        while Instant::now() < end && !leadership.remaining().is_zero() {
            *latest.lock().unwrap() = Some((term, Instant::now() + leadership.remaining()));
            sleep(ms(100)).await;
        }

        // The work has ended, so the next term may begin.
        if let Some((_, works_until)) = latest.lock().unwrap().as_mut().filter(|(own, _)| *own == term) {
            *works_until = Instant::now();
        }
        drop(leadership);
    }
}

/// Returns the number of terms.
async fn run() -> u64 {
    let cluster = Cluster::with_watch(fastrand::bool());
    cluster.network.keep_log(false);
    cluster.network.choose(random_fault);

    let latest = LatestTerm::default();
    let terms = Arc::new(Mutex::new(0));
    let start = || -> (Link, _) {
        let link = cluster.network.link();
        cluster.model.set_wall_clock_error(&link, fastrand::i64(-3_600..3_600));

        // The clock is up to half a percent slow or fast, so two clocks differ by less than the drift allowance.
        let clock = SteeredClock::with_pace(fastrand::u32(995_100..1_004_900));
        let keeper = cluster.model.keeper(&link, Keeper::builder().clock(clock));
        let lease = Lease::renewed(ms(fastrand::u64(3_000..MAX_LEASE_MS)));
        let campaigning = keep_campaigning(keeper.election(NAME).lease(lease), latest.clone(), terms.clone());
        (link, spawn(campaigning))
    };

    let mut candidates: Vec<_> = (0..CANDIDATES).map(|_| start()).collect();

    // In each round, a tool edits the Lease, and a new process replaces a crashed one.
    for round in 0..10 {
        sleep(up_to(40_000)).await;

        if !cluster.model.lease(NAME).is_null() {
            let label = serde_json::json!({ "round": round.to_string() });
            cluster.model.edit(NAME, |lease| lease["metadata"]["labels"] = label);
        }

        let (link, task) = std::mem::replace(&mut candidates[fastrand::usize(..CANDIDATES)], start());
        link.crash();
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
    }

    cluster.network.choose(|_| None);
    let with_faults = *terms.lock().unwrap();
    sleep(secs(70)).await;
    assert!(*terms.lock().unwrap() > with_faults, "no leader after the faults");

    for (_, task) in candidates {
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
    }
    sleep(secs(5)).await;
    assert!(cluster.is_free(), "a term was left behind: {}", cluster.spec());
    *terms.lock().unwrap()
}

#[test]
fn an_election_survives_random_faults() {
    let mut terms = 0;
    let mut next_seed = first_seed();
    // A term lasts for seconds and has many requests, so it counts as several holds.
    let wanted = run_length("LOCKKEEPER_HOLDS", repetitions(1_500)).div_ceil(5);

    while terms < wanted {
        let _seeded = seed(next_seed);
        let result = std::panic::catch_unwind(|| Runtime::Paused.build().block_on(run()));
        terms += result.unwrap_or_else(|_| panic!("replay this with LOCKKEEPER_SEED={next_seed}"));
        next_seed += 1;
    }
}
