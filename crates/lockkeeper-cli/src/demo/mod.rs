//! `lockkeeper demo`: sells a stock of tickets to many buyers at once, once for each strategy.
//!
//! A purchase reads the number of tickets and writes the number minus one. Each buyer pauses briefly between its
//! purchases. The strategies differ only in how they synchronize the buyers.
//!
//! - `sale`: runs one strategy's sale
//! - `shop`, `buyer`: all buyers of one process, and the state of one buyer
//! - `strategy`: the four ways to buy
//! - `stock`: the number of tickets, in memory or in a hash on a server
//! - `pool`, `worker`, `message`: worker processes and their protocol
//! - `tally`: counts the results
//!
//! The reported figures:
//!
//! - **sold**: purchases that were confirmed to the buyer.
//! - **oversold**: tickets sold beyond the initial stock.
//! - **sold twice** (`lost_updates` in JSON): sales minus the decrease of the stored number.
//! - **wait**: the time from the start of a purchase to its end, including retries and unlocking.
//! - **round trips per sale**: all requests for the lock and the stock, including those of refused purchases, divided
//!   by the tickets sold. Without a server, each step of the embedded engine or of the stock counts as a request.
//! - **requests/s**: purchase attempts divided by the time of the sale, without startup and connecting.

mod backoff;
mod buyer;
mod error;
mod message;
mod plan;
mod pool;
mod progress;
mod sale;
mod shop;
mod stock;
mod strategy;
mod tally;
mod worker;

use crate::arguments::{DemoArguments, Server, Strategy};
use crate::commands::print_error;
use crate::exit::Exit;
use crate::output::{Paint, write_sale_line, write_sales};
use crate::runtime::block_on_and_shut_down;
use std::io::{self, Write};
use std::process::ExitCode;

/// The hidden subcommand that runs this program as a worker.
const WORKER_SUBCOMMAND: &str = "__buyers";

/// Runs as a demo worker if the command line asks for it. Call this first in `main`.
#[must_use]
pub fn helper() -> Option<ExitCode> {
    let part = std::env::args_os().nth(1)?;
    (part == WORKER_SUBCOMMAND).then(worker::main)
}

/// Runs the demo and prints its table, or one line of JSON after each sale.
///
/// Fails if any strategy other than `none` oversold or lost an update.
#[must_use]
pub fn run(arguments: &DemoArguments) -> Exit {
    let server = arguments
        .redis
        .as_deref()
        .map(|address| Server::resolve(address, arguments.password_file.as_deref()));
    let server = match server.transpose() {
        Ok(server) => server,
        Err(problem) => {
            print_error(problem);
            return Exit::Usage;
        }
    };
    if server.as_ref().is_some_and(Server::has_sessions) {
        print_error(
            "the demo keeps its stock in Redis, so it cannot use etcd or ZooKeeper; give a redis:// URL or none",
        );
        return Exit::Usage;
    }
    if arguments.processes > 1 && server.is_none() {
        print_error("--processes needs --redis: the embedded engine lives inside one process");
        return Exit::Usage;
    }
    let runtime = match runtime() {
        Ok(runtime) => runtime,
        Err(problem) => {
            print_error(problem);
            return Exit::Failure;
        }
    };
    block_on_and_shut_down(runtime, sell_all(arguments, server.as_ref()))
}

fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()
}

async fn sell_all(arguments: &DemoArguments, server: Option<&Server>) -> Exit {
    let mut exit = Exit::Success;
    let mut reports = Vec::new();
    for strategy in arguments.chosen() {
        match sale::sell(arguments, server, strategy).await {
            Ok(sold) => {
                for note in sold.notes {
                    print_error(note);
                }
                if strategy != Strategy::None && sold.report.went_wrong() {
                    print_error(format_args!("{} oversold tickets or lost updates", strategy.name()));
                    exit = Exit::Failure;
                }
                let lines = &mut io::stdout().lock();
                if arguments.json
                    && write_sale_line(lines, &sold.report)
                        .and_then(|()| lines.flush())
                        .is_err()
                {
                    return Exit::Failure;
                }
                reports.push(sold.report);
            }
            Err(error) => {
                print_error(format_args!("{}: {error}", strategy.name()));
                exit = error.exit();
                break;
            }
        }
    }
    if !arguments.json
        && !reports.is_empty()
        && write_sales(&mut io::stdout().lock(), &reports, Paint::for_output()).is_err()
    {
        return Exit::Failure;
    }
    exit
}
