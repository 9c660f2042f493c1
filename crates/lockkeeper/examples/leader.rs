//! Two candidates campaign. One leads, and the other takes over when the leader stops.
//!
//! Run `cargo run --example leader`. Set `REDIS_URL` to use a server.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkeeper::{Error, Keeper, Token};

static SCHEDULING: AtomicBool = AtomicBool::new(false);

/// The work that only one process may do. Send the term with each write, as a fencing token.
async fn schedule(host: &str, term: Token) {
    assert!(!SCHEDULING.swap(true, Ordering::SeqCst), "two leaders");
    println!("{host} leads in term {term}");
    tokio::time::sleep(Duration::from_millis(500)).await;
    println!("{host} stops");
    SCHEDULING.store(false, Ordering::SeqCst);
}

/// Leads for one term. A real service calls this in a loop, to campaign again after an error.
async fn candidate(keeper: &Keeper, host: &str) -> Result<(), Error> {
    println!("{host} campaigns");
    let leadership = keeper.election("scheduler").candidate(host).campaign().await?;

    // `run` cancels the work if the leadership is lost, and resigns when the work ends.
    leadership.run(|hold| schedule(host, hold.token())).await
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let keeper = match std::env::var("REDIS_URL") {
        Ok(url) => Keeper::connect(&url).await?,
        Err(_) => Keeper::embedded(),
    };
    tokio::try_join!(candidate(&keeper, "web-1"), candidate(&keeper, "web-2"))?;
    Ok(())
}
