//! Two instances of a service run side by side. One leads, and the other takes over when the leader stops.
//!
//! Run `cargo run --example leader`. Set `LOCKKEEPER_URL` to use a server.

use std::time::Duration;

use lockkeeper::{Error, Keeper};
use tokio::time::sleep;

async fn instance(keeper: Keeper, host: &str, uptime: Duration) -> Result<(), Error> {
    let election = keeper.election("lock:scheduler").candidate(host);

    // The end of a term cancels this work, and the next term starts it again.
    let leading = election.lead(async |hold| {
        loop {
            // Send the term with each write, as a fencing token.
            println!("{host} schedules the jobs in term {}", hold.token());
            sleep(Duration::from_millis(150)).await;
        }
    });

    let shutdown = async {
        sleep(uptime).await;
        println!("{host} stops");
        Ok(keeper.close().await)
    };

    tokio::try_join!(leading, shutdown).map(drop)
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let (first, second) = match std::env::var("LOCKKEEPER_URL") {
        Ok(url) => (Keeper::connect(&url).await?, Keeper::connect(&url).await?),
        Err(_) => {
            eprintln!("LOCKKEEPER_URL is not set, so these locks exclude no other process.");
            let keeper = Keeper::embedded();
            (keeper.embedded_peer()?, keeper)
        }
    };

    let standby = async {
        sleep(Duration::from_millis(100)).await;
        instance(second, "web-2", Duration::from_millis(900)).await
    };
    tokio::try_join!(instance(first, "web-1", Duration::from_millis(500)), standby)?;
    Ok(())
}
