//! The load generator. It sends concurrent purchases over HTTP and never retries.

mod client;
mod figures;
mod tally;

pub use client::{Client, NoResponse};
pub use figures::{Figures, Waits};
pub use tally::{Ending, Tally};

use crate::sale::Strategy;
use hyper::StatusCode;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The parameters of a load.
#[derive(Clone, Debug)]
pub struct Load {
    /// The instances, which get the requests round-robin.
    pub targets: Vec<SocketAddr>,
    /// The strategy to request.
    pub strategy: Strategy,
    /// Total requests.
    pub requests: u64,
    /// Concurrent requests.
    pub concurrency: u32,
}

/// Sends all requests and counts how they end, or stops early.
///
/// # Cancel safety
/// Requests in flight are aborted.
pub async fn send(load: Load, tally: &Arc<Tally>, stop: &CancellationToken) {
    let client = Client::new();
    let next = Arc::new(AtomicU64::new(0));
    let load = Arc::new(load);

    let mut buyers = JoinSet::new();
    for _ in 0..u64::from(load.concurrency).min(load.requests) {
        let client = client.clone();
        let next = Arc::clone(&next);
        let load = Arc::clone(&load);
        let tally = Arc::clone(tally);
        let stop = stop.clone();
        buyers.spawn(async move {
            let buying = buy(&client, &load, &next, &tally);
            // It makes no difference whether the buyer finished or was stopped.
            let _ = stop.run_until_cancelled(buying).await;
        });
    }

    while buyers.join_next().await.is_some() {}
}

async fn buy(client: &Client, load: &Load, next: &AtomicU64, tally: &Tally) {
    let path = format!("/api/v1/ticket/sell?strategy={}", load.strategy.name());
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= load.requests {
            return;
        }

        let index = usize::try_from(number).unwrap_or(0) % load.targets.len().max(1);
        let Some(target) = load.targets.get(index) else { return };
        let name = format!("buyer {}", number + 1);

        let asked = Instant::now();
        let ending = match client.send("POST", *target, &path, Some(&name), None).await {
            Ok(answer) => match answer.status() {
                StatusCode::OK => Ending::Bought,
                // A busy lock has the same status, but invites a retry.
                StatusCode::CONFLICT if !answer.headers().contains_key(hyper::header::RETRY_AFTER) => Ending::SoldOut,
                StatusCode::TOO_MANY_REQUESTS => Ending::TurnedAway,
                status => Ending::Failed(title_of(answer.body()).unwrap_or_else(|| format!("Status {status}"))),
            },
            Err(NoResponse(cause)) => Ending::Unanswered(cause),
        };
        tally.count(ending, asked.elapsed());
    }
}

/// The title of an error response, which names its cause.
fn title_of(problem: &[u8]) -> Option<String> {
    let problem: serde_json::Value = serde_json::from_slice(problem).ok()?;
    problem["title"].as_str().map(str::to_owned)
}
