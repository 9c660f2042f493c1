//! Reads and writes the tables of the results, the summary in `docs/benchmark.md`, and its excerpt in the README.
//!
//! A section reaches from its marker to the next one.

use std::fs;
use std::ops::Range;

use crate::detached::DETACHED_LINES;
use crate::line::{LINES, Line};
use crate::object_chart;
use crate::objects::OBJECT_LINES;
use crate::server::Deployment;

const MAIN_README: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../README.md");
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/benchmark.md");
const RESULTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/benchmark-results.md");

const SUMMARY: &str = "Summary";
const COMPARISON: &str = "Comparison";

/// A part of the benchmark, with a section for each of its deployments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Mostly the mutex, on every store.
    Stores,
    /// Every object, on Redis.
    Objects,
    /// The workloads that `objects.svg` shows. They are few enough for long turns.
    ObjectChart,
}

impl Part {
    pub(crate) fn lines(self) -> Vec<Line> {
        match self {
            Self::Stores => [LINES, DETACHED_LINES].concat(),
            Self::Objects => OBJECT_LINES.to_vec(),
            Self::ObjectChart => object_chart::lines(),
        }
    }

    pub(crate) fn section(self, deployment: Deployment) -> String {
        match self {
            Self::Stores => format!("{deployment:?}"),
            Self::Objects => format!("Objects on {deployment:?}"),
            Self::ObjectChart => format!("Chart on {deployment:?}"),
        }
    }

    /// The empty section that follows all others of this part.
    const fn end(self) -> &'static str {
        match self {
            Self::Stores => "end of tables",
            Self::Objects => "end of the objects",
            Self::ObjectChart => "end of the chart",
        }
    }
}

pub(crate) fn read_section(section: &str) -> String {
    let page = fs::read_to_string(RESULTS).expect("the results are readable");
    page[range(&page, section)].to_owned()
}

pub(crate) fn write_section(part: Part, deployment: Deployment, tables: &str) {
    let mut page = fs::read_to_string(RESULTS).expect("the results are readable");
    put_section(&mut page, part, deployment, tables);
    fs::write(RESULTS, page).expect("the results are writable");
}

/// Replaces a deployment's tables. A new deployment gets a section at the end of the part.
fn put_section(page: &mut String, part: Part, deployment: Deployment, tables: &str) {
    let section = part.section(deployment);
    if !page.contains(&marker(&section)) {
        let end = page.find(&marker(part.end())).expect("a marker after the part");
        page.insert_str(end, &marker(&section));
    }
    page.replace_range(range(page, &section), tables);
}

pub(crate) fn write_summary(table: &str) {
    replace(PAGE, SUMMARY, table);
}

pub(crate) fn write_comparison(table: &str) {
    replace(MAIN_README, COMPARISON, table);
}

fn replace(path: &str, section: &str, tables: &str) {
    let mut page = fs::read_to_string(path).expect("the page is readable");
    page.replace_range(range(&page, section), tables);
    fs::write(path, page).expect("the page is writable");
}

fn marker(section: &str) -> String {
    format!("<!-- {section} -->\n")
}

fn range(page: &str, section: &str) -> Range<usize> {
    let marker = marker(section);
    let start = page.find(&marker).expect("a marker before the tables") + marker.len();
    let length = page[start..].find("<!--").expect("a marker after the tables");
    start..start + length
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_page_has_the_summary() {
        let page = include_str!("../../../docs/benchmark.md");
        assert!(page[range(page, SUMMARY)].starts_with("| store |"));
    }

    #[test]
    fn the_main_readme_has_the_comparison() {
        let page = include_str!("../../../README.md");
        assert!(page[range(page, COMPARISON)].starts_with("| library |"));
    }

    #[test]
    fn only_the_tables_of_one_section_are_replaced() {
        let mut page = include_str!("../../../docs/benchmark-results.md").to_owned();
        let mut sections = BTreeSet::new();
        for part in [Part::Stores, Part::Objects, Part::ObjectChart] {
            for &deployment in part.lines().into_iter().flat_map(|line| line.deployments) {
                put_section(&mut page, part, deployment, "new\n");
                sections.insert(part.section(deployment));
            }
        }

        assert!(page.starts_with("# Benchmark results\n"));
        assert!(page.contains("# Each object on Redis"));
        assert!(!page.contains("pairs/s |"));
        assert_eq!(page.matches("-->\nnew\n<!--").count(), sections.len());
    }
}
