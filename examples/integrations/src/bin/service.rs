//! One replica of a complete service: a mutex, a leader, a cron job, and an orderly shutdown on SIGTERM or Ctrl-C.
//!
//! Run `cargo run -p integrations --bin service`. Set `LOCKKEEPER_URL` to use a server, and start several replicas.

use std::time::Duration;

use anyhow::Result;
use lockkeeper::{Error, HoldHandle, HoldState, JobRun, Keeper, Lease};
use tokio::time::sleep;
use tracing::{info, warn};

/// Short, so that you can watch a takeover. The default of 30 seconds suits most services.
const LEASE: Lease = Lease::renewed(Duration::from_secs(3));
/// The time that work gets to stop.
const MARGIN: Duration = Duration::from_millis(800);
/// Stands for a query or a request.
const STEP: Duration = Duration::from_millis(200);

#[tokio::main]
async fn main() -> Result<()> {
    // The loops report outages and failed runs only through `tracing`.
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let keeper = match std::env::var("LOCKKEEPER_URL") {
        Ok(url) => Keeper::connect_lazy(&url)?,
        Err(_) => Keeper::embedded(),
    };

    let janitor = keeper.election("lock:janitor").lease(LEASE).margin(MARGIN);
    let report = keeper.job("lock:report").cron("*/10 * * * * *", "Europe/Berlin");
    let shutdown = async {
        stop_signal().await?;
        // This cancels all work, waits until it has stopped, and releases the locks. The loops then return `Ok`.
        Ok(keeper.close().await)
    };
    tokio::try_join!(
        shutdown,
        janitor.lead(clean_forever),
        report.lease(LEASE).margin(MARGIN).repeat(write_report),
        ship_orders(&keeper),
    )?;
    Ok(())
}

/// Work that must finish its current batch. Its own task is not cancelled, and the term lasts until it drops `hold`.
async fn clean_forever(hold: HoldHandle) -> Result<()> {
    let cleaning = tokio::spawn(async move {
        while !matches!(hold.state(), HoldState::Lost(_)) {
            sleep(STEP).await;
            info!("cleaned a batch with token {}", hold.token());
        }
    });
    Ok(cleaning.await?)
}

/// Work that can be cancelled at any `.await`. Another replica then starts it again.
async fn write_report(run: JobRun) -> Result<()> {
    let (due, pid) = (humantime::format_rfc3339(run.due()), std::process::id());
    for page in 1..=8 {
        info!(
            "process {pid} writes page {page} of the report {due} with token {}",
            run.hold().token()
        );
        sleep(STEP).await;
    }
    Ok(())
}

/// Stands for the requests that every replica serves.
async fn ship_orders(keeper: &Keeper) -> Result<()> {
    let stock = keeper.mutex("lock:stock").lease(LEASE).margin(MARGIN);
    loop {
        let shipped = stock.run(async |hold| {
            info!("packing an order with token {}", hold.token());
            sleep(STEP).await;
            info!("shipped an order with token {}", hold.token());
            Ok(())
        });
        match shipped.await {
            Ok(()) => {}
            Err(Error::Closed) => return Ok(()),
            Err(error) => warn!("cannot ship: {error}"),
        }
        sleep(STEP).await;
    }
}

#[cfg(unix)]
async fn stop_signal() -> std::io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => Ok(()),
        interrupted = tokio::signal::ctrl_c() => interrupted,
    }
}

#[cfg(not(unix))]
use tokio::signal::ctrl_c as stop_signal;
