//! Compares Lockkeeper with other lock libraries, on servers that it starts. It prints the tables of `README.md`.
//!
//! A [`line`](mod@line) describes one workload. The [`arena`] runs it with each [`contender`], in [`worker`]
//! processes, and a [`table`] shows the resulting [`figure`]s.

mod arena;
mod contender;
mod delay;
mod figure;
mod line;
mod load;
mod rust_worker;
mod server;
mod shared_core;
mod table;
mod worker;

use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Parser, ValueEnum};

use self::arena::{Arena, Pace};
use self::contender::Contender;
use self::line::{LINES, Line};
use self::server::{Deployment, Server};
use self::table::Table;

/// Compares Lockkeeper with other lock libraries, and prints the results as Markdown.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Use only these deployments.
    #[arg(long, value_delimiter = ',')]
    stores: Vec<Deployment>,

    /// Run only these workloads.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(LINES.iter().map(|line| line.name)))]
    only: Vec<String>,

    /// Run only these contenders.
    #[arg(long, value_delimiter = ',')]
    contenders: Vec<Contender>,

    /// Number of rounds; each result is their median.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Length of one contender's turn in a round.
    #[arg(long, value_name = "DURATION", default_value = "400ms", value_parser = humantime::parse_duration)]
    turn: Duration,

    /// How long the JVMs of a store run before the first round.
    #[arg(long, value_name = "DURATION", default_value = "35s", value_parser = humantime::parse_duration)]
    jvm_warm_up: Duration,

    /// Serve as a worker for this contender.
    #[arg(long, hide = true)]
    worker: Option<Contender>,
}

fn main() {
    let arguments = Arguments::parse();
    if let Some(contender) = arguments.worker {
        return rust_worker::serve(contender);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime can be made");
    for &deployment in Deployment::value_variants() {
        if arguments.stores.is_empty() || arguments.stores.contains(&deployment) {
            runtime.block_on(compare_on(deployment, &arguments));
        }
    }
}

/// Runs the selected workloads on one deployment, and prints its table.
async fn compare_on(deployment: Deployment, arguments: &Arguments) {
    let is_selected = |line: &Line| arguments.only.is_empty() || arguments.only.iter().any(|name| name == line.name);
    let mut lines: Vec<_> = LINES.iter().collect();
    lines.retain(|line| line.deployments.contains(&deployment) && is_selected(line));
    if lines.is_empty() {
        return;
    }
    let mut contenders = Contender::on(deployment).to_vec();
    contenders.retain(|contender| arguments.contenders.is_empty() || arguments.contenders.contains(contender));
    contenders.retain(|&contender| lines.iter().any(|line| line.admits(contender)) && worker::build(contender));

    let server = Server::start(deployment).await;
    let mut table = Table::new(&server.title().await, &contenders);
    let pace = Pace {
        rounds: arguments.rounds,
        turn: arguments.turn,
    };
    let mut arena = Arena::new(server, contenders, pace);
    arena.warm_up_jvms(deployment, &lines, arguments.jvm_warm_up).await;
    for line in lines {
        eprintln!("{deployment:?}: {}", line.title);
        table.add(line, &arena.measure(line).await);
    }
    println!("{table}");
}
