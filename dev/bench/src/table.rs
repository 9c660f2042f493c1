//! Formats the results on one deployment as a Markdown table.

use std::fmt;

use crate::arena::Round;
use crate::contender::Contender;
use crate::figure::{Figure, median};
use crate::line::Line;

/// A table with a row for each figure of each workload, and a column for each contender or size.
#[derive(Debug)]
pub(crate) struct Table {
    title: String,
    columns: Vec<String>,
    rows: Vec<Vec<String>>,
    /// The workload of the last row. Only its first row names it.
    workload: &'static str,
}

impl Table {
    pub(crate) fn of_contenders(title: &str, contenders: &[Contender]) -> Self {
        let columns = contenders.iter().map(|contender| contender.title().to_owned());
        Self::new(title.to_owned(), columns, "ratio")
    }

    pub(crate) fn of_sizes(title: &str, sizes: &[u32]) -> Self {
        let columns = sizes.iter().map(|&size| rounded(size.into()).replace(".0", ""));
        Self::new(format!("{title}: the cost of each hold or waiter"), columns, "growth")
    }

    fn new(title: String, columns: impl Iterator<Item = String>, ratio: &str) -> Self {
        Self {
            title,
            columns: columns.chain([ratio.to_owned()]).collect(),
            rows: Vec::new(),
            workload: "",
        }
    }

    pub(crate) fn add_line(&mut self, line: &Line, contenders: &[Contender], rounds: &[Round]) {
        for &figure in line.figures {
            let results: Vec<_> = contenders
                .iter()
                .map(|&contender| result(rounds, contender, figure))
                .collect();
            self.add_row(line.title, figure, &results, ratio(rounds, figure));
        }
    }

    /// Adds a row, unless it has no results.
    pub(crate) fn add_row(
        &mut self,
        workload: &'static str,
        figure: Figure,
        results: &[Option<f64>],
        ratio: Option<f64>,
    ) {
        if results.iter().all(Option::is_none) {
            return;
        }

        let is_first = std::mem::replace(&mut self.workload, workload) != workload;
        let mut row = vec![
            if is_first { workload } else { "" }.to_owned(),
            figure.title().to_owned(),
        ];
        row.extend(results.iter().map(|result| result.map_or_else(String::new, rounded)));

        // A ratio of values that are shown as zero would be noise.
        let has_zero = row.iter().any(|cell| cell == "0");
        row.push(ratio.filter(|_| !has_zero).map_or_else(String::new, shown_ratio));
        self.rows.push(row);
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "## {}\n", self.title)?;
        writeln!(f, "| workload | figure | {} |", self.columns.join(" | "))?;
        writeln!(f, "|---|---|{}", "--:|".repeat(self.columns.len()))?;
        for row in &self.rows {
            writeln!(f, "| {} |", row.join(" | "))?;
        }
        Ok(())
    }
}

/// Reads a contender's figure back from tables that were printed.
pub(crate) fn printed_result(tables: &str, workload: &str, contender: Contender, figure: Figure) -> Option<f64> {
    let mut column = None;
    let mut current = "";
    for row in tables.lines() {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let ["", first, second, ..] = cells[..] else {
            continue;
        };

        if first == "workload" {
            column = cells.iter().position(|&cell| cell == contender.title());
        }
        if !first.is_empty() {
            current = first;
        }
        if current == workload && second == figure.title() {
            return cells.get(column?)?.replace(',', "").parse().ok();
        }
    }
    None
}

/// Prints the rates of each round. The tables have only the medians, which hide the noise.
pub(crate) fn report_rates(rounds: &[Round]) {
    for round in rounds {
        let rate_of = |&contender: &Contender| {
            let rate = value(round, contender, Figure::Rate)?;
            Some(format!("{} {}", contender.title(), rounded(rate)))
        };

        let rates: Vec<_> = round.keys().filter_map(rate_of).collect();
        if !rates.is_empty() {
            eprintln!("  pairs/s: {}", rates.join("; "));
        }
    }
}

/// The median of a contender's figure over the rounds.
pub(crate) fn result(rounds: &[Round], contender: Contender, figure: Figure) -> Option<f64> {
    median(rounds.iter().filter_map(|round| value(round, contender, figure)))
}

fn value(round: &Round, contender: Contender, figure: Figure) -> Option<f64> {
    round.get(&contender)?.get(&figure).copied()
}

/// The median ratio of Lockkeeper to the best other library in the same round, whose values share the same noise.
///
/// If no other library took part, Lockkeeper is compared with [`Contender::ReplicasZero`].
fn ratio(rounds: &[Round], figure: Figure) -> Option<f64> {
    let in_round = |round: &Round| {
        let others = round.keys().filter(|contender| !contender.is_ours());
        let values = others.filter_map(|&contender| value(round, contender, figure));
        let best = values.reduce(|one, other| figure.better(one, other));
        let best = best.or_else(|| value(round, Contender::ReplicasZero, figure))?;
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

/// Shows a value with three significant digits, and one decimal unless it is below 0.1.
pub(crate) fn rounded(value: f64) -> String {
    if (0.005..0.1).contains(&value) {
        return format!("{value:.2}");
    }
    if (0.1..10.0).contains(&value) {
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
    fn a_printed_table_is_read_back() {
        let mut table = Table::of_contenders("Redis", &[Contender::Lockkeeper, Contender::Redisson]);
        table.add_row("one", Figure::Rate, &[Some(1.0), None], None);
        table.add_row("two", Figure::Rate, &[Some(2.0), Some(3.0)], None);
        table.add_row("two", Figure::LongestWait, &[Some(4.0), Some(5_600.0)], None);

        let read = |workload, figure| printed_result(&table.to_string(), workload, Contender::Redisson, figure);
        assert_eq!(read("two", Figure::LongestWait), Some(5_600.0));
        assert_eq!(read("one", Figure::LongestWait), None);
        assert_eq!(read("one", Figure::Rate), None);
    }

    #[test]
    fn values_have_three_significant_digits() {
        let shown = [0.0, 0.001, 0.03, 2.04, 27.3, 999.6, 8_563.0, 345_912.0, 1_234_567.0].map(rounded);
        assert_eq!(
            shown,
            ["0", "0", "0.03", "2.0", "27", "1,000", "8,560", "346,000", "1,230,000"]
        );
    }

    #[test]
    fn a_ratio_compares_with_the_best_other_library_within_rounds() {
        // Each round has one value for each of these contenders.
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
