//! Formats the results on one store as a Markdown table.

use std::fmt;

use crate::arena::Round;
use crate::contender::Contender;
use crate::figure::{Figure, median};
use crate::line::Line;

/// A table with a column for each contender, and a row for each figure of each line.
#[derive(Debug)]
pub(crate) struct Table {
    title: String,
    contenders: Vec<Contender>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(title: &str, contenders: &[Contender]) -> Self {
        Self {
            title: title.to_owned(),
            contenders: contenders.to_vec(),
            rows: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, line: &Line, rounds: &[Round]) {
        let mut title = line.title;
        for &figure in line.figures {
            let result = |contender| median(rounds.iter().filter_map(|round| value(round, contender, figure)));
            let results: Vec<_> = self.contenders.iter().copied().map(result).collect();
            if results.iter().any(Option::is_some) {
                let mut row = vec![std::mem::take(&mut title).to_owned(), figure.title().to_owned()];
                row.extend(
                    results
                        .into_iter()
                        .map(|result| result.map_or_else(String::new, rounded)),
                );
                row.push(ratio(rounds, figure).map_or_else(String::new, shown_ratio));
                self.rows.push(row);
            }
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let titles: Vec<_> = self.contenders.iter().map(|contender| contender.title()).collect();
        writeln!(
            f,
            "## {}\n\n| workload | figure | {} | ratio |",
            self.title,
            titles.join(" | ")
        )?;
        writeln!(f, "|---|---|{}", "--:|".repeat(titles.len() + 1))?;
        self.rows
            .iter()
            .try_for_each(|row| writeln!(f, "| {} |", row.join(" | ")))
    }
}

fn value(round: &Round, contender: Contender, figure: Figure) -> Option<f64> {
    round.get(&contender)?.get(&figure).copied()
}

/// The median ratio of Lockkeeper to the best other library in the same round, whose values share the same noise.
fn ratio(rounds: &[Round], figure: Figure) -> Option<f64> {
    let in_round = |round: &Round| {
        let others = round.keys().filter(|contender| !contender.is_ours());
        let values = others.filter_map(|&contender| value(round, contender, figure));
        let best = values.reduce(|one, other| figure.better(one, other))?;
        Some(value(round, Contender::Lockkeeper, figure)? / best)
    };
    median(rounds.iter().filter_map(in_round)).filter(|ratio| ratio.is_finite())
}

fn shown_ratio(ratio: f64) -> String {
    if ratio < 10.0 {
        format!("{ratio:.2}")
    } else {
        rounded(ratio)
    }
}

/// Shows a value with three significant digits, and at most one decimal.
fn rounded(value: f64) -> String {
    if value > 0.0 && value < 10.0 {
        return format!("{value:.1}");
    }
    let unit = 10_f64.powf((value.log10().floor() - 2.0).max(0.0));
    let mut digits = format!("{:.0}", (value / unit).round() * unit);
    for comma in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(comma, ',');
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_three_significant_digits() {
        let shown = [0.0, 2.04, 27.3, 999.6, 8_563.0, 345_912.0, 1_234_567.0].map(rounded);
        assert_eq!(shown, ["0", "2.0", "27", "1,000", "8,560", "346,000", "1,230,000"]);
    }

    #[test]
    fn a_ratio_compares_with_the_best_other_library_within_rounds() {
        let ratio_of = |figure, rounds: &[[f64; 4]]| {
            let contenders = [
                Contender::Lockkeeper,
                Contender::Plain,
                Contender::Rslock,
                Contender::Redsync,
            ];
            let figures = |value| [(figure, value)].into();
            let round = |values: &[f64; 4]| contenders.into_iter().zip(values.map(figures)).collect();
            ratio(&rounds.iter().map(round).collect::<Vec<Round>>(), figure)
        };
        // The second round was slow for all, which must not affect the ratio.
        let rounds = [[80.0, 90.0, 40.0, 20.0], [8.0, 1.0, 4.0, 2.0]];
        assert_eq!(ratio_of(Figure::Rate, &rounds), Some(2.0));
        assert_eq!(ratio_of(Figure::LongestWait, &rounds), Some(4.0));
        assert_eq!(ratio_of(Figure::BytesLeft, &[[145.0, 145.0, 0.0, 0.0]]), None);
    }
}
