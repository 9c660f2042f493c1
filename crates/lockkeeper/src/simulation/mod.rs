//! Simulates complete clients on one server, in virtual time, with network faults, crashes and clock steps.
//!
//! The clients run the shipped code for queues, renewal and revocation. The server is the embedded engine, which
//! specifies every script. Only the [`network`] is simulated, and each run plans its faults in advance.
//!
//! After each grant, the [`world`] checks that no other client considers itself the holder and that the token has
//! risen. At the end it checks that every caller acquired the lock and that the lock is free.
//!
//! A run takes milliseconds. `LOCKKEEPER_SIMULATIONS` sets the number of runs per kind of object, and
//! `LOCKKEEPER_SIMULATION_SEED` replays the fault plans of one seed.

mod bursts;
mod network;
mod world;

use std::time::Duration;

use self::network::{Fault, Plan};
use self::world::{Scenario, Violation};
use crate::engine::{ELECTION, FAIR_MUTEX, FENCED_MUTEX, MUTEX, ObjectSpec, PLAIN_MUTEX, SEMAPHORE, WRITER};

fn survives(scenario: &Scenario, plans: impl IntoIterator<Item = Plan>) {
    for plan in plans {
        if let Err(violation) = scenario.run(&plan) {
            panic!("{violation:?} with {plan:?} in {scenario:?}");
        }
    }
}

/// Runs random plans of several faults each.
fn survives_random_faults(kind: &'static ObjectSpec) {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seed = number("LOCKKEEPER_SIMULATION_SEED").unwrap_or_else(|| fastrand::u64(..));
    println!("LOCKKEEPER_SIMULATION_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let runs = number("LOCKKEEPER_SIMULATIONS").unwrap_or(150);
    survives(&Scenario::new(kind), (0..runs).map(|_| Plan::random(&mut random)));
}

macro_rules! random_faults {
    ($($name:ident: $kind:expr;)+) => { $(
        #[test]
        fn $name() {
            survives_random_faults($kind);
        }
    )+ };
}

random_faults! {
    a_mutex_survives_random_faults: &MUTEX;
    a_plain_mutex_survives_random_faults: &PLAIN_MUTEX;
    a_fenced_mutex_survives_random_faults: &FENCED_MUTEX;
    a_fair_mutex_survives_random_faults: &FAIR_MUTEX;
    a_writer_survives_random_faults: &WRITER;
    an_election_survives_random_faults: &ELECTION;
    a_semaphore_survives_random_faults: &SEMAPHORE;
}

fn survives_every_single_fault(scenario: &Scenario) {
    let requests = scenario.run(&Plan::default()).unwrap();
    let plans = (0..requests).flat_map(|request| Fault::ALL.map(|fault| Plan::from([(request, fault)])));
    survives(scenario, plans);
}

#[test]
fn a_mutex_survives_every_single_fault() {
    survives_every_single_fault(&Scenario::new(&MUTEX));
}

#[test]
fn local_handoffs_survive_every_single_fault() {
    let mut scenario = Scenario::new(&MUTEX);
    (scenario.has_bursts, scenario.settings.handoff.time) = (true, Duration::from_millis(8));
    survives_every_single_fault(&scenario);
}

#[test]
fn local_handoffs_survive_a_crash_or_partition_before_a_clock_step() {
    let mut scenario = Scenario::new(&MUTEX);
    (scenario.has_bursts, scenario.settings.handoff.time) = (true, Duration::from_millis(8));
    let pairs = (0..24).flat_map(|first| (1..4).map(move |next| (first, first + next)));
    let plans = |(first, step)| {
        [Fault::Crash, Fault::Partition, Fault::ClockBack]
            .map(|fault| Plan::from([(first, fault), (step, Fault::ClockBack)]))
    };
    survives(&scenario, pairs.flat_map(plans));
}

/// The worst case for a deadline: a slow reply to a renewal, followed by a partition.
fn partitions_after_slow_replies() -> impl Iterator<Item = Plan> {
    let pairs = (0..110).flat_map(|slow| (1..4).map(move |next| (slow, slow + next)));
    pairs.map(|(slow, cut)| Plan::from([(slow, Fault::ReplySlow), (cut, Fault::Partition)]))
}

#[test]
fn a_deadline_survives_a_partition_after_a_slow_reply() {
    survives(&Scenario::new(&FENCED_MUTEX), partitions_after_slow_replies());
}

// The simulation must find faults that are planted on purpose.

#[test]
fn a_deadline_that_counts_from_the_answer_is_found() {
    let mut scenario = Scenario::new(&FENCED_MUTEX);
    scenario.network.counts_from_the_answer = true;
    // The order of tasks varies, so a single pass may miss the fault.
    let mut plans = (0..20).flat_map(|_| partitions_after_slow_replies());
    assert!(plans.any(|plan| scenario.run(&plan) == Err(Violation::TwoHolders)));
}

fn is_found(scenario: &Scenario, violation: Violation) -> bool {
    let mut random = fastrand::Rng::with_seed(7);
    (0..2_000).any(|_| scenario.run(&Plan::random(&mut random)) == Err(violation))
}

#[test]
fn a_server_that_runs_requests_too_late_is_found() {
    let mut scenario = Scenario::new(&FENCED_MUTEX);
    scenario.network.runs_late_requests = true;
    assert!(is_found(&scenario, Violation::Leaked));
}

#[test]
fn waiting_for_signals_alone_is_found() {
    let mut scenario = Scenario::new(&FENCED_MUTEX);
    scenario.settings.recheck = Duration::from_secs(100_000);
    scenario.network.omits_time_left = true;
    assert!(is_found(&scenario, Violation::StillWaiting));
}

#[test]
fn a_server_that_forgets_its_tokens_is_found() {
    let mut scenario = Scenario::new(&MUTEX);
    scenario.network.forgets_tokens = true;
    assert!(is_found(&scenario, Violation::TokenFell));
}
