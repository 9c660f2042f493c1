//! The random search: keepers compete for a few names, while faults strike a deployment of any kind.
//!
//! A seed chooses a [`scenario`], its [`callers`] and a [`plan`] of [`incidents`]. After the faults, the run checks the
//! [`recovery`], and the [oracle](crate::oracle) judges all holds.
//!
//! | variable | meaning |
//! |---|---|
//! | `LOCKKEEPER_SEED` | the first seed |
//! | `LOCKKEEPER_REDIS_RUNS` | how many seeds run; with 1, the story is printed even if the run passes |
//! | `LOCKKEEPER_EVERY_REQUEST` | 1 adds each request to the story |

mod callers;
pub(crate) mod calls;
mod incidents;
mod plan;
mod recovery;
mod run;
pub(crate) mod scenario;
mod stage;
mod tally;

use std::ops::Range;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use lockkeeper_testkit::lanes::run_length;
use lockkeeper_testkit::{first_seed, setting};

use self::run::run;
use self::tally::Tally;
use crate::fixture::story::Detail;
use crate::oracle::{KnownFault, Verdict};

const DEFAULT_RUNS: u64 = 200;

/// Where the search has found each fault. A change of the library can shift that, so the next seeds are tried too.
const SEEDS_OF_KNOWN_FAULTS: [(KnownFault, u64); 15] = [
    (KnownFault::SkipsThePause, 764),
    (KnownFault::ReturnsToOldMaster, 95),
    (KnownFault::NameAlternates, 887),
    (KnownFault::NameMovesBack, 3_467),
    (KnownFault::NameListsBoth, 1_348),
    (KnownFault::NoLookupWithoutConnection, 26_767),
    (KnownFault::UsesBothMasters, 7_011),
    (KnownFault::UncheckedAfterRestart, 73),
    (KnownFault::NewAddressWithoutPause, 1_905),
    (KnownFault::JoinedShortfalls, 1_004),
    (KnownFault::GossipAfterRestart, 23_670),
    (KnownFault::UnseenFailover, 18_606),
    (KnownFault::DeposedWithoutReplica, 22_228),
    (KnownFault::RefusalOutlivesItsCause, 860),
    (KnownFault::UnusedConnectionsStay, 87),
];

const SEEDS_TO_TRY: usize = 300;

/// Runs the seeds on all cores.
fn search(seeds: Range<u64>) -> Tally {
    let seeds = Mutex::new(seeds);
    let tally = Mutex::new(Tally::default());
    let next_seed = || seeds.lock().unwrap().next();

    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    let began = Instant::now();
                    let outcome = run(seed, None);
                    tally.lock().unwrap().add(seed, &outcome, began.elapsed());
                }
            });
        }
    });
    tally.into_inner().unwrap()
}

/// The scenario, the story and the findings of a seed, and the command that replays it.
fn report(seed: u64) -> String {
    let has_requests = setting("LOCKKEEPER_EVERY_REQUEST") == Some(1);
    let outcome = run(
        seed,
        Some(if has_requests {
            Detail::EveryRequest
        } else {
            Detail::Outline
        }),
    );
    let findings: String = outcome.findings.iter().map(|finding| format!("{finding}\n")).collect();
    format!(
        "{:?}\n{}{findings}To replay: LOCKKEEPER_SEED={seed} LOCKKEEPER_REDIS_RUNS=1 cargo test --test \
         redis_simulation -- keeps_the_promises --nocapture",
        outcome.scenario, outcome.story
    )
}

#[test]
fn every_deployment_keeps_the_promises_of_the_guide() {
    let runs = run_length("LOCKKEEPER_REDIS_RUNS", DEFAULT_RUNS);
    let tally = search(first_seed()..first_seed() + runs);
    if let Some(seed) = tally.first_violation().or((runs == 1).then(first_seed)) {
        note!("{}", report(seed));
    }
    note!("{tally}");
    assert_eq!(tally.first_violation(), None, "this seed has broken a promise");
}

#[test]
fn the_search_finds_each_known_fault() {
    for (fault, first) in SEEDS_OF_KNOWN_FAULTS {
        let has_fault = |seed: &u64| {
            run(*seed, None)
                .findings
                .iter()
                .any(|finding| finding.verdict == Verdict::Known(fault))
        };
        let seed = (first..).take(SEEDS_TO_TRY).find(has_fault);
        assert!(
            seed.is_some(),
            "{fault:?} is not found: delete it if it is fixed, or get a seed from a longer run"
        );
    }
}

#[test]
fn a_seed_replays_its_run_exactly() {
    for seed in (first_seed()..).take(12) {
        let [first, again] = [seed; 2].map(|seed| run(seed, Some(Detail::EveryRequest)).story);
        let difference = first.lines().zip(again.lines()).find(|(first, again)| first != again);
        assert_eq!(difference, None, "seed {seed}");
        assert_eq!(first.len(), again.len(), "seed {seed}");
    }
}
