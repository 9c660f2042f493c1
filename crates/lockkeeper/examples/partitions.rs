//! Replicas share 48 partitions evenly, and again after one has come, gone or crashed.
//!
//! Run `cargo run --example partitions`. Set `LOCKKEEPER_URL` to use a server.

use std::time::Duration;

use lockkeeper::{Error, HoldView, Keeper};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::warn;

const PARTITIONS: usize = 48;
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs `work` for each of this replica's partitions, until the keeper is closed.
pub(crate) async fn replica<F>(keeper: Keeper, work: impl FnOnce(HoldView) -> F + Clone + Send + 'static)
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    // Each replica holds one permit, so one request lists them all. A `scan` would read every key.
    let members = keeper.semaphore("lock:members").permits(1_000);
    let partitions = keeper.any_mutex((0..PARTITIONS).map(|number| format!("lock:partition:{number}")));
    let mut tasks: Vec<JoinHandle<_>> = Vec::new();

    loop {
        let member = match members.acquire().await {
            Ok(permit) => permit,
            Err(Error::Closed) => return,
            Err(error) => {
                warn!(%error, "cannot join the members");
                sleep(INTERVAL).await;
                continue;
            }
        };

        while timeout(INTERVAL, member.lost()).await.is_err() {
            let holders = match keeper.inspect_holders(members.name()).await {
                Ok(found) => found.holders,
                Err(error) => {
                    warn!(%error, "cannot count the members");
                    continue;
                }
            };
            // The members with the lowest ids get one more, so that the shares add up.
            let count = holders.len().max(1);
            let rank = holders.iter().filter(|other| *other.owner < *member.owner()).count();
            let share = PARTITIONS / count + usize::from(rank < PARTITIONS % count);

            // A task ends if its lock is lost, or its work returns or panics. Aborting one releases its lock.
            tasks.retain(|task| !task.is_finished());
            for surplus in tasks.split_off(share.min(tasks.len())) {
                surplus.abort();
            }
            for _ in tasks.len()..share {
                match partitions.try_lock().await {
                    Ok(guard) => tasks.push(tokio::spawn(guard.run(work.clone()))),
                    Err(error) if error.is_busy() => break,
                    Err(error) => {
                        warn!(%error, "cannot lock a partition");
                        break;
                    }
                }
            }
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).init();
    let (first, second) = match std::env::var("LOCKKEEPER_URL") {
        Ok(url) => (Keeper::connect(&url).await?, Keeper::connect(&url).await?),
        Err(_) => {
            eprintln!("LOCKKEEPER_URL is not set, so these locks exclude no other process.");
            let keeper = Keeper::embedded();
            (keeper.embedded_peer()?, keeper)
        }
    };

    let serve = async |keeper: Keeper, host: &'static str, uptime| {
        let work = async move |hold: HoldView| {
            // Send the token with each write. Log errors here, because nothing reads this task's result.
            println!("{host} consumes {} with token {}", hold.name(), hold.token());
            std::future::pending().await
        };
        tokio::join!(replica(keeper.clone(), work), async {
            sleep(uptime).await;
            println!("{host} stops");
            keeper.close().await
        })
    };
    tokio::join!(
        serve(first, "web-1", INTERVAL * 2),
        serve(second, "web-2", INTERVAL * 4)
    );
    Ok(())
}
