//! The summary at the top of `dev/bench/README.md`: the rates beside the fastest other library, and the missed goals.

use super::{Row, Table, Verdict};
use crate::contender::{Contender, LIBRARIES};

pub(super) const RATE_HEADINGS: [&str; 4] = [
    "pairs of lock and unlock",
    "Lockkeeper",
    "plain layout",
    "fastest other library",
];

pub(super) const MISSED_HEADINGS: [&str; 4] = ["benchmark", "missed goal", "result", "goal"];

/// Returns `None` if the table has no rate of pairs for Lockkeeper.
pub(super) fn rates(table: &Table) -> Option<[String; 4]> {
    let fastest = |contenders: &[Contender]| {
        let rows = contenders.iter().filter_map(|contender| {
            let what = format!("pairs: {}", contender.title());
            Some((table.rows.iter().find(|row| row.what == what)?, contender.short_title()))
        });
        rows.max_by(|one, other| one.0.value.total_cmp(&other.0.value))
            .map(|(row, title)| (row.unit.show(row.value), title))
    };
    let other = fastest(&[LIBRARIES, &[Contender::JavaFair]].concat());
    Some([
        table.title.clone(),
        fastest(&[Contender::Redisson, Contender::Fair])?.0,
        fastest(&[Contender::Plain]).unwrap_or_default().0,
        other
            .map(|(rate, title)| format!("{rate} ({title})"))
            .unwrap_or_default(),
    ])
}

pub(super) fn missed(tables: &[Table]) -> Vec<[String; 4]> {
    goals(tables, false)
}

pub(super) fn goals(tables: &[Table], met: bool) -> Vec<[String; 4]> {
    verdicts(tables, Some(met))
        .map(|(table, row, verdict)| [&table.title, &row.what, &verdict.result, &verdict.goal].map(String::clone))
        .collect()
}

/// Says how many goals were met.
pub(crate) fn sentence(tables: &[Table]) -> String {
    let [met, missed, unmeasured] = [Some(true), Some(false), None].map(|met| verdicts(tables, met).count());
    let rest = match unmeasured {
        0 => String::new(),
        _ => format!(", and {unmeasured} more could not be measured"),
    };
    format!("Lockkeeper met {met} of {} goals{rest}.", met + missed)
}

fn verdicts(tables: &[Table], met: Option<bool>) -> impl Iterator<Item = (&Table, &Row, &Verdict)> {
    let rows = tables
        .iter()
        .flat_map(|table| table.rows.iter().map(move |row| (table, row)));
    rows.flat_map(|(table, row)| row.verdicts.iter().map(move |verdict| (table, row, verdict)))
        .filter(move |(_, _, verdict)| verdict.met == met)
}

#[cfg(test)]
mod tests {
    use crate::contender::Contender::{BareSet, Plain, Redisson, Redsync, Rslock, Rueidislock};
    use crate::contender::LAYOUTS;
    use crate::report::{Figure, Goal, Table, Unit};
    use crate::samples::Samples;

    #[test]
    fn the_summary_names_the_fastest_library_and_hides_no_goal() {
        let rates = [
            (Redisson, 10.0),
            (Plain, 30.0),
            (Rslock, 20.0),
            (Redsync, 25.0),
            (BareSet, 99.0),
        ];
        let results = rates.into_iter().map(|(contender, rate)| {
            let mut samples = Samples::default();
            samples.push(rate);
            (contender, samples)
        });
        let figure = Figure::new("pairs", Unit::Count, results)
            .ratio_goal(LAYOUTS, Goal::AtLeast(1.0), Rslock)
            .ratio_goal(&[Plain], Goal::AtLeast(1.0), Rueidislock);
        let tables = [Table::of_figures("A", "", [figure])];
        assert_eq!(super::rates(&tables[0]).unwrap(), ["A", "10", "30", "25 (redsync)"]);
        assert_eq!(
            super::missed(&tables),
            [["A", "pairs: Lockkeeper", "0.50 × rslock", "≥ 1.00 × rslock"]]
        );
        assert_eq!(
            super::sentence(&tables),
            "Lockkeeper met 1 of 2 goals, and 1 more could not be measured."
        );
    }
}
