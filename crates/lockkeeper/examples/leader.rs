//! Two instances of a service run side by side. One leads, and the other takes over when the leader stops.
//!
//! Run `cargo run --example leader`. Set `REDIS_URL` to use a server.

use std::time::Duration;

use lockkeeper::{Error, Keeper};

/// An instance stops after it has done the leader's work this often.
const ROUNDS: u32 = 3;

async fn instance(keeper: &Keeper, host: &str) -> Result<(), Error> {
    let election = keeper.election("lock:scheduler").candidate(host);
    // A lost term would cancel this work, and the next term would start it again.
    election
        .lead(async |hold| {
            for _ in 0..ROUNDS {
                // Send the term with each write, as a fencing token.
                println!("{host} schedules the jobs in term {}", hold.token());
                tokio::time::sleep(Duration::from_millis(150)).await;
            }
            println!("{host} stops");
            Ok(())
        })
        .await
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let keeper = match std::env::var("REDIS_URL") {
        Ok(url) => Keeper::connect(&url).await?,
        Err(_) => Keeper::embedded(),
    };
    tokio::try_join!(instance(&keeper, "web-1"), instance(&keeper, "web-2"))?;
    Ok(())
}
