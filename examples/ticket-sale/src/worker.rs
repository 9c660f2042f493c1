//! The worker process: reads messages from standard input, runs its buyers, and reports on standard output.

use crate::error::SaleError;
use crate::message::{BEGIN, FromWorker};
use crate::plan::Plan;
use crate::server::Server;
use crate::shop::Shop;
use crate::tally::Tally;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The worker's entry point.
pub(crate) async fn run() -> ExitCode {
    let result = work().await;
    let failed = result.is_err();
    let last = result.map_or_else(FromWorker::Failed, FromWorker::Finished);
    if send(&last).is_err() || failed {
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn work() -> Result<Tally, SaleError> {
    let failed = |error: io::Error| SaleError::Process(error.to_string());
    let (Some(plan), Some(server)) = (Plan::parse(&receive().map_err(failed)?), Server::from_environment()) else {
        return Err(SaleError::Process("it received no plan or no server".to_owned()));
    };

    let shop = Shop::connect(plan, &server).await?;
    send(&FromWorker::Ready).map_err(failed)?;
    if receive().map_err(failed)? != BEGIN {
        return Err(SaleError::Process("it was not told to begin".to_owned()));
    }
    std::thread::spawn(end_with_the_parent);

    let done = Arc::new(AtomicU64::new(0));
    let mut serving = std::pin::pin!(shop.serve(Arc::clone(&done)));
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            tally = &mut serving => return tally,
            _ = ticks.tick() => send(&FromWorker::Done(done.load(Ordering::Relaxed))).map_err(failed)?,
        }
    }
}

fn send(message: &FromWorker) -> io::Result<()> {
    writeln!(io::stdout(), "{message}")
}

/// Reads a line. It is empty if the parent has exited.
fn receive() -> io::Result<String> {
    io::stdin().lines().next().transpose().map(Option::unwrap_or_default)
}

/// Exits when standard input closes. That happens when the parent exits, even if it is killed.
fn end_with_the_parent() {
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    std::process::exit(1);
}
