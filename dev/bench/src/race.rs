//! Runs the contenders in alternating rounds, so that background load affects them equally.

use std::collections::BTreeMap;

use crate::contender::Contender;
use crate::report::{Figure, Unit};
use crate::samples::Samples;

/// The result of each contender in each round.
#[derive(Debug)]
pub(crate) struct Race<T>(BTreeMap<Contender, Vec<T>>);

impl<T> Race<T> {
    /// Runs `rounds` rounds, each starting with a different contender.
    pub(crate) async fn run(
        contenders: &[Contender],
        rounds: u16,
        mut turn: impl AsyncFnMut(Contender, u16) -> T,
    ) -> Self {
        let mut results: BTreeMap<Contender, Vec<T>> = BTreeMap::new();
        for round in 0..rounds {
            let first = usize::from(round) % contenders.len().max(1);
            for contender in contenders[first..].iter().chain(&contenders[..first]) {
                let result = turn(*contender, round).await;
                results.entry(*contender).or_default().push(result);
            }
        }
        Self(results)
    }

    /// Extracts one figure for all contenders that ran.
    pub(crate) fn figure(&self, what: &str, unit: Unit, figure: impl Fn(&T) -> f64) -> Figure {
        let results = self
            .0
            .keys()
            .map(|contender| (*contender, self.samples(*contender, &figure)));
        Figure::new(what, unit, results)
    }

    /// Extracts one value per round from a contender's results.
    pub(crate) fn samples(&self, contender: Contender, figure: impl Fn(&T) -> f64) -> Samples {
        let mut samples = Samples::default();
        for result in self.0.get(&contender).into_iter().flatten() {
            samples.push(figure(result));
        }
        samples
    }
}
