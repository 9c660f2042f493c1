//! Compares Lockkeeper with the bare Redis driver and other locks, on a server that it starts.
//!
//! `cargo run --release -p lockkeeper-bench` prints every figure with its ratio and says whether the goal is met.

mod arguments;
mod client;
mod consensus;
mod contender;
mod load;
mod peers;
mod processor;
mod race;
mod report;
mod runner;
mod samples;
mod server_cost;
mod shared_core;
mod stage;
mod work;

use clap::Parser;
use lockkeeper_testkit::RedisServer;

use arguments::{Arguments, Command};
use stage::Stage;

fn main() {
    let arguments = Arguments::parse();
    match arguments.command {
        Some(Command::Child { role }) => return work::run_child(role),
        Some(Command::Consensus(options)) => return stage::two_workers().block_on(consensus::run(&options)),
        None => {}
    }
    let stage = Stage::new(RedisServer::start(), &arguments);
    let mut tables = Vec::new();
    for (name, measure) in work::ALL {
        if !arguments.includes(name) {
            continue;
        }
        eprintln!("measuring: {name}");
        let table = measure(&stage);
        if !arguments.markdown {
            println!("{}", report::terminal::render(&table));
        }
        tables.push(table);
    }
    if arguments.markdown {
        print!("{}", report::markdown::render(&stage, &tables));
    } else {
        println!("{} {}", report::summary::sentence(&tables), stage.remarks());
    }
    stage.server.stop();
}
