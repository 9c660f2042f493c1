//! Draws each object on Redis beside its peer, for the repository's README.
//!
//! The values are read from the page of results, so the chart can be redrawn without measuring.

use std::slice;

use crate::contender::Contender::{self, Lockkeeper, Redisson, Rslock};
use crate::figure::Figure::{LongestWait, Rate, WakeTime};
use crate::line::Line;
use crate::objects::OBJECT_LINES;
use crate::server::Deployment;
use crate::svg::{GREY, Panel, colour, document, rule, text};
use crate::table::printed_result;

/// A workload on the first of its deployments.
struct ChartRow {
    line: &'static str,
    heading: [&'static str; 2],
    peer: Contender,
}

const ROWS: &[ChartRow] = &[
    ChartRow {
        line: "mutex",
        heading: ["Mutex, 5 ms holds", "32 clients"],
        peer: Redisson,
    },
    ChartRow {
        line: "fair-mutex",
        heading: ["Fair mutex, 5 ms holds", "32 clients"],
        peer: Redisson,
    },
    ChartRow {
        line: "readers",
        heading: ["Read lock, 20 ms holds", "800 readers"],
        peer: Redisson,
    },
    ChartRow {
        line: "writers",
        heading: ["Write lock, 5 ms holds", "32 clients"],
        peer: Redisson,
    },
    ChartRow {
        line: "multi-lock",
        heading: ["Multi lock, 5 ms holds", "128 callers, 2 of 10 names"],
        peer: Redisson,
    },
    ChartRow {
        line: "4-permits",
        heading: ["Semaphore, 20 ms holds", "32 clients, 4 permits"],
        peer: Redisson,
    },
    ChartRow {
        line: "latch",
        heading: ["Latch", "waking 100 clients"],
        peer: Redisson,
    },
    ChartRow {
        line: "redlock",
        heading: ["Redlock, 5 ms holds", "32 clients, 3 nodes"],
        peer: Rslock,
    },
    ChartRow {
        line: "free-mutex",
        heading: ["Uncontended mutex", "64 names, empty holds"],
        peer: Rslock,
    },
];

// In pixels.
const LIBRARY_X: f64 = 210.0;
const RATE_X: f64 = 305.0;
const WAIT_X: f64 = 565.0;
const WIDTH: f64 = 810.0;
const LONGEST_BAR: f64 = 175.0;
const LINE_HEIGHT: f64 = 18.0;
const ROW_HEIGHT: f64 = 48.0;

/// What to measure for the chart: each row's workload with its one peer, all in turns of the same length.
pub(crate) fn lines() -> Vec<Line> {
    ROWS.iter()
        .map(|row| Line {
            deployments: &row.workload().deployments[..1],
            peers: Some(slice::from_ref(&row.peer)),
            turn_factor: 1,
            ..*row.workload()
        })
        .collect()
}

/// The chart as SVG. A figure that the tables lack has no bar.
pub(crate) fn draw(tables_of: impl Fn(Deployment) -> String) -> String {
    let mut shapes = heading(0.0, 0.0, ["On Redis", "each pair of bars has its own scale"]);
    shapes += &heading(RATE_X, 0.0, ["Locks per second", "more is better →"]);
    shapes += &heading(WAIT_X, 0.0, ["Longest wait, ms", "← less is better"]);

    let mut top = ROW_HEIGHT;
    for row in ROWS {
        shapes += &row.draw(top, &tables_of(row.workload().deployments[0]));
        top += ROW_HEIGHT;
    }
    document(WIDTH, top, &shapes)
}

impl ChartRow {
    fn workload(&self) -> &'static Line {
        let line = OBJECT_LINES.iter().find(|line| line.name == self.line);
        line.expect("the chart shows a known line")
    }

    fn draw(&self, top: f64, tables: &str) -> String {
        let line = self.workload();
        let contenders = [Lockkeeper, self.peer];

        let mut shapes = rule(top, WIDTH) + &heading(0.0, top, self.heading);
        for (contender, y) in contenders.into_iter().zip(baselines(top)) {
            shapes += &text(LIBRARY_X, y, colour(contender), "normal", contender.title());
            for (x, figure) in [(RATE_X, Rate), (WAIT_X, LongestWait), (WAIT_X, WakeTime)] {
                let value = |contender| printed_result(tables, line.title, contender, figure);
                let panel = Panel {
                    x,
                    longest_bar: LONGEST_BAR,
                    figure,
                    values: contenders.into_iter().filter_map(value).collect(),
                };
                if let Some(value) = value(contender) {
                    shapes += &panel.bar(y, colour(contender), value);
                }
            }
        }
        shapes
    }
}

/// The two lines of text in a row.
fn baselines(top: f64) -> [f64; 2] {
    let first = top + 20.0;
    [first, first + LINE_HEIGHT]
}

fn heading(x: f64, top: f64, [title, detail]: [&str; 2]) -> String {
    let [first, second] = baselines(top);
    text(x, first, GREY, "bold", title) + &text(x, second, GREY, "normal", detail)
}

#[cfg(test)]
mod tests {
    use super::ROWS;

    #[test]
    fn each_row_shows_a_peer_that_is_measured() {
        for row in ROWS {
            assert!(row.workload().admits(row.peer), "{}", row.line);
        }
    }
}
