//! Three machines follow the same cron schedule, and each run happens on only one of them.
//!
//! Run `cargo run --example cron_job --features cron`. Set `LOCKKEEPER_URL` to use a server.

use std::time::Duration;

use lockkeeper::{Error, Keeper};

/// Every second. Five fields work as in a crontab, such as `30 9,17 * * MON-FRI`.
const SCHEDULE: &str = "* * * * * *";

async fn machine(keeper: &Keeper, host: &str) -> Result<(), Error> {
    let job = keeper.job("lock:report").cron(SCHEDULE, "Europe/Berlin");
    job.repeat(async |run| {
        let due = jiff::Timestamp::try_from(run.due()).expect("a time before the year 9999");
        println!("{host} writes the report of {due}");
        Ok(())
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

    let shutdown = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        Ok(keeper.close().await)
    };
    tokio::try_join!(
        machine(&keeper, "web-1"),
        machine(&keeper, "web-2"),
        machine(&keeper, "web-3"),
        shutdown
    )?;
    Ok(())
}
