//! The shapes of the charts. Lengths are in pixels.
//!
//! The background is transparent, and the colours have enough contrast on both white and black.

use crate::contender::Contender;
use crate::figure::Figure;
use crate::table::rounded;

pub(crate) const GREY: &str = "#737b85";
const BLUE: &str = "#2f7de1";

/// Bars that share a scale.
#[derive(Debug)]
pub(crate) struct Panel {
    pub(crate) x: f64,
    pub(crate) longest_bar: f64,
    pub(crate) figure: Figure,
    pub(crate) values: Vec<f64>,
}

impl Panel {
    /// A bar that starts at zero, and its value. The best value is bold.
    pub(crate) fn bar(&self, baseline: f64, colour: &str, value: f64) -> String {
        let largest = self.values.iter().copied().fold(value, f64::max);
        let length = (self.longest_bar * value / largest).round().max(1.0);
        let x = self.x;
        let top = baseline - 12.0;

        let is_best = self
            .values
            .iter()
            .all(|&other| self.figure.better(value, other) == value);
        let weight = if is_best { "bold" } else { "normal" };
        let value = text(x + length + 6.0, baseline, colour, weight, &rounded(value));
        format!("<rect x='{x}' y='{top}' width='{length}' height='14' fill='{colour}'/>\n{value}")
    }
}

pub(crate) const fn colour(contender: Contender) -> &'static str {
    if contender.is_ours() { BLUE } else { GREY }
}

pub(crate) fn text(x: f64, baseline: f64, colour: &str, weight: &str, content: &str) -> String {
    format!("<text x='{x}' y='{baseline}' fill='{colour}' font-weight='{weight}'>{content}</text>\n")
}

/// A horizontal line across the chart.
pub(crate) fn rule(y: f64, width: f64) -> String {
    format!("<path d='M0 {y}h{width}' stroke='{GREY}' opacity='.4'/>\n")
}

pub(crate) fn document(width: f64, height: f64, shapes: &str) -> String {
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}' \
         font-family='system-ui, sans-serif' font-size='14'>\n{shapes}</svg>\n"
    )
}
