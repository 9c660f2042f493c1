//! Sells a stock of tickets to many buyers at once, once for each strategy.
//!
//! A purchase reads the number of tickets and writes the number minus one. Each buyer pauses briefly between its
//! purchases. The strategies differ only in how they synchronize the buyers.
//!
//! - `sale`: runs one strategy's sale
//! - `shop`, `buyer`: all buyers of one process, and the state of one buyer
//! - `strategy`: the four ways to buy
//! - `stock`: the number of tickets, in memory or in a hash on a server
//! - `pool`, `worker`, `message`: worker processes and their protocol
//! - `tally`, `report`: count and print the results
//!
//! The reported figures:
//!
//! - **sold**: purchases that were confirmed to the buyer.
//! - **oversold**: tickets sold beyond the initial stock.
//! - **sold twice** (`lost_updates` in JSON): sales minus the decrease of the stored number.
//! - **wait**: the time from the start of a purchase to its end, including retries and unlocking.
//! - **round trips per sale**: all requests for the lock and the stock, including those of failed purchases, divided
//!   by the tickets sold. Without a server, each step of the embedded engine or of the stock counts as a request.
//! - **requests/s**: purchase attempts divided by the time of the sale, without startup and connecting.

mod arguments;
mod backoff;
mod buyer;
mod error;
mod message;
mod plan;
mod pool;
mod progress;
mod report;
mod sale;
mod server;
mod shop;
mod stock;
mod strategy;
mod tally;
mod worker;

use crate::arguments::{Arguments, HELP, Strategy};
use crate::error::{USAGE_EXIT_CODE, print_error};
use crate::message::WORKER_SUBCOMMAND;
use crate::report::{SaleReport, colour_wanted, write_json, write_table};
use crate::server::Server;
use std::io::{self, Write};
use std::process::ExitCode;

const SIMULATION_NOTE: &str =
    "Only the stock's queries have a simulated latency, which favours the mutex; use --redis for a fair comparison.";

fn main() -> ExitCode {
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(problem) => {
            print_error(problem);
            return ExitCode::FAILURE;
        }
    };

    let code = runtime.block_on(Box::pin(run()));
    // Dropping the runtime would wait for a name lookup that hangs.
    runtime.shutdown_background();
    code
}

async fn run() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|word| word == WORKER_SUBCOMMAND) {
        return worker::run().await;
    }

    let arguments = match Arguments::parse(std::env::args_os().skip(1)) {
        Ok(Some(arguments)) => arguments,
        Ok(None) => return writeln!(io::stdout(), "{HELP}").map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS),
        Err(problem) => {
            print_error(format_args!("{problem}; see --help"));
            return USAGE_EXIT_CODE.into();
        }
    };

    match Server::of(&arguments) {
        Ok(server) => sell_all(&arguments, server.as_ref()).await,
        Err(error) => {
            print_error(&error);
            error.exit_code()
        }
    }
}

/// Runs each sale, and prints a table at the end or one line of JSON after each sale.
///
/// Fails if any strategy other than `none` oversold or lost an update.
async fn sell_all(arguments: &Arguments, server: Option<&Server>) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    let mut reports = Vec::new();
    for strategy in arguments.chosen() {
        match sale::sell(arguments, server, strategy).await {
            Ok(sold) => {
                for note in sold.notes {
                    print_error(note);
                }
                if strategy != Strategy::None && sold.report.went_wrong() {
                    print_error(format_args!("{} oversold tickets or lost updates", strategy.name()));
                    code = ExitCode::FAILURE;
                }

                if arguments.json && write_json(&mut io::stdout(), &sold.report).is_err() {
                    return ExitCode::FAILURE;
                }
                reports.push(sold.report);
            }
            Err(error) => {
                print_error(format_args!("{}: {error}", strategy.name()));
                code = error.exit_code();
                break;
            }
        }
    }

    if !arguments.json && !reports.is_empty() && print_results(&reports, server).is_err() {
        return ExitCode::FAILURE;
    }
    code
}

fn print_results(reports: &[SaleReport], server: Option<&Server>) -> io::Result<()> {
    let mut out = io::stdout();
    write_table(&mut out, reports, colour_wanted())?;
    if server.is_none() {
        writeln!(out, "{SIMULATION_NOTE}")?;
    }
    Ok(())
}
