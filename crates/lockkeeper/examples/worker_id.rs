//! Eight workers each get one of 1,024 ids, and use it to number orders without asking a server.
//!
//! Run `cargo run --example worker_id`. Set `LOCKKEEPER_URL` to use a server.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::HashSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lockkeeper::{AnyMutex, Error, Keeper};
use tokio::task::JoinSet;

const ID_BITS: u32 = 10;

async fn number_orders(ids: AnyMutex) -> Result<Vec<u128>, Error> {
    // The work stops if the id is lost. If the process crashes, the id is free again when its lease expires.
    ids.run(async |hold| {
        let id = hold.name().trim_start_matches("worker:");
        let id: u128 = id.parse().expect("each name ends with a number");
        println!("a worker has the id {id}");

        let mut numbers = Vec::new();
        for _ in 0..20 {
            tokio::time::sleep(Duration::from_millis(5)).await;
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            numbers.push(now.as_millis() << ID_BITS | id);
        }
        Ok(numbers)
    })
    .await
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let keeper = match std::env::var("LOCKKEEPER_URL") {
        Ok(url) => Keeper::connect(&url).await?,
        Err(_) => {
            eprintln!("LOCKKEEPER_URL is not set, so these locks exclude no other process.");
            Keeper::embedded()
        }
    };
    let names = (0..1 << ID_BITS).map(|id| format!("worker:{id}"));
    let ids = keeper.any_mutex(names).max_wait(Duration::from_secs(30));

    let workers: JoinSet<_> = (0..8).map(|_| number_orders(ids.clone())).collect();
    let mut numbers = HashSet::new();
    for numbered in workers.join_all().await {
        numbers.extend(numbered?);
    }

    assert_eq!(numbers.len(), 8 * 20);
    println!("all {} order numbers differ", numbers.len());
    Ok(())
}
