//! Shows the main workloads on each store: as a chart, and as a short table.

use crate::arena::Round;
use crate::contender::Contender::{self, Lockkeeper, Redisson, Rslock, Rueidislock};
use crate::figure::Figure::{self, LongestWait, Rate};
use crate::server::Deployment;
use crate::svg::{self, GREY, Panel, rule, text};
use crate::table::{result, rounded};

/// A workload with one panel for each of its figures.
struct ChartColumn {
    line: &'static str,
    heading: [&'static str; 2],
    figures: &'static [Figure],
}

const COLUMNS: [ChartColumn; 4] = [
    ChartColumn {
        line: "work-and-pause",
        heading: ["8 processes, one name", "5 ms of work, pauses of 40 ms"],
        figures: &[Rate, LongestWait],
    },
    ChartColumn {
        line: "work",
        heading: ["8 processes, one name", "5 ms of work, no pauses"],
        figures: &[Rate, LongestWait],
    },
    ChartColumn {
        line: "new-names",
        heading: ["one process", "new names"],
        figures: &[Rate],
    },
    ChartColumn {
        line: "one-name",
        heading: ["one process", "one name, no work"],
        figures: &[Rate],
    },
];

const ROWS: [(Deployment, &str); 4] = [
    (Deployment::Redis, "Redis"),
    (Deployment::Postgres, "PostgreSQL"),
    (Deployment::EtcdThree, "etcd"),
    (Deployment::ZooKeeperThree, "ZooKeeper"),
];

// In pixels.
const LABEL_WIDTH: f64 = 110.0;
const PANEL_WIDTH: f64 = 140.0;
const LONGEST_BAR: f64 = 66.0;
const LINE_HEIGHT: f64 = 20.0;

/// The rounds of one line on one deployment.
#[derive(Debug)]
struct Measured {
    deployment: Deployment,
    line: &'static str,
    rounds: Vec<Round>,
}

/// The rounds of all measured lines.
#[derive(Debug, Default)]
pub(crate) struct Chart(Vec<Measured>);

impl Chart {
    pub(crate) fn add(&mut self, deployment: Deployment, line: &'static str, rounds: Vec<Round>) {
        self.0.push(Measured {
            deployment,
            line,
            rounds,
        });
    }

    /// Whether the chart shows this workload.
    pub(crate) fn needs(deployment: Deployment, line: &str) -> bool {
        ROWS.iter().any(|(shown, _)| *shown == deployment) && COLUMNS.iter().any(|column| column.line == line)
    }

    fn value(&self, deployment: Deployment, line: &str, contender: Contender, figure: Figure) -> Option<f64> {
        let measured = self
            .0
            .iter()
            .find(|measured| measured.deployment == deployment && measured.line == line)?;
        result(&measured.rounds, contender, figure)
    }

    /// The same values as a Markdown table.
    pub(crate) fn summary(&self) -> String {
        let headings = COLUMNS.map(|column| column.heading.join(": "));
        let mut table = format!(
            "| store | library | {} |\n|---|---|{}\n",
            headings.join(" | "),
            "--:|".repeat(COLUMNS.len())
        );

        for (deployment, mut store) in ROWS {
            for contender in libraries(deployment) {
                let cells = COLUMNS.map(|column| self.cell(deployment, &column, contender));
                table += &format!(
                    "| {} | {} | {} |\n",
                    std::mem::take(&mut store),
                    contender.title(),
                    cells.join(" | ")
                );
            }
        }
        table
    }

    /// An excerpt of the summary for the main README: one contended and one uncontended workload on Redis.
    pub(crate) fn comparison(&self) -> String {
        let mut table = "| library | contended, locks/s | longest wait, ms | new names, locks/s |\n".to_owned();
        table += "|---|--:|--:|--:|\n";

        let columns = [
            ("work-and-pause", Rate),
            ("work-and-pause", LongestWait),
            ("new-names", Rate),
        ];
        for contender in [Lockkeeper, Rslock, Redisson, Rueidislock] {
            let values = columns.map(|(line, figure)| self.value(Deployment::Redis, line, contender, figure));
            let cells = values.map(|value| value.map_or_else(String::new, rounded));
            table += &format!("| {} | {} |\n", contender.title(), cells.join(" | "));
        }
        table
    }

    /// One cell of the summary, with each figure of the column that was measured.
    fn cell(&self, deployment: Deployment, column: &ChartColumn, contender: Contender) -> String {
        let mut values = Vec::new();
        for &figure in column.figures {
            if let Some(value) = self.value(deployment, column.line, contender, figure) {
                let unit = if figure == Rate { "" } else { " ms" };
                values.push(rounded(value) + unit);
            }
        }
        values.join("; ")
    }

    /// The chart as SVG.
    pub(crate) fn draw(&self) -> String {
        let caption = "Each panel has its own scale, and its best value is bold.";
        let mut shapes = text(0.0, LINE_HEIGHT, GREY, "normal", caption);

        let mut width = LABEL_WIDTH;
        let mut y = 4.5 * LINE_HEIGHT;
        let mut panels = Vec::new();
        for ChartColumn { line, heading, figures } in COLUMNS {
            shapes += &text(width, y - 2.0 * LINE_HEIGHT, GREY, "bold", heading[0]);
            shapes += &text(width, y - LINE_HEIGHT, GREY, "normal", heading[1]);
            for &figure in figures {
                let unit = if figure == Rate {
                    "locks per second"
                } else {
                    figure.title()
                };
                shapes += &text(width, y, GREY, "normal", unit);
                panels.push((width, line, figure));
                width += PANEL_WIDTH;
            }
        }

        for (deployment, heading) in ROWS {
            shapes += &rule(y + LINE_HEIGHT / 2.0, width);
            y += 1.5 * LINE_HEIGHT;
            shapes += &text(0.0, y, GREY, "bold", heading);

            for contender in libraries(deployment) {
                y += LINE_HEIGHT;
                let colour = svg::colour(contender);
                shapes += &text(0.0, y, colour, "normal", contender.title());
                for &(x, line, figure) in &panels {
                    let value = |contender| self.value(deployment, line, contender, figure);
                    let panel = Panel {
                        x,
                        longest_bar: LONGEST_BAR,
                        figure,
                        values: libraries(deployment).filter_map(value).collect(),
                    };
                    if let Some(value) = value(contender) {
                        shapes += &panel.bar(y, colour, value);
                    }
                }
            }
        }

        svg::document(width, y + LINE_HEIGHT / 2.0, &shapes)
    }
}

fn libraries(deployment: Deployment) -> impl Iterator<Item = Contender> {
    let contenders = Contender::on(deployment).iter().copied();
    contenders.filter(|&contender| contender == Lockkeeper || !contender.is_ours())
}

#[cfg(test)]
mod tests {
    use super::{COLUMNS, ROWS};
    use crate::line::LINES;

    #[test]
    fn each_panel_shows_a_line_that_is_measured() {
        for (deployment, _) in ROWS {
            for name in COLUMNS.map(|column| column.line) {
                let line = LINES.iter().find(|line| line.name == name);
                assert!(
                    line.is_some_and(|line| line.deployments.contains(&deployment)),
                    "{name} on {deployment:?}"
                );
            }
        }
    }
}
