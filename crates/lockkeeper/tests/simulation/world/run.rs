//! Plays one scenario from one seed, on a runtime of its own.

use std::rc::Rc;
use std::time::Duration;

use lockkeeper::simulation;
use tokio::time::sleep;

use super::checker::{Finding, Violation};
use super::scenario::{Object, Scenario, ms};
use super::state::World;
use super::{barrier, holds, latch, leftovers};
use crate::fixture::{in_virtual_time, panics};

#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) scenario: Scenario,
    pub(crate) finding: Option<Finding>,
    /// The guards that callers got, or the waits for a latch or a barrier that succeeded.
    pub(crate) holds: u64,
    /// The calls of the clients until the last caller had ended.
    pub(crate) calls: usize,
    pub(crate) faults: u64,
    pub(crate) longest_wait: Duration,
    /// Every event of the network and the callers. It is empty unless the run was traced.
    pub(crate) trace: Vec<String>,
}

impl Outcome {
    pub(crate) fn violation(&self) -> Option<Violation> {
        self.finding.as_ref().map(|(violation, _)| *violation)
    }
}

/// Whether a run records its events, which costs time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trace {
    Off,
    On,
}

/// Runs the usual callers of the scenario's object. The seed also decides what `scenario` draws.
pub(crate) fn run(seed: u64, trace: Trace, scenario: impl FnOnce() -> Scenario) -> Outcome {
    run_with(seed, trace, scenario, async |world| match world.scenario.object {
        Object::Latch => latch::play(world).await,
        Object::Barrier => barrier::play(world).await,
        _ => holds::play(world).await,
    })
}

pub(crate) fn run_with(
    seed: u64,
    trace: Trace,
    scenario: impl FnOnce() -> Scenario,
    play: impl AsyncFnOnce(&Rc<World>) -> Result<(), Finding>,
) -> Outcome {
    let _seeded = simulation::seed(seed);
    let panics_before = panics();

    in_virtual_time(async {
        let world = Rc::new(World::new(scenario(), trace));
        let mut calls = 0;
        let played = async {
            play(&world).await?;
            calls = world.faults().calls;
            leftovers::check(&world).await
        };

        tokio::select! {
            biased;
            _ = world.finding.wait() => {}
            () = world.inject_faults() => unreachable!("the network keeps its chooser"),
            () = world.keep_checking_stored_holds() => unreachable!("the network keeps its check"),
            () = meddle(&world) => unreachable!("a meddler never ends"),
            result = played => result.unwrap_or_else(|finding| world.report(finding)),
        }

        let panicked = (panics() > panics_before).then(|| (Violation::Panicked, "see the message above".to_owned()));
        let faults = world.faults().struck;
        Outcome {
            scenario: world.scenario.clone(),
            finding: panicked.or_else(|| world.finding.get().cloned()),
            holds: world.holds.get(),
            calls,
            faults,
            longest_wait: world.longest_wait.get(),
            trace: trace_of(&world),
        }
    })
}

async fn meddle(world: &World) {
    let Some(meddler) = world.scenario.meddler else {
        return std::future::pending().await;
    };
    loop {
        sleep(ms(fastrand::u64(1..40))).await;
        meddler(&world.observer).await;
    }
}

fn trace_of(world: &World) -> Vec<String> {
    let Some(notes) = &world.notes else { return Vec::new() };
    let mut trace = world.network.trace();
    trace.append(&mut notes.take());
    trace.sort_by_cached_key(|line| time_of(line));
    trace
}

/// Reads the time at the start of a line, such as `0ns`, `12ms` or `1.5s`.
fn time_of(line: &str) -> Duration {
    let time = line.split(' ').next().unwrap();
    let number = time.trim_end_matches(char::is_alphabetic).parse().unwrap();
    Duration::from_secs_f64(number) / if time.ends_with("ms") { 1_000 } else { 1 }
}
