//! One figure of a race, as a row per contender.

use super::{Goal, Row, Unit};
use crate::contender::Contender;
use crate::samples::Samples;

#[derive(Debug)]
pub(crate) struct Figure(Vec<(Contender, Samples, Row)>);

impl Figure {
    pub(crate) fn new(what: &str, unit: Unit, results: impl Iterator<Item = (Contender, Samples)>) -> Self {
        let entries = results.map(|(contender, samples)| {
            let row = Row::new(format!("{what}: {}", contender.title()), unit, &samples);
            (contender, samples, row)
        });
        Self(entries.collect())
    }

    /// Shows each other contender's ratio to `baseline`.
    pub(crate) fn against(self, baseline: Contender) -> Self {
        let others: Vec<_> = self
            .0
            .iter()
            .map(|entry| entry.0)
            .filter(|other| *other != baseline)
            .collect();
        self.compare(&others, baseline, |row| row)
    }

    /// Sets a goal for the value of each of `contenders`.
    pub(crate) fn goal(self, contenders: &[Contender], goal: Goal) -> Self {
        self.change(contenders, |_, row| row.goal(goal))
    }

    /// Sets a goal for the ratio of each of `contenders` to `baseline`.
    pub(crate) fn ratio_goal(self, contenders: &[Contender], goal: Goal, baseline: Contender) -> Self {
        self.compare(contenders, baseline, |row| row.ratio_goal(goal))
    }

    pub(crate) fn rows(self) -> Vec<Row> {
        self.0.into_iter().map(|(_, _, row)| row).collect()
    }

    fn compare(self, contenders: &[Contender], baseline: Contender, then: impl Fn(Row) -> Row) -> Self {
        let theirs = self.0.iter().find(|entry| entry.0 == baseline);
        let theirs = theirs.map(|entry| entry.1.clone()).unwrap_or_default();
        self.change(contenders, |ours, row| {
            then(row.ratio(ours.relative_to(&theirs), baseline.short_title()))
        })
    }

    fn change(mut self, contenders: &[Contender], change: impl Fn(&Samples, Row) -> Row) -> Self {
        for (_, samples, row) in self.0.iter_mut().filter(|entry| contenders.contains(&entry.0)) {
            *row = change(samples, row.clone());
        }
        self
    }
}
