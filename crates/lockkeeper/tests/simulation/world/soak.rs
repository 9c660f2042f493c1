//! Runs scenarios from consecutive seeds, and says how to replay the one that fails.

use std::time::Duration;

use lockkeeper_testkit::{first_seed, is_thorough, run_length, setting};

use super::run::{Outcome, Trace, run};
use super::scenario::Scenario;

/// How much of a list of cases a test runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Extent {
    /// A part that the seed chooses: one in 7 in a thorough run, and otherwise one in 35.
    Sample,
    Whole,
}

impl Extent {
    pub(crate) fn of<T>(self, seed: u64, cases: impl Iterator<Item = T>) -> Vec<T> {
        let mut cases: Vec<_> = cases.collect();
        if matches!(self, Self::Sample) {
            fastrand::Rng::with_seed(seed).shuffle(&mut cases);
            let one_in = if is_thorough() { 7 } else { 35 };
            cases.truncate(cases.len().div_ceil(one_in));
        }
        cases
    }
}

/// How many events of a failed run are printed, unless `LOCKKEEPER_TRACE` asks for another number.
const TRACE_TAIL: usize = 60;

/// Runs a scenario. After a violation, it runs it again to print the end of its trace.
pub(crate) fn survive(seed: u64, scenario: impl Fn() -> Scenario) -> Outcome {
    let folder = std::env::var_os("LOCKKEEPER_SAVE_TRACES");
    let thread = std::thread::current();
    let tracing = if folder.is_some() { Trace::On } else { Trace::Off };
    let outcome = run(seed, tracing, &scenario);

    if let Some(folder) = folder {
        let file = format!("{}-{seed}", thread.name().unwrap_or_default().replace("::", "-"));
        std::fs::write(std::path::Path::new(&folder).join(file), outcome.trace.join("\n")).unwrap();
    }

    let Some((violation, detail)) = &outcome.finding else {
        return outcome;
    };

    let trace = run(seed, Trace::On, &scenario).trace;
    let shown = setting("LOCKKEEPER_TRACE").map_or(TRACE_TAIL, |lines| lines.try_into().unwrap());
    panic!(
        "{}\n\n{:?}\n\n{violation:?} {detail}\n\nReplay this run with:\n\
         LOCKKEEPER_SEED={seed} LOCKKEEPER_HOLDS=1 LOCKKEEPER_THOROUGH=1 LOCKKEEPER_LANES=all \
         cargo test --test simulation -- --exact {}",
        trace[trace.len().saturating_sub(shown)..].join("\n"),
        outcome.scenario,
        thread.name().unwrap_or_default(),
    );
}

/// Runs random scenarios until they have had this many holds, or as many as `LOCKKEEPER_HOLDS` says.
pub(crate) fn soak(holds: u64, scenario: impl Fn() -> Scenario) {
    let wanted = run_length("LOCKKEEPER_HOLDS", holds);
    let first = first_seed();

    let mut runs = 0;
    let mut holds = 0;
    let mut faults = 0;
    let mut longest_wait = Duration::ZERO;
    while holds < wanted && runs < wanted {
        let outcome = survive(first.wrapping_add(runs), &scenario);
        runs += 1;
        holds += outcome.holds;
        faults += outcome.faults;
        longest_wait = longest_wait.max(outcome.longest_wait);
    }

    assert!(holds >= wanted, "{runs} runs had only {holds} holds");
    note!("seed {first}: {runs} runs, {holds} holds, {faults} faults, longest wait {longest_wait:?}");
}
