//! The random search: keepers compete for a few names, while faults strike a deployment of any kind.
//!
//! A seed chooses a [`scenario`], its [`callers`] and a [`plan`] of [`incidents`]. After the faults, the run checks the
//! [`recovery`], and the [oracle](crate::oracle) judges all holds.
//!
//! | variable | meaning |
//! |---|---|
//! | `LOCKKEEPER_SEED` | the first seed |
//! | `LOCKKEEPER_REDIS_RUNS` | how many seeds run; with 1, the story is printed even if the run passes |
//! | `LOCKKEEPER_SETUP` | skips the seeds of all other [setups](crate::fixture::Setup) than this one, such as `HostName` |
//! | `LOCKKEEPER_EVERY_REQUEST` | 1 adds each request to the story |

mod callers;
pub(crate) mod calls;
mod context;
mod incidents;
mod plan;
mod recovery;
mod run;
pub(crate) mod scenario;
mod tally;

use std::ops::Range;
use std::sync::Mutex;
use std::time::Instant;
use std::{env, thread};

use lockkeeper_testkit::lanes::run_length;
use lockkeeper_testkit::{first_seed, repetitions, setting};

use self::run::{draw, run};
use self::tally::Tally;
use crate::fixture::story::Detail;

const DEFAULT_RUNS: u64 = 200;

/// Runs the seeds on all cores.
fn search(seeds: Range<u64>) -> Tally {
    let only = env::var("LOCKKEEPER_SETUP").ok();
    let is_wanted = |seed: &u64| {
        only.as_ref()
            .is_none_or(|only| *only == format!("{:?}", draw(*seed).0.setup))
    };
    let seeds = Mutex::new(seeds.filter(is_wanted));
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
    let runs = run_length("LOCKKEEPER_REDIS_RUNS", repetitions(DEFAULT_RUNS));
    let tally = search(first_seed()..first_seed() + runs);
    if let Some(seed) = tally.first_violation().or((runs == 1).then(first_seed)) {
        note!("{}", report(seed));
    }
    note!("{tally}");
    assert_eq!(tally.first_violation(), None, "this seed has broken a promise");
}

#[test]
fn a_seed_replays_its_run_exactly() {
    for seed in first_seed()..first_seed() + repetitions(12) {
        let [first, again] = [seed; 2].map(|seed| run(seed, Some(Detail::EveryRequest)).story);
        let difference = first.lines().zip(again.lines()).find(|(first, again)| first != again);
        assert_eq!(difference, None, "seed {seed}");
        assert_eq!(first.len(), again.len(), "seed {seed}");
    }
}
