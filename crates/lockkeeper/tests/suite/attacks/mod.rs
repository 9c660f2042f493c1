//! Adversarial tests: orderings and misuses chosen by reading the source.

mod chaos;
mod closing;
mod corrupt_data;
mod crowds;
mod dropped;
mod handles;
mod numbers;
mod outages;
mod polling;
mod thousands;
mod wakers;

use std::time::Duration;

/// A generous time limit whose only purpose is to fail a hung test.
const SOON: Duration = Duration::from_secs(10);

/// Fails instead of hanging.
async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    match tokio::time::timeout(SOON, future).await {
        Ok(output) => output,
        Err(_) => panic!("still waiting for: {what}"),
    }
}
