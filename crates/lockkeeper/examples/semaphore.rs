//! Nine callers use a partner's API that allows three concurrent calls, counted across all processes.
//!
//! Run `cargo run --example semaphore`. Set `LOCKKEEPER_URL` to use a server.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lockkeeper::{Error, Keeper};
use tokio::task::JoinSet;

const LIMIT: u32 = 3;
static IN_PROGRESS: AtomicU32 = AtomicU32::new(0);

async fn call_partner(caller: u32) -> Result<(), Error> {
    let calls = IN_PROGRESS.fetch_add(1, Ordering::SeqCst) + 1;
    assert!(calls <= LIMIT);
    println!("caller {caller} starts, {calls} in progress");
    tokio::time::sleep(Duration::from_millis(200)).await;
    IN_PROGRESS.fetch_sub(1, Ordering::SeqCst);
    Ok(())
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
    // The first acquire sets the limit on the server, so a new release of the service can change it.
    let semaphore = keeper
        .semaphore("lock:partner-api")
        .permits(LIMIT)
        .max_wait(Duration::from_secs(30));

    let mut callers = JoinSet::new();
    for caller in 1..=9 {
        let semaphore = semaphore.clone();
        callers.spawn(async move {
            // If the process crashes, the permit returns when its lease expires.
            semaphore.run(|_hold| call_partner(caller)).await
        });
    }
    callers.join_all().await.into_iter().collect()
}
