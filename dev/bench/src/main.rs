//! Compares Lockkeeper with other lock libraries, on servers that it starts. It makes the tables in `docs/`.
//!
//! A [`line`](mod@line) describes one workload. The [`arena`] runs it with each [`contender`], in [`worker`]
//! processes, and a [`table`] shows the resulting [`figure`]s. The [`chart`] draws the main ones. [`growth`]
//! measures Lockkeeper alone, with ever larger [`crowd`]s, an ever longer [`history`] and ever more [`jobs`].
//! [`embedded`] does the same without a server.
//!
//! The lines of [`objects`] have tables of their own (see [`readme`]), and so do those of the [`object_chart`].

mod arena;
mod chart;
mod contender;
mod crowd;
mod detached;
mod embedded;
mod figure;
mod growth;
mod history;
mod jobs;
mod line;
mod load;
mod object_chart;
mod objects;
mod opening;
mod postgres;
mod provenance;
mod readme;
mod rust_worker;
mod server;
mod shared_core;
mod svg;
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
use self::detached::DETACHED_LINES;
use self::growth::SERIES;
use self::line::{LINES, Line};
use self::objects::OBJECT_LINES;
use self::readme::Part;
use self::server::{Deployment, Server};
use self::table::Table;

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/chart.svg");
const OBJECT_CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/objects.svg");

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

    /// Run only the workloads that compare each object on Redis with its peer.
    #[arg(long)]
    objects: bool,

    /// Run only the workloads of `objects.svg`, each in turns of exactly `--turn`. With `--write`, also draw it.
    #[arg(long, conflicts_with_all = ["objects", "chart"])]
    object_chart: bool,

    /// Run only these contenders.
    #[arg(long, value_delimiter = ',')]
    contenders: Vec<Contender>,

    /// Number of rounds; each result is their median.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Length of one contender's turn in a round.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = lockkeeper::parse_duration)]
    turn: Duration,

    /// A JVM warms up on each workload until its rate has not risen for this long.
    #[arg(long, value_name = "DURATION", default_value = "12s", value_parser = lockkeeper::parse_duration)]
    jvm_plateau: Duration,

    /// Also write `docs/benchmark-results.md`, with the date and commit. A full run also draws `chart.svg`.
    #[arg(long, conflicts_with_all = ["only", "contenders"])]
    write: bool,

    /// Run only the workloads of `chart.svg`, and write it and the short tables of the summary and the README.
    #[arg(long, conflicts_with_all = ["stores", "only", "objects", "contenders", "write"])]
    chart: bool,

    /// Measure only the embedded engine, with crowds of three sizes.
    #[arg(long, conflicts_with_all = ["stores", "only", "objects", "contenders", "write", "chart", "object_chart"])]
    embedded: bool,

    /// Measure nothing, and draw `objects.svg` from the tables in `docs/benchmark-results.md`.
    #[arg(long, exclusive = true)]
    redraw: bool,

    /// Serve as a worker for this contender.
    #[arg(long, hide = true)]
    worker: Option<Contender>,
}

fn workloads() -> impl Iterator<Item = &'static str> {
    let lines = LINES
        .iter()
        .chain(OBJECT_LINES)
        .chain(DETACHED_LINES)
        .map(|line| line.name);
    lines.chain(SERIES.iter().map(|series| series.name))
}

fn main() {
    let arguments = Arguments::parse();
    if let Some(contender) = arguments.worker {
        return rust_worker::serve(contender);
    }
    if arguments.redraw {
        return draw_objects();
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime can be made");
    if arguments.embedded {
        return print!("{}", runtime.block_on(embedded::measure(arguments.rounds)));
    }

    let provenance = provenance::paragraph();
    let mut chart = Chart::default();
    let parts: &[Part] = if arguments.object_chart {
        &[Part::ObjectChart]
    } else if arguments.objects {
        &[Part::Objects]
    } else {
        &[Part::Stores, Part::Objects]
    };

    for &deployment in Deployment::value_variants() {
        if !arguments.stores.is_empty() && !arguments.stores.contains(&deployment) {
            continue;
        }
        for &part in parts {
            let tables = runtime.block_on(measure_on(deployment, part, &arguments, &mut chart));
            let tables: String = tables.iter().map(|table| format!("{table}\n")).collect();
            print!("{tables}");
            if arguments.write && !tables.is_empty() {
                readme::write_section(part, deployment, &(tables + &provenance));
            }
        }
    }

    if arguments.write && arguments.object_chart {
        draw_objects();
    }
    if arguments.chart || arguments.write && arguments.stores.is_empty() && parts.contains(&Part::Stores) {
        fs::write(CHART, chart.draw()).expect("the chart is writable");
        readme::write_summary(&(chart.summary() + "\n" + &provenance));
        readme::write_comparison(&(chart.comparison() + "\n"));
    }
}

fn draw_objects() {
    let chart = object_chart::draw(|deployment| readme::read_section(&Part::ObjectChart.section(deployment)));
    fs::write(OBJECT_CHART, chart).expect("the chart is writable");
}

/// Runs the selected workloads of one part on one deployment.
async fn measure_on(deployment: Deployment, part: Part, arguments: &Arguments, chart: &mut Chart) -> Vec<Table> {
    let is_selected = |name: &str, deployments: &[Deployment]| {
        deployments.contains(&deployment)
            && (!arguments.chart || Chart::needs(deployment, name))
            && (arguments.only.is_empty() || arguments.only.iter().any(|only| only == name))
    };
    let all_lines = part.lines();
    let lines: Vec<_> = all_lines
        .iter()
        .filter(|line| is_selected(line.name, line.deployments))
        .collect();
    let series: Vec<_> = SERIES
        .iter()
        .filter(|series| part == Part::Stores && is_selected(series.name, series.deployments))
        .collect();

    let mut tables = Vec::new();
    if lines.is_empty() && series.is_empty() {
        return tables;
    }

    let server = Server::start(deployment).await;
    if !lines.is_empty() {
        tables.extend(compare(deployment, &server, &lines, arguments, chart).await);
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
) -> Vec<Table> {
    let mut contenders = Contender::on(deployment).to_vec();
    contenders.retain(|contender| arguments.contenders.is_empty() || arguments.contenders.contains(contender));
    contenders.retain(|&contender| lines.iter().any(|line| line.admits(contender)) && worker::build(contender));

    let pace = Pace {
        rounds: arguments.rounds,
        turn: arguments.turn,
        jvm_plateau: arguments.jvm_plateau,
    };
    let mut arena = Arena::new(deployment, server, &contenders, pace);

    let title = server.title().await;
    let (compared, growing): (Vec<&Line>, Vec<&Line>) = lines.iter().copied().partition(|line| line.sizes.is_empty());
    let mut tables = Vec::new();
    if !compared.is_empty() {
        let mut table = Table::of_contenders(&title, &contenders);
        for line in compared {
            let rounds = arena.measure(line).await;
            table::report_rates(&rounds);
            table.add_line(line, &contenders, &rounds);
            chart.add(deployment, line.name, rounds);
        }
        tables.push(table);
    }
    if !growing.is_empty() {
        tables.push(growth::measure_lines(&mut arena, &title, &growing).await);
    }
    tables
}
