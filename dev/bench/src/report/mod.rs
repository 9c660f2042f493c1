//! Result tables and the formatting of their values.

mod figure;
pub(crate) mod markdown;
pub(crate) mod summary;
pub(crate) mod terminal;

pub(crate) use self::figure::Figure;
use crate::samples::Samples;

/// How a figure is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Nanoseconds,
    Microseconds,
    Milliseconds,
    PerSecond,
    Percent,
    Count,
}

impl Unit {
    pub(crate) fn show(self, value: f64) -> String {
        if value.is_nan() {
            return "–".to_owned();
        }
        match self {
            Self::Nanoseconds => format!("{value:.0} ns"),
            Self::Microseconds => format!("{value:.1} µs"),
            Self::Milliseconds => format!("{value:.2} ms"),
            Self::PerSecond => format!("{} /s", grouped(value)),
            Self::Percent => format!("{value:.2} %"),
            Self::Count => grouped(value),
        }
    }
}

/// Formats a number with thousands separators. Fractions below 100 keep one decimal.
fn grouped(value: f64) -> String {
    if (value - value.round()).abs() >= 0.005 && value < 100.0 {
        return format!("{value:.1}");
    }
    let digits = format!("{value:.0}");
    let mut shown = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            shown.push(',');
        }
        shown.push(digit);
    }
    shown
}

/// An upper or lower bound that a result should meet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Goal {
    AtMost(f64),
    AtLeast(f64),
}

impl Goal {
    fn is_met(self, value: f64) -> bool {
        match self {
            Self::AtMost(bound) => value <= bound,
            Self::AtLeast(bound) => value >= bound,
        }
    }

    fn sign(self) -> (&'static str, f64) {
        match self {
            Self::AtMost(bound) => ("≤", bound),
            Self::AtLeast(bound) => ("≥", bound),
        }
    }
}

/// A goal and how a result compares with it.
#[derive(Clone, Debug)]
struct Verdict {
    goal: String,
    result: String,
    /// `None` if the result or its baseline was not measured.
    met: Option<bool>,
}

impl Verdict {
    fn new(goal: Goal, value: f64, show: impl Fn(f64) -> String) -> Self {
        let (sign, bound) = goal.sign();
        Self {
            goal: format!("{sign} {}", show(bound)),
            result: show(value),
            met: (!value.is_nan()).then(|| goal.is_met(value)),
        }
    }

    fn word(&self) -> &'static str {
        match self.met {
            Some(true) => "yes",
            Some(false) => "**no**",
            None => "not measured",
        }
    }
}

fn show_ratio(ratio: f64, to: &str) -> String {
    let digits = if ratio < 0.1 { 4 } else { 2 };
    format!("{ratio:.digits$} × {to}")
}

/// One row of a table.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    what: String,
    value: f64,
    range: Option<(f64, f64)>,
    unit: Unit,
    ratios: Vec<(f64, &'static str)>,
    verdicts: Vec<Verdict>,
}

impl Row {
    pub(crate) fn new(what: impl Into<String>, unit: Unit, samples: &Samples) -> Self {
        Self {
            what: what.into(),
            value: samples.median(),
            range: Some((samples.smallest(), samples.largest())).filter(|(low, high)| low < high),
            unit,
            ratios: Vec::new(),
            verdicts: Vec::new(),
        }
    }

    /// A row with a dash, for a contender that lacks the feature.
    pub(crate) fn dash(what: impl Into<String>) -> Self {
        Self::new(what, Unit::Count, &Samples::default())
    }

    /// Adds a ratio with the name of its baseline.
    pub(crate) fn ratio(mut self, ratio: f64, to: &'static str) -> Self {
        self.ratios.retain(|(_, other)| *other != to);
        self.ratios.push((ratio, to));
        self
    }

    /// Checks the last ratio against a goal.
    pub(crate) fn ratio_goal(mut self, goal: Goal) -> Self {
        if let Some((ratio, to)) = self.ratios.last() {
            self.verdicts
                .push(Verdict::new(goal, *ratio, |ratio| show_ratio(ratio, to)));
        }
        self
    }

    /// Checks the value against a goal.
    pub(crate) fn goal(mut self, goal: Goal) -> Self {
        self.verdicts
            .push(Verdict::new(goal, self.value, |value| self.unit.show(value)));
        self
    }

    /// The cells: label, median, range, ratio, goal, and whether the goal is met.
    fn cells(&self) -> [String; 6] {
        let range = self
            .range
            .map(|(low, high)| [self.unit.show(low), self.unit.show(high)]);
        let range = range
            .filter(|[low, high]| low != high)
            .map(|ends| ends.join(" to "))
            .unwrap_or_default();
        let measured = self.ratios.iter().filter(|(ratio, _)| !ratio.is_nan());
        let ratios: Vec<_> = measured.map(|(ratio, to)| show_ratio(*ratio, to)).collect();
        let (goals, met): (Vec<_>, Vec<_>) = self
            .verdicts
            .iter()
            .map(|verdict| (&*verdict.goal, verdict.word()))
            .unzip();
        [
            self.what.clone(),
            self.unit.show(self.value),
            range,
            ratios.join("; "),
            goals.join("; "),
            met.join("; "),
        ]
    }
}

const HEADINGS: [&str; 6] = ["", "median", "range", "ratio", "goal", "met"];

/// The results of one benchmark.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub(crate) title: String,
    /// How it was measured, in a sentence or two.
    pub(crate) note: String,
    pub(crate) rows: Vec<Row>,
}

impl Table {
    pub(crate) fn of_figures(
        title: impl Into<String>,
        note: impl Into<String>,
        figures: impl IntoIterator<Item = Figure>,
    ) -> Self {
        Self {
            title: title.into(),
            note: note.into(),
            rows: figures.into_iter().flat_map(Figure::rows).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Goal, Unit};

    #[test]
    fn figures_are_readable() {
        assert_eq!(Unit::PerSecond.show(1_234_567.8), "1,234,568 /s");
        assert_eq!(Unit::Count.show(999.0), "999");
        assert_eq!(Unit::Count.show(12.5), "12.5");
        assert_eq!(Unit::Microseconds.show(f64::NAN), "–");
    }

    #[test]
    fn a_goal_has_a_side_and_a_missing_value_meets_none() {
        assert!(Goal::AtMost(1.1).is_met(1.1) && !Goal::AtMost(1.1).is_met(1.11));
        assert!(Goal::AtLeast(0.85).is_met(0.9) && !Goal::AtLeast(0.85).is_met(0.8));
        assert!(!Goal::AtMost(1.0).is_met(f64::NAN) && !Goal::AtLeast(1.0).is_met(f64::NAN));
    }
}
