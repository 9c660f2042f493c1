//! `flash-sale bench` starts local instances, sends them requests, and prints what they sold.

mod instance;
mod table;

use crate::arguments::{BenchArguments, StoreArguments};
use crate::deployment::Deployment;
use crate::load::{Client, Figures, Load, Tally};
use crate::sale::Strategy;
use crate::stock::{Books, StockError, sqlite_url};
use instance::{Instance, InstanceError};
use std::io::Write;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

/// Why a benchmark did not finish.
#[derive(Debug, thiserror::Error)]
enum BenchError {
    #[error(transparent)]
    Client(#[from] crate::load::NoResponse),
    #[error("an instance answered {status} to {request}: {body}")]
    Answer {
        status: u16,
        request: &'static str,
        body: String,
    },
    #[error(transparent)]
    Instance(#[from] InstanceError),
    #[error("interrupted")]
    Interrupted,
    #[error("cannot create a temporary folder: {0}")]
    Folder(std::io::Error),
    #[error("cannot write the results: {0}")]
    Output(std::io::Error),
    #[error("--instances {0} needs --locks, or PostgreSQL as --database: the embedded engine lives inside one process")]
    NeedsLockServer(u16),
    #[error("{0}")]
    Unsupported(String),
    #[error(transparent)]
    Stock(#[from] StockError),
}

/// Runs the benchmark. Fails if a protected strategy oversold or lost an update.
///
/// Completed results are always printed. After Ctrl-C the instances release their locks, so that the next benchmark
/// need not wait for a lease to expire. A second Ctrl-C skips that.
pub async fn run(arguments: BenchArguments) -> ExitCode {
    let stop = CancellationToken::new();
    let mut sales = Vec::new();
    let interrupts = async {
        let _ = tokio::signal::ctrl_c().await;
        stop.cancel();
        let _ = tokio::signal::ctrl_c().await;
    };
    let ended = tokio::select! {
        ended = measure(&arguments, &mut sales, &stop) => ended,
        () = interrupts => Err(BenchError::Interrupted),
    };
    let mut exit = ExitCode::SUCCESS;
    if !arguments.json && !sales.is_empty() && writeln!(std::io::stdout().lock(), "{}", table::table(&sales)).is_err() {
        exit = ExitCode::FAILURE;
    }
    for sale in sales.iter().filter(|sale| sale.broke_a_promise()) {
        eprintln!("flash-sale: {} oversold or lost an update", sale.strategy.name());
        exit = ExitCode::FAILURE;
    }
    if let Err(error) = ended {
        eprintln!("flash-sale: {error}");
        exit = ExitCode::FAILURE;
    }
    exit
}

async fn measure(
    arguments: &BenchArguments,
    sales: &mut Vec<Figures>,
    stop: &CancellationToken,
) -> Result<(), BenchError> {
    if arguments.instances > 1 && arguments.stores.lock_url().is_none() {
        return Err(BenchError::NeedsLockServer(arguments.instances));
    }
    let strategies = chosen(&arguments.strategies, Deployment::of_url(arguments.stores.lock_url()))?;
    let (stores, _folder) = shared_stores(&arguments.stores)?;
    let mut instances = Vec::new();
    for _ in 0..arguments.instances {
        // Start them one by one, because the first creates the tables.
        instances.push(Instance::start(&stores, arguments.concurrency).await?);
    }
    let targets: Vec<SocketAddr> = instances.iter().map(Instance::address).collect();
    let ended = sell_all(arguments, &strategies, &targets, sales, stop).await;
    // Stop them in parallel, because each may be slow.
    futures_util::future::join_all(instances.into_iter().map(Instance::stop)).await;
    ended
}

/// Runs the sales in sequence. An interrupted sale is left out, because its results would be wrong.
async fn sell_all(
    arguments: &BenchArguments,
    strategies: &[Strategy],
    targets: &[SocketAddr],
    sales: &mut Vec<Figures>,
    stop: &CancellationToken,
) -> Result<(), BenchError> {
    for requests in arguments.requests.iter().copied() {
        for strategy in strategies.iter().copied() {
            let stock = arguments.stock.unwrap_or_else(|| (requests * 4 / 5).max(1));
            let load = Load {
                targets: targets.to_vec(),
                strategy,
                requests,
                concurrency: arguments.concurrency,
            };
            eprintln!(
                "flash-sale: {} sells {stock} tickets to {requests} requests",
                strategy.name()
            );
            let sale = sell(load, stock, stop).await;
            if stop.is_cancelled() {
                return Err(BenchError::Interrupted);
            }
            let sale = sale?;
            eprintln!("flash-sale:   {} sold in {:.1} s", sale.books.sold, sale.seconds);
            if arguments.json
                && let Ok(line) = serde_json::to_string(&sale)
            {
                writeln!(std::io::stdout().lock(), "{line}").map_err(BenchError::Output)?;
            }
            sales.push(sale);
        }
    }
    Ok(())
}

/// Instances share a file unless a database was named.
fn shared_stores(stores: &StoreArguments) -> Result<(StoreArguments, Option<TempDir>), BenchError> {
    let mut stores = stores.clone();
    if stores.database.is_some() {
        return Ok((stores, None));
    }
    let folder = tempfile::Builder::new()
        .prefix("flash-sale-bench-")
        .tempdir()
        .map_err(BenchError::Folder)?;
    stores.database = Some(sqlite_url(&folder.path().join("stock.db"))?);
    Ok((stores, Some(folder)))
}

/// The requested strategies, or by default all that the deployment supports.
fn chosen(wanted: &[Strategy], deployment: Deployment) -> Result<Vec<Strategy>, BenchError> {
    if let Some(unsupported_reason) = deployment.unsupported_reason(wanted) {
        return Err(BenchError::Unsupported(unsupported_reason));
    }
    let all = Strategy::ALL.into_iter();
    let chosen = all.filter(|strategy| match wanted {
        [] => deployment.supports(*strategy),
        wanted => wanted.contains(strategy),
    });
    Ok(chosen.collect())
}

/// Runs one sale: resets the stock, sends the requests, and reads the totals from the database.
async fn sell(load: Load, stock: u64, stop: &CancellationToken) -> Result<Figures, BenchError> {
    let client = Client::new();
    let instances = load.targets.clone();
    let order = serde_json::json!({ "left": stock });
    ask(&client, &instances, "PUT", Some(&order)).await?;
    let tally = Arc::new(Tally::begin());
    let (strategy, requests) = (load.strategy, load.requests);
    crate::load::send(load, &tally, stop).await;
    let books = ask(&client, &instances, "GET", None).await?;
    Ok(tally.figures(strategy, requests, books))
}

/// Sends a stock request to each instance until one replies. They share the stock, so a dead instance does not matter.
async fn ask(
    client: &Client,
    instances: &[SocketAddr],
    method: &'static str,
    body: Option<&serde_json::Value>,
) -> Result<Books, BenchError> {
    let mut answer = None;
    for instance in instances {
        answer = Some(client.send(method, *instance, "/api/v1/stock", None, body).await);
        if matches!(answer, Some(Ok(_))) {
            break;
        }
    }
    let answer = answer.ok_or(InstanceError::Silent)??;
    let status = answer.status();
    match serde_json::from_slice(answer.body()) {
        Ok(books) if status.is_success() => Ok(books),
        _ => Err(BenchError::Answer {
            status: status.as_u16(),
            request: method,
            body: String::from_utf8_lossy(answer.body()).into_owned(),
        }),
    }
}
