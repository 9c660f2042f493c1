//! Draws the chart of the repository's README: a panel of bars for each main workload on each store.
//!
//! The background is transparent, and the colours have enough contrast on both white and black.

use crate::arena::Round;
use crate::contender::Contender;
use crate::figure::Figure;
use crate::server::Deployment;
use crate::table::{result, rounded};

/// The two lines of each column's heading.
const COLUMNS: [[&str; 2]; 4] = [
    ["one task", "on one name"],
    ["64 tasks", "always on new names"],
    ["32 tasks on one name", "no work inside"],
    ["32 tasks on one name", "two round trips inside"],
];

const REDIS_PANELS: &[&str] = &["one-core", "new-names", "one-name", "one-name-work"];
const ENSEMBLE_PANELS: &[&str] = &["one-task", "new-names", "one-name"];

/// The heading of each row, and the names of the workloads in its panels.
const ROWS: [(Deployment, &str, &[&str]); 3] = [
    (Deployment::Redis, "Redis", REDIS_PANELS),
    (Deployment::EtcdThree, "etcd", ENSEMBLE_PANELS),
    (Deployment::ZooKeeperThree, "ZooKeeper", ENSEMBLE_PANELS),
];

const GREY: &str = "#737b85";
const BLUE: &str = "#2f7de1";

// In pixels.
const LABEL_WIDTH: f64 = 100.0;
const PANEL_WIDTH: f64 = 190.0;
const LONGEST_BAR: f64 = 110.0;
const LINE_HEIGHT: f64 = 20.0;

/// The rounds of all measured lines.
#[derive(Debug, Default)]
pub(crate) struct Chart(Vec<(Deployment, &'static str, Vec<Round>)>);

impl Chart {
    pub(crate) fn add(&mut self, deployment: Deployment, line: &'static str, rounds: Vec<Round>) {
        self.0.push((deployment, line, rounds));
    }

    fn rate(&self, deployment: Deployment, line: &str, contender: Contender) -> Option<f64> {
        let mut lines = self.0.iter();
        let (.., rounds) = lines.find(|measured| (measured.0, measured.1) == (deployment, line))?;
        result(rounds, contender, Figure::Rate)
    }

    /// The chart as SVG.
    pub(crate) fn draw(&self) -> String {
        let left_edges = [0.0, 1.0, 2.0, 3.0].map(|column| LABEL_WIDTH + column * PANEL_WIDTH);
        let (width, mut y) = (LABEL_WIDTH + 4.0 * PANEL_WIDTH, LINE_HEIGHT);
        let mut shapes = text(
            0.0,
            y,
            GREY,
            "normal",
            "Locks per second. Longer is better, and each panel has its own scale.",
        );
        y += 2.5 * LINE_HEIGHT;
        for (x, [heading, detail]) in left_edges.into_iter().zip(COLUMNS) {
            shapes += &text(x, y - LINE_HEIGHT, GREY, "bold", heading);
            shapes += &text(x, y, GREY, "normal", detail);
        }
        for (deployment, heading, lines) in ROWS {
            shapes += &format!(
                "<path d='M0 {}h{width}' stroke='{GREY}' opacity='.4'/>\n",
                y + LINE_HEIGHT / 2.0
            );
            y += 1.5 * LINE_HEIGHT;
            shapes += &text(0.0, y, GREY, "bold", heading);
            let mut contenders = Contender::on(deployment).to_vec();
            contenders.retain(|&contender| contender != Contender::Plain);
            for &contender in &contenders {
                y += LINE_HEIGHT;
                let colour = if contender.is_ours() { BLUE } else { GREY };
                shapes += &text(0.0, y, colour, "normal", contender.title());
                for (x, line) in left_edges.into_iter().zip(lines) {
                    let rates = contenders
                        .iter()
                        .filter_map(|&other| self.rate(deployment, line, other));
                    let best = rates.fold(0.0, f64::max);
                    let rate = self.rate(deployment, line, contender);
                    shapes.extend(rate.map(|rate| bar(x, y, colour, rate, best)));
                }
            }
        }
        let height = y + LINE_HEIGHT / 2.0;
        format!(
            "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}' \
             font-family='system-ui, sans-serif' font-size='14'>\n{shapes}</svg>\n"
        )
    }
}

/// A bar that starts at zero, and its value. That of the fastest library is bold.
fn bar(x: f64, baseline: f64, colour: &str, rate: f64, best: f64) -> String {
    let (top, length) = (baseline - 12.0, (LONGEST_BAR * rate / best).round().max(1.0));
    let weight = if rate < best { "normal" } else { "bold" };
    let value = text(x + length + 6.0, baseline, colour, weight, &rounded(rate));
    format!("<rect x='{x}' y='{top}' width='{length}' height='14' fill='{colour}'/>\n{value}")
}

fn text(x: f64, baseline: f64, colour: &str, weight: &str, content: &str) -> String {
    format!("<text x='{x}' y='{baseline}' fill='{colour}' font-weight='{weight}'>{content}</text>\n")
}

#[cfg(test)]
mod tests {
    use super::ROWS;
    use crate::line::LINES;

    #[test]
    fn each_panel_shows_a_line_that_is_measured() {
        for (deployment, _, names) in ROWS {
            for &name in names {
                let line = LINES.iter().find(|line| line.name == name);
                assert!(
                    line.is_some_and(|line| line.deployments.contains(&deployment)),
                    "{name} on {deployment:?}"
                );
            }
        }
    }
}
