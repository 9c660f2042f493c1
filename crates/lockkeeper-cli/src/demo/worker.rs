//! The worker process: reads messages from standard input, runs its buyers, and reports on standard output.

use super::error::DemoError;
use super::message::{FromWorker, ToWorker};
use super::shop::Shop;
use super::tally::Tally;
use crate::arguments::Server;
use crate::output::write_json;
use crate::runtime::block_on;
use std::io::{self, BufRead, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The worker's entry point.
pub(super) fn main() -> ExitCode {
    let result = work();
    let failed = result.is_err();
    let last = result.map_or_else(FromWorker::Failed, FromWorker::Finished);
    if send(&last).is_err() || failed {
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn work() -> Result<Tally, DemoError> {
    let failed = |error: io::Error| DemoError::Process(error.to_string());
    let ToWorker::Prepare(plan) = receive()? else {
        return Err(DemoError::Process("received Begin before Prepare".to_owned()));
    };
    let address = plan.server.as_deref();
    let address = address.ok_or_else(|| DemoError::Process("the plan has no server".to_owned()))?;
    let server = Server::resolve(address, None).map_err(|error| DemoError::Refused(error.to_string()))?;
    let runtime = super::runtime().map_err(failed)?;
    let shop = block_on(&runtime, Shop::connect(plan, &server))?;
    send(&FromWorker::Ready).map_err(failed)?;
    let ToWorker::Begin = receive()? else {
        return Err(DemoError::Process("received Prepare twice".to_owned()));
    };
    std::thread::spawn(end_with_the_parent);
    let done = Arc::new(AtomicU64::new(0));
    let tally = block_on(&runtime, async {
        let mut serving = std::pin::pin!(shop.serve(Arc::clone(&done)));
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        loop {
            tokio::select! {
                tally = &mut serving => return tally,
                _ = ticks.tick() => send(&FromWorker::Done(done.load(Ordering::Relaxed))).map_err(failed)?,
            }
        }
    });
    runtime.shutdown_background();
    tally
}

fn send(message: &FromWorker) -> io::Result<()> {
    let mut out = io::stdout().lock();
    write_json(&mut out, message)?;
    out.flush()
}

fn receive() -> Result<ToWorker, DemoError> {
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    read.map_err(|error| DemoError::Process(error.to_string()))?;
    serde_json::from_str(&line).map_err(|error| DemoError::Process(error.to_string()))
}

/// Exits when standard input closes. That happens when the parent exits, even if it is killed.
fn end_with_the_parent() {
    let mut rest = io::stdin().lock();
    while let Ok(1..) = rest.fill_buf().map(<[u8]>::len) {
        let length = rest.fill_buf().map_or(0, <[u8]>::len);
        rest.consume(length);
    }
    std::process::exit(1);
}
