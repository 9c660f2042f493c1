//! Compares Lockkeeper with other lock libraries, on servers that it starts. It makes the tables of `README.md`.
//!
//! A [`line`](mod@line) describes one workload. The [`arena`] runs it with each [`contender`], in [`worker`]
//! processes, and a [`table`] shows the resulting [`figure`]s. The [`chart`] draws the main ones. [`growth`]
//! measures Lockkeeper alone, with ever larger [`crowd`]s and an ever longer [`history`].

mod arena;
mod chart;
mod contender;
mod crowd;
mod figure;
mod growth;
mod history;
mod line;
mod load;
mod postgres;
mod rust_worker;
mod server;
mod shared_core;
mod table;
mod usage;
mod worker;

use std::fs;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Parser, ValueEnum};

use self::arena::{Arena, Pace};
use self::chart::Chart;
use self::contender::Contender;
use self::growth::SERIES;
use self::line::{LINES, Line};
use self::server::{Deployment, Server};
use self::table::Table;

const README: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/README.md");
const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/chart.svg");

/// Compares Lockkeeper with other lock libraries, and prints the results as Markdown.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Use only these deployments.
    #[arg(long, value_delimiter = ',')]
    stores: Vec<Deployment>,

    /// Run only these workloads.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(workloads()))]
    only: Vec<String>,

    /// Run only these contenders.
    #[arg(long, value_delimiter = ',')]
    contenders: Vec<Contender>,

    /// Number of rounds; each result is their median.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Length of one contender's turn in a round.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = humantime::parse_duration)]
    turn: Duration,

    /// How long the JVMs of a store run before the first round.
    #[arg(long, value_name = "DURATION", default_value = "35s", value_parser = humantime::parse_duration)]
    jvm_warm_up: Duration,

    /// Also write the results into `dev/bench/README.md`, and without `--stores` into `dev/bench/chart.svg`.
    #[arg(long, conflicts_with_all = ["only", "contenders"])]
    write: bool,

    /// Run only the workloads of the chart, and write it and the short table in `dev/bench/README.md`.
    #[arg(long, conflicts_with_all = ["stores", "only", "contenders", "write"])]
    chart: bool,

    /// Serve as a worker for this contender.
    #[arg(long, hide = true)]
    worker: Option<Contender>,
}

fn workloads() -> impl Iterator<Item = &'static str> {
    let lines = LINES.iter().map(|line| line.name);
    lines.chain(SERIES.iter().map(|series| series.name))
}

fn main() {
    let arguments = Arguments::parse();
    if let Some(contender) = arguments.worker {
        return rust_worker::serve(contender);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime can be made");
    let mut chart = Chart::default();
    for &deployment in Deployment::value_variants() {
        if arguments.stores.is_empty() || arguments.stores.contains(&deployment) {
            let tables = runtime.block_on(measure_on(deployment, &arguments, &mut chart));
            let tables = String::from_iter(tables.iter().map(|table| format!("{table}\n")));
            print!("{tables}");
            if arguments.write {
                write_section(&format!("{deployment:?}"), &tables);
            }
        }
    }
    if arguments.chart || arguments.write && arguments.stores.is_empty() {
        fs::write(CHART, chart.draw()).expect("the chart is writable");
        write_section("Summary", &(chart.summary() + "\n"));
    }
}

fn write_section(section: &str, tables: &str) {
    let page = fs::read_to_string(README).expect("the README is readable");
    fs::write(README, with_tables(&page, section, tables)).expect("the README is writable");
}

/// Replaces the text between the section's marker and the next one.
fn with_tables(page: &str, section: &str, tables: &str) -> String {
    let marker = format!("<!-- {section} -->\n");
    let (before, rest) = page.split_once(&marker).expect("a marker before the tables");
    let end = rest.find("<!--").expect("a marker after the tables");
    [before, &marker, tables, &rest[end..]].concat()
}

/// Runs the selected workloads on one deployment.
async fn measure_on(deployment: Deployment, arguments: &Arguments, chart: &mut Chart) -> Vec<Table> {
    let is_selected = |name: &str, deployments: &[Deployment]| {
        deployments.contains(&deployment)
            && (!arguments.chart || Chart::needs(deployment, name))
            && (arguments.only.is_empty() || arguments.only.iter().any(|only| only == name))
    };
    let lines = Vec::from_iter(LINES.iter().filter(|line| is_selected(line.name, line.deployments)));
    let series = Vec::from_iter(
        SERIES
            .iter()
            .filter(|series| is_selected(series.name, series.deployments)),
    );
    let mut tables = Vec::new();
    if lines.is_empty() && series.is_empty() {
        return tables;
    }
    let server = Server::start(deployment).await;
    if !lines.is_empty() {
        tables.push(compare(deployment, &server, &lines, arguments, chart).await);
    }
    if !series.is_empty() {
        tables.push(growth::measure(deployment, &server, &series).await);
    }
    tables
}

/// Runs the lines with each selected contender.
async fn compare(
    deployment: Deployment,
    server: &Server,
    lines: &[&Line],
    arguments: &Arguments,
    chart: &mut Chart,
) -> Table {
    let mut contenders = Contender::on(deployment).to_vec();
    contenders.retain(|contender| arguments.contenders.is_empty() || arguments.contenders.contains(contender));
    contenders.retain(|&contender| lines.iter().any(|line| line.admits(contender)) && worker::build(contender));

    let mut table = Table::of_contenders(&server.title().await, &contenders);
    let pace = Pace {
        rounds: arguments.rounds,
        turn: arguments.turn,
        jvm_warm_up: arguments.jvm_warm_up,
    };
    let mut arena = Arena::new(deployment, server, &contenders, pace);
    arena.warm_up_jvms(lines).await;
    for line in lines {
        eprintln!("{deployment:?}: {}", line.title);
        let rounds = arena.measure(line).await;
        table.add_line(line, &contenders, &rounds);
        chart.add(deployment, line.name, rounds);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tables_of_one_deployment_are_replaced() {
        let mut page = include_str!("../README.md").to_owned();
        for &deployment in Deployment::value_variants() {
            page = with_tables(&page, &format!("{deployment:?}"), "new\n");
        }
        assert!(page.starts_with("# Benchmark\n") && page.contains("## Method") && !page.contains("pairs/s |"));
        assert_eq!(
            page.matches("-->\nnew\n<!--").count(),
            Deployment::value_variants().len()
        );
    }
}
