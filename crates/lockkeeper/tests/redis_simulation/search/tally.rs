//! Sums up many runs: how much they have done, and how often each exception of the oracle was needed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::run::Outcome;
use crate::oracle::Verdict;

/// How many violations the summary describes.
const MAX_LISTED: usize = 60;

#[derive(Default)]
pub(super) struct Tally {
    runs: u64,
    holds: usize,
    simulated: Duration,
    /// The real time of all runs together.
    taken: Duration,
    /// The seeds in which each verdict was given.
    seeds: BTreeMap<Verdict, BTreeSet<u64>>,
    /// The first violation of each seed that has one.
    violations: BTreeMap<u64, String>,
}

impl Tally {
    pub(super) fn add(&mut self, seed: u64, outcome: &Outcome, taken: Duration) {
        self.runs += 1;
        self.holds += outcome.holds;
        self.simulated += outcome.length;
        self.taken += taken;

        for finding in &outcome.findings {
            self.seeds.entry(finding.verdict).or_default().insert(seed);
        }
        if let Some(finding) = outcome.violation() {
            self.violations
                .insert(seed, format!("{:?}: {finding}", outcome.scenario.setup));
        }
    }

    pub(super) fn first_violation(&self) -> Option<u64> {
        self.violations.keys().next().copied()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { runs, holds, .. } = self;
        let seconds = self.simulated.as_secs();
        let speed = self.simulated.div_duration_f64(self.taken);
        writeln!(
            f,
            "{runs} runs with {holds} holds in {seconds} s, {speed:.0} times as fast as real time on a core"
        )?;

        for (verdict, seeds) in &self.seeds {
            let first: Vec<_> = seeds.iter().take(5).collect();
            writeln!(f, "{:>7} runs: {verdict:?}, first in {first:?}", seeds.len())?;
        }
        for (seed, violation) in self.violations.iter().take(MAX_LISTED) {
            writeln!(f, "seed {seed}: {violation}")?;
        }
        Ok(())
    }
}
